//! Rejects private groups (NIP-29), which are unsupported. Apps would take `OK true` as a promise.

use zeolite_proto::{EventRef, Kind, Reason};

use crate::Policy;

const EDIT_METADATA_KIND: Kind = Kind(9002);
/// Sets a group's flags in older versions of NIP-29.
const EDIT_STATUS_KIND: Kind = Kind(9006);
const CREATE_GROUP_KIND: Kind = Kind(9007);
/// Holds an invite code in plain text.
const CREATE_INVITE_KIND: Kind = Kind(9009);

impl Policy {
    /// Rejects a client's event that relies on the relay to keep a group private.
    pub fn judge_group_request(&self, event: EventRef<'_>) -> Result<(), Reason> {
        let has_tag = |name: &[u8]| event.tags_named(name).next().is_some();
        let needs_privacy = match event.kind() {
            CREATE_GROUP_KIND | EDIT_METADATA_KIND | EDIT_STATUS_KIND => {
                has_tag(b"private") || has_tag(b"hidden")
            }
            CREATE_INVITE_KIND => true,
            _ => false,
        };
        if needs_privacy && !self.rules.accept_private_groups {
            let text = "this relay has no groups (NIP-29), and would not keep this one private";
            return Err(Reason::blocked(text));
        }
        Ok(())
    }
}
