//! The relay has no groups (NIP-29). Apps take an `OK` for a request as the relay's promise to carry it out.

use zeolite_proto::{EventRef, Kind, Reason};

use crate::rules::Policy;

const EDIT_METADATA: Kind = Kind(9002);
/// Older versions of NIP-29 set the flags of a group by this kind.
const EDIT_STATUS: Kind = Kind(9006);
const CREATE_GROUP: Kind = Kind(9007);
/// Holds an invite code in plain text.
const CREATE_INVITE: Kind = Kind(9009);

impl Policy {
    /// Refuses a client's event that counts on the relay to keep a group private.
    pub fn judge_group_request(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let has_tag = |name: &[u8]| event.tags_named(name).next().is_some();
        let needs_privacy = match event.kind() {
            CREATE_GROUP | EDIT_METADATA | EDIT_STATUS => has_tag(b"private") || has_tag(b"hidden"),
            CREATE_INVITE => true,
            _ => false,
        };
        if needs_privacy && !self.rules.accept_private_groups {
            let text = "this relay has no groups (NIP-29), and would not keep this one private";
            return Err(Reason::blocked(text));
        }
        Ok(())
    }
}
