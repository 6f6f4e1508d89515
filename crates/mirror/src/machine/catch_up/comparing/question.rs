//! Removes the local ids from a NIP-77 message before it goes to the upstream.
//!
//! A relay answers a list with all its own ids of that range, whatever the list holds, so an empty one will do.
//! A mirror that only uploads has no use for those ids. It sends the list's fingerprint instead, which the relay
//! splits until its own part is short, and it skips ranges without local events.

use zeolite_reconcile::{Body, Ranges, Writer};

use crate::machine::outline::fingerprint;

pub(super) fn without_ids(message: Vec<u8>, wants_all_ids: bool) -> Vec<u8> {
    let Ok(ranges) = Ranges::new(&message) else { return message };
    let mut bare = Writer::default();
    for range in ranges {
        let body = match range.body {
            Body::Ids(_) if wants_all_ids => Body::Ids(&[]),
            Body::Ids([]) => Body::Skip,
            Body::Ids(ids) => fingerprint(ids),
            body => body,
        };
        bare.push(&range.upper, &body);
    }
    bare.finish()
}
