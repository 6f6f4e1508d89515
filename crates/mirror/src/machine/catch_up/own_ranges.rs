//! Questions of NIP-77 for an upload, whose cost follows the local set and not the upstream's.
//!
//! A relay answers a list of ids with all its own ids of that range, however many they are. So a list becomes its
//! fingerprint, which the relay divides until its own part is short, and a range without local events is skipped.

use zeolite_reconcile::{Body, Fingerprint, Ranges, Sum, Writer};

pub(super) fn narrow(message: Vec<u8>) -> Vec<u8> {
    let Ok(ranges) = Ranges::new(&message) else { return message };
    let mut narrow = Writer::default();
    for range in ranges {
        let body = match range.body {
            Body::Ids([]) => Body::Skip,
            Body::Ids(ids) => Body::Fingerprint(Fingerprint::new(
                &ids.iter().fold(Sum::ZERO, Sum::with),
                ids.len(),
            )),
            body => body,
        };
        narrow.push(&range.upper, &body);
    }
    narrow.finish()
}
