//! Tells the events of members from those of strangers, on a relay for members. The admitter asks after the
//! signature is verified, so a forged event neither opens a conversation nor uses one up.

use std::collections::HashMap;
use std::sync::Arc;

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use zeolite_policy::{Conversations, Policy, Protocol};
use zeolite_proto::{EventId, EventRef, Filter, Kind, Outcome, Prefix, Reason};
use zeolite_store::{Scan, SliceBudget, Store};

use super::origin::Origin;
use super::quota::{Charge, NO_ROOM, Permanence, Quota};
use crate::data_dir::strangers::StrangerFile;
use crate::limits::FORMER_MEMBER_LOOKS_MAX;
use crate::live::kept::Standing;
use crate::system::clock;

pub(crate) struct Screen {
    store: Store,
    conversations: Arc<Mutex<Conversations>>,
    quota: Arc<Quota>,
    /// To retention.
    stored: Sender<Vec<Charge>>,
    file: Arc<StrangerFile>,
    /// The strangers' events of the current batch, which the quota counts already.
    pending: HashMap<EventId, Charge>,
}

impl Screen {
    pub(crate) fn new(
        store: Store,
        conversations: Arc<Mutex<Conversations>>,
        quota: Arc<Quota>,
        stored: Sender<Vec<Charge>>,
        file: Arc<StrangerFile>,
    ) -> Self {
        Self { store, conversations, quota, stored, file, pending: HashMap::new() }
    }

    /// Notes the requests and answers among ephemeral events, before anybody receives them.
    pub(super) fn note_ephemeral(
        &self,
        origin: &Origin,
        event: EventRef<'_>,
        policy: &Policy,
    ) -> Standing {
        let member = origin.member_behind(event, policy);
        if Protocol::of(event.kind()).is_none() {
            return if member.is_some() { Standing::Member } else { Standing::Stranger };
        }
        let mut conversations = self.conversations.lock();
        if let Some(member) = member {
            conversations.add_request(event, member, clock::steady());
            Standing::Member
        } else if conversations.take_answer(event, policy, clock::steady()) {
            Standing::Member
        } else {
            Standing::Stranger
        }
    }

    /// Charges the quota for an event that is to be stored, if it is a stranger's. [`Self::settle`] must
    /// follow for the batch.
    pub(super) fn reserve(
        &mut self,
        origin: &Origin,
        event: EventRef<'_>,
        policy: &Policy,
    ) -> Result<(), Reason> {
        if origin.member_behind(event, policy).is_some() || self.pending.contains_key(&event.id()) {
            return Ok(());
        }
        let Some(group) = origin.group() else { return Ok(()) };
        // Another node has judged it by a login, or its author was a member then.
        if origin.is_from_node()
            && (self.quota.is_vouched_for(&event.id()) || !policy.admits_from_strangers(event))
        {
            return Ok(());
        }
        let charge = Charge::new(event, group, &policy.rules.retention);
        if charge.permanence == Permanence::Lasting {
            // Each node bounds the requests of its own clients, and all must carry them out.
            if !self.quota.has_room_for_lasting(charge.bytes)
                && !origin.is_from_node()
                && !self.is_request_of_former_member(event, policy)
            {
                let text = "this relay has no room for more events like this";
                return Err(Reason::new(Prefix::Restricted, text));
            }
        } else if !origin.is_from_client() && self.quota.has_removed(event, group, clock::steady())
        {
            return Err(NO_ROOM);
        } else if self.quota.is_overdrawn() {
            let text = "non-members are publishing too much at the moment; try again later";
            return Err(Reason::new(Prefix::RateLimited, text));
        }
        self.quota.add(&charge);
        self.pending.insert(event.id(), charge);
        Ok(())
    }

    /// Takes the outcomes of the batch, `None` where the store decides later. To be called before the commit,
    /// so that retention never finds a stranger's event in the store and not in its list.
    pub(super) fn settle<'a>(
        &mut self,
        outcomes: impl Iterator<Item = (EventId, &'a Option<Outcome>)>,
    ) {
        if self.pending.is_empty() {
            return;
        }
        let mut stored = Vec::new();
        for (id, outcome) in outcomes {
            if matches!(outcome, None | Some(Outcome::Stored)) {
                stored.extend(self.pending.remove(&id));
            }
        }
        for (_, refused) in self.pending.drain() {
            self.quota.release(&refused);
        }
        let entries: Vec<_> = stored.iter().map(|charge| charge.entry).collect();
        // Retention takes all that is in the file to have been sent to it.
        let _stopping = self.stored.send(stored);
        self.file.append(&entries);
    }

    /// Whether this is a deletion or a request to vanish by somebody with a stored event that no stranger
    /// could have written. Fresh keys have none, so these requests pass a full quota.
    fn is_request_of_former_member(&self, request: EventRef<'_>, policy: &Policy) -> bool {
        if !matches!(request.kind(), Kind::DELETION | Kind::VANISH) {
            return false;
        }
        let own = Filter::new().authors([request.pubkey()]).until(request.created_at());
        let mut scan = Scan::of_everything(&self.store, &[own]);
        let budget = SliceBudget { events_max: FORMER_MEMBER_LOOKS_MAX, ..SliceBudget::UNLIMITED };
        let mut is_found = false;
        let scanned = scan.slice(clock::steady(), budget, &mut |_, event| {
            is_found = !policy.admits_from_strangers(event);
            !is_found
        });
        if let Err(error) = scanned {
            tracing::error!(%error, "query failed");
        }
        is_found
    }
}
