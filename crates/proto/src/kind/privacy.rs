//! The one table of the kinds that are private or encrypted. Every such list is derived from it.

use super::Kind;

/// Not written for the public.
const CONFIDENTIAL: u8 = 1;
/// The content is a ciphertext.
const ENCRYPTED: u8 = 1 << 1;
/// A relay serves it only to authenticated parties, unless its operator says otherwise.
const PRIVATE: u8 = 1 << 2;
/// Where it is private, a `p` tag names no recipient.
const AUTHOR_ONLY: u8 = 1 << 3;
/// Public on most relays, but some keep it private.
const APP_DATA: u8 = 1 << 4;

/// Sorted by kind.
const TABLE: [(u16, u8); 27] = [
    (4, CONFIDENTIAL | ENCRYPTED | PRIVATE), // direct message (NIP-04)
    (13, CONFIDENTIAL),                      // seal (NIP-59)
    (14, CONFIDENTIAL),                      // chat message (NIP-17)
    (15, CONFIDENTIAL),                      // file message (NIP-17)
    (78, CONFIDENTIAL | AUTHOR_ONLY | APP_DATA), // application data (NIP-78)
    (443, CONFIDENTIAL),                     // key package (NIP-EE)
    (444, CONFIDENTIAL),                     // group welcome (NIP-EE)
    (445, CONFIDENTIAL | ENCRYPTED),         // group message (NIP-EE)
    (1059, CONFIDENTIAL | ENCRYPTED | PRIVATE), // gift wrap (NIP-59)
    (1060, CONFIDENTIAL),                    // double ratchet message
    (1234, CONFIDENTIAL | AUTHOR_ONLY | PRIVATE), // draft checkpoint (NIP-37)
    (7374, CONFIDENTIAL),                    // wallet quote (NIP-60)
    (7375, CONFIDENTIAL),                    // wallet tokens (NIP-60)
    (7376, CONFIDENTIAL),                    // wallet history (NIP-60)
    (10_013, CONFIDENTIAL),                  // relays for drafts (NIP-37)
    (17_375, CONFIDENTIAL),                  // wallet (NIP-60)
    (21_059, ENCRYPTED | PRIVATE),           // ephemeral gift wrap (NIP-59)
    (23_194, ENCRYPTED),                     // wallet request (NIP-47)
    (23_195, ENCRYPTED),                     // wallet response (NIP-47)
    (23_196, ENCRYPTED),                     // legacy wallet notification (NIP-47)
    (23_197, ENCRYPTED),                     // wallet notification (NIP-47)
    (24_133, ENCRYPTED),                     // remote signer message (NIP-46)
    (30_024, CONFIDENTIAL),                  // draft article (NIP-23)
    (30_078, CONFIDENTIAL | AUTHOR_ONLY | APP_DATA), // application data (NIP-78)
    (30_403, CONFIDENTIAL),                  // draft listing (NIP-99)
    (31_234, CONFIDENTIAL | AUTHOR_ONLY | PRIVATE), // draft (NIP-37)
    (37_375, CONFIDENTIAL),                  // legacy wallet (NIP-60)
];

impl Kind {
    fn has_any(self, flags: u8) -> bool {
        TABLE.binary_search_by_key(&self.0, |row| row.0).is_ok_and(|at| TABLE[at].1 & flags != 0)
    }

    /// The private or encrypted kinds that pass `test`, in ascending order.
    pub fn all_that(test: fn(Self) -> bool) -> impl Iterator<Item = Self> + Clone {
        TABLE.iter().map(|row| Self(row.0)).filter(move |kind| test(*kind))
    }

    /// True for kinds that are not written for the public. A search leaves them out by default, and a
    /// restore never sends them.
    pub fn is_confidential(self) -> bool {
        self.has_any(CONFIDENTIAL)
    }

    /// True for kinds whose content is a ciphertext.
    pub fn is_encrypted(self) -> bool {
        self.has_any(ENCRYPTED)
    }

    /// True for messages and drafts, which a new store serves only to their authors and recipients.
    pub fn is_private_by_default(self) -> bool {
        self.has_any(PRIVATE)
    }

    /// True for the kinds that another relay may well withhold from an unauthenticated client:
    /// messages, drafts and application data.
    pub fn may_be_private(self) -> bool {
        self.has_any(PRIVATE | APP_DATA)
    }

    /// True for the stored kinds that every relay with private kinds restricts. Some relays, such as
    /// strfry, send an authentication challenge only for a request that names no other kind.
    pub fn is_private_message(self) -> bool {
        self.is_private_by_default() && !self.is_author_only() && !self.is_ephemeral()
    }

    /// True for application data (NIP-78), drafts and their checkpoints (NIP-37). Where they are
    /// private, only their author may read them: a `p` tag names no recipient.
    pub fn is_author_only(self) -> bool {
        self.has_any(AUTHOR_ONLY)
    }

    /// True for application data (NIP-78).
    pub fn is_app_data(self) -> bool {
        self.has_any(APP_DATA)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(test: fn(Kind) -> bool) -> Vec<u16> {
        Kind::all_that(test).map(|kind| kind.0).collect()
    }

    #[test]
    fn table_is_sorted_and_yields_the_documented_lists() {
        assert!(TABLE.is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!(numbers(Kind::is_private_by_default), [4, 1059, 1234, 21_059, 31_234]);
        assert_eq!(numbers(Kind::may_be_private), [4, 78, 1059, 1234, 21_059, 30_078, 31_234]);
        assert_eq!(numbers(Kind::is_private_message), [4, 1059]);
        assert_eq!(numbers(Kind::is_author_only), [78, 1234, 30_078, 31_234]);
        assert_eq!(numbers(Kind::is_app_data), [78, 30_078]);
    }
}
