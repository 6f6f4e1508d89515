//! Classifies events as members' or non-members', and enforces the non-member quota. This runs
//! after verification, so a forged event can't open or use up a signer or wallet conversation.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use zeolite_policy::{Conversations, Policy, Protocol};
use zeolite_proto::{EventId, EventRef, Filter, Kind, Outcome, Prefix, Reason, StorageLimit};
use zeolite_store::{Scan, SliceBudget, Store};

use crate::data_dir::non_member_file::{Entry, NonMemberFile};
use crate::ingest::origin::Origin;
use crate::ingest::throttle::Offer;
use crate::ingest::throttle::non_member_quota::{Charge, NonMemberQuota};
use crate::limits::FORMER_MEMBER_SCAN_EVENTS_MAX;
use crate::live::ephemeral_cache::Membership;
use crate::system::clock;

pub(crate) struct MembershipCheck {
    store: Store,
    conversations: Arc<Mutex<Conversations>>,
    quota: Arc<NonMemberQuota>,
    file: Arc<NonMemberFile>,
    /// Provisional charges for the non-member events in the current batch.
    pending: HashMap<EventId, Charge>,
}

impl MembershipCheck {
    pub(crate) fn new(
        store: Store,
        conversations: Arc<Mutex<Conversations>>,
        quota: Arc<NonMemberQuota>,
        file: Arc<NonMemberFile>,
    ) -> Self {
        Self { store, conversations, quota, file, pending: HashMap::new() }
    }

    /// Classifies an ephemeral event, and tracks signer and wallet requests. Call before delivery.
    pub(crate) fn classify_ephemeral(
        &self,
        origin: &Origin,
        event: EventRef<'_>,
        policy: &Policy,
    ) -> Membership {
        let member = origin.responsible_member(event, policy);
        if Protocol::of(event.kind()).is_none() {
            return if member.is_some() { Membership::Member } else { Membership::NonMember };
        }
        let mut conversations = self.conversations.lock();
        if let Some(member) = member {
            conversations.add_request(event, member, clock::steady());
            Membership::Member
        } else if conversations.take_answer(event, policy, clock::steady()) {
            Membership::Member
        } else {
            Membership::NonMember
        }
    }

    /// Provisionally charges the quota for a non-member's event. Call [`Self::settle`] once the
    /// batch has been admitted.
    pub(crate) fn reserve(&mut self, offer: &Offer<'_>) -> Result<(), Reason> {
        let Offer { origin, event, policy, now, removes_events } = *offer;
        if origin.responsible_member(event, policy).is_some() {
            return Ok(());
        }
        let Some(group) = origin.group() else { return Ok(()) };
        // Another node accepted it as a member's event, by `AUTH` or by membership at that time.
        if origin.is_from_node()
            && (self.quota.is_exempt(&event.id()) || !policy.admits_from_strangers(event))
        {
            return Ok(());
        }
        let entry = Entry { id: event.id(), group, is_counted: true, arrived_at: Some(now) };
        let charge = Charge::new(event, entry, &policy.rules.retention);
        // Another node has acknowledged its events, so each limits only its own clients and mirrors.
        if !origin.is_from_node()
            && !self.quota.has_space_for(&charge, removes_events)
            && !self.is_request_of_former_member(event, policy)
        {
            let text = "this relay has no room for more events from non-members";
            // With a quota of 0, trying again cannot help.
            let prefix =
                if self.quota.bytes_max == 0 { Prefix::Restricted } else { Prefix::RateLimited };
            return Err(Reason::of_limit(StorageLimit::Quota, prefix, text));
        }
        // Check this last, or the response would reveal that a private event is stored.
        if !self.quota.has_charged(&event.id()) {
            self.quota.add(Charge { is_pending: true, ..charge });
            self.pending.insert(event.id(), charge);
        }
        Ok(())
    }

    /// Confirms or refunds the batch's charges. A pending (`None`) outcome counts as stored. Call
    /// before the commit, so that retention's list includes every stored non-member event.
    pub(crate) fn settle<'a>(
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
        for (id, _) in self.pending.drain() {
            self.quota.release(&id);
        }
        // Add first: a rewrite of the file assumes that the quota has everything in it.
        for charge in &stored {
            self.quota.add(*charge);
        }
        let entries: Vec<_> = stored.iter().map(|charge| charge.entry).collect();
        self.file.append(&entries);
    }

    /// Whether this is a deletion or request to vanish whose author has a stored event that only a
    /// member could have written. Fresh keys have none, so such requests may exceed the quota.
    fn is_request_of_former_member(&self, request: EventRef<'_>, policy: &Policy) -> bool {
        if !matches!(request.kind(), Kind::DELETION | Kind::VANISH) {
            return false;
        }
        let own = Filter::new().authors([request.pubkey()]).until(request.created_at());
        let mut scan = Scan::of_everything(&self.store, &[own]);
        let budget =
            SliceBudget { events_max: FORMER_MEMBER_SCAN_EVENTS_MAX, ..SliceBudget::UNLIMITED };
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
