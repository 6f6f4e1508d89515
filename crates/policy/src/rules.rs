//! [`Policy::judge`], which applies the operator's rules and the bans of administrators to an event.

use std::sync::Arc;

use zeolite_proto::{
    EventRef, Filter, Kind, KindClass, Prefix, PubKey, Reason, StorageLimit, TagStr, Timestamp,
    leading_zero_bits,
};

use crate::Policy;
use crate::exemptions::{content_text_bytes, tags_text_bytes, target_filters, targets_this_relay};
use crate::limits::REQUEST_TEXT_BYTES_MAX;
use crate::member_attribution::has_own_key;
use crate::settings::{KindRule, Rules};

const AUTHOR_DENIED: &str = "this author may not write here";

const ONLY_MEMBERS: &str = "only members may write here";

/// Why an author may write an event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permission {
    /// The author is a member, or the relay is open to all.
    Full,
    /// The author may write this event only because an exemption covers it.
    Exempt,
}

impl Policy {
    /// Whether the relay accepts this event; called before its signature is checked.
    ///
    /// Short requests to vanish from this relay are always accepted (NIP-62). Gift wraps are signed
    /// with one-time keys, so they are accepted if a recipient is a member (NIP-59).
    ///
    /// Members among the client's authenticated keys (`logins`) may use [one-time keys](has_own_key).
    /// Authors without write access may delete their stored events (NIP-09): `has_match` returns
    /// whether any stored event matches one of the filters.
    pub fn judge(
        &self,
        event: EventRef<'_>,
        now: Timestamp,
        logins: &[PubKey],
        has_match: impl FnOnce(&[Filter]) -> bool,
    ) -> Result<(), Reason> {
        if event.kind() == Kind::VANISH {
            self.check_vanish(event, now)
        } else {
            self.check_rules(event, now, logins, has_match)
        }
    }

    /// The member responsible for an event: its author, or one of the connection's authenticated
    /// keys (`logins`). Those count only for kinds with [one-time or app keys](has_own_key), since
    /// rebroadcasting a non-member's note doesn't make it a member's.
    pub fn member_behind(&self, event: EventRef<'_>, logins: &[PubKey]) -> Option<PubKey> {
        if self.is_member(&event.pubkey()) {
            Some(event.pubkey())
        } else if has_own_key(event.kind()) {
            logins.iter().copied().find(|key| self.is_member(key))
        } else {
            None
        }
    }

    /// Rejects an event signed with a one-time or app key if the client has authenticated with a
    /// banned key, unless a member is responsible for the event.
    pub fn judge_logins(&self, event: EventRef<'_>, logins: &[PubKey]) -> Result<(), Reason> {
        if has_own_key(event.kind())
            && logins.iter().any(|key| self.is_denied(key))
            && self.member_behind(event, logins).is_none()
        {
            return Err(Reason::blocked(AUTHOR_DENIED));
        }
        Ok(())
    }

    /// A vanish request that is too long or meant for other relays must pass the ordinary rules.
    fn check_vanish(&self, request: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
        let no_exemption = if targets_this_relay(request, &self.rules.own_urls) {
            match check_request_size(request) {
                Ok(()) => return Ok(()),
                Err(too_long) => too_long,
            }
        } else {
            Reason::blocked("this request to vanish names neither this relay nor ALL_RELAYS")
        };
        // Vanish requests bypass the plugin, so with a plugin only exempt ones are accepted.
        if self.rules.plugin.is_none() && self.check_rules(request, now, &[], |_| false).is_ok() {
            Ok(())
        } else {
            Err(no_exemption)
        }
    }

    fn check_rules(
        &self,
        event: EventRef<'_>,
        now: Timestamp,
        logins: &[PubKey],
        has_match: impl FnOnce(&[Filter]) -> bool,
    ) -> Result<(), Reason> {
        let kind = event.kind();
        if self.moderation.is_event_banned(event) {
            return Err(Reason::blocked("this event is banned here"));
        }
        if self.moderation.is_repost_of_banned(event) {
            return Err(Reason::blocked("the reposted event or its author is banned here"));
        }
        self.check_kind(kind)?;
        let permission = match self.check_author(event, logins) {
            Err(_) if kind == Kind::DELETION && has_match(&target_filters(event)) => {
                Permission::Exempt
            }
            judged => judged?,
        };
        self.judge_age(event, now)?;
        let rule = self.rules.of_kinds.iter().find(|rule| rule.kind == kind);
        if let Some(rule) = rule {
            rule.judge(event, now)?;
        }
        self.check_text_size(event, permission, rule)?;
        let of_kind = rule.and_then(|rule| rule.work_bits_min);
        check_proof_of_work(event, of_kind.unwrap_or(self.rules.work_bits_min))
    }

    /// Bounds the text of an event that is accepted or kept only by an exemption.
    fn check_text_size(
        &self,
        event: EventRef<'_>,
        permission: Permission,
        rule: Option<&KindRule>,
    ) -> Result<(), Reason> {
        let is_exempt = permission == Permission::Exempt;
        if matches!(event.kind(), Kind::DELETION | Kind::VANISH) {
            // Retention never removes these kinds.
            if is_exempt || !self.rules.retention.keeps_all() {
                check_request_size(event)?;
            }
        } else if is_exempt {
            let has_own_limit = rule.is_some_and(|rule| rule.content_bytes_max.is_some());
            let content_bytes = if has_own_limit { 0 } else { content_text_bytes(event) };
            let max = self.rules.stranger_bytes_max;
            if content_bytes + tags_text_bytes(event) > max {
                let text = format!("only members may write more than {max} bytes of text here");
                return Err(Reason::new(Prefix::Restricted, text));
            }
        }
        Ok(())
    }

    /// Rejects events that retention would remove, or a mirror would refetch them on every sync.
    pub fn judge_age(&self, event: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
        if event.kind() != Kind::VANISH && self.rules.retention.refuses(event, now, self.watermark)
        {
            return Err(
                Reason::blocked("older than this relay keeps").due_to(StorageLimit::Retention)
            );
        }
        Ok(())
    }

    fn check_kind(&self, kind: Kind) -> Result<(), Reason> {
        let Self { rules, moderation, .. } = self;
        let is_allowed = rules.kinds.is_empty()
            || rules.kinds.contains(&kind)
            || moderation.allowed_kinds.contains(&kind.0);
        let is_denied =
            rules.kinds_denied.contains(&kind) || moderation.disallowed_kinds.contains(&kind.0);
        if is_allowed && !is_denied {
            Ok(())
        } else {
            Err(Reason::blocked(format!("events of kind {kind} are not accepted here")))
        }
    }

    fn check_author(&self, event: EventRef<'_>, logins: &[PubKey]) -> Result<Permission, Reason> {
        if self.is_denied(&event.pubkey()) {
            return Err(Reason::blocked(AUTHOR_DENIED));
        }
        if !self.rules.authors_only || self.member_behind(event, logins).is_some() {
            return Ok(Permission::Full);
        }
        match self.check_non_member(event) {
            Ok(()) => Ok(Permission::Exempt),
            Err(text) => Err(Reason::new(Prefix::Restricted, text)),
        }
    }

    /// Checks whether a non-member may write this event. The error is the rejection message.
    fn check_non_member(&self, event: EventRef<'_>) -> Result<(), &'static str> {
        let kind = event.kind();
        if self.rules.stranger_events_bytes_max == Some(0) {
            return Err(ONLY_MEMBERS);
        }
        if self.rules.kinds_open.contains(&kind) {
            return Ok(());
        }
        let refusal = if kind.is_gift_wrap() {
            "only gift wraps to members are accepted here"
        } else if self.rules.accept_mentions && kind.class() != KindClass::Replaceable {
            // Contact lists and mute lists tag members without addressing them.
            "only events by or to members are accepted here"
        } else {
            return Err(ONLY_MEMBERS);
        };
        if self.is_addressed_to_member(event) { Ok(()) } else { Err(refusal) }
    }

    /// Whether non-members may write this event, because of its kind or because it tags a member.
    pub fn admits_from_strangers(&self, event: EventRef<'_>) -> bool {
        matches!(event.kind(), Kind::DELETION | Kind::VANISH)
            || self.check_non_member(event).is_ok()
    }

    /// A copy of the policy for a source whose authors need not be members. Bans and all other rules stay.
    pub fn without_authors_only(&self) -> Self {
        let rules = Arc::new(Rules { authors_only: false, ..Rules::clone(&self.rules) });
        Self { rules, ..self.clone() }
    }

    /// Checks the kind and author of a remote signer message (NIP-46) without requiring membership.
    /// Returns whether the message is from or to a member.
    pub fn judge_signer_message(&self, event: EventRef<'_>) -> Result<bool, Reason> {
        self.check_kind(event.kind())?;
        if self.is_denied(&event.pubkey()) {
            return Err(Reason::blocked(AUTHOR_DENIED));
        }
        Ok(self.is_member(&event.pubkey()) || self.is_addressed_to_member(event))
    }
}

/// Enforces the text size limit on a deletion or vanish request.
fn check_request_size(request: EventRef<'_>) -> Result<(), Reason> {
    if request.content_bytes() + tags_text_bytes(request) <= REQUEST_TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Reason::blocked(format!(
        "a request of kind {} may have {REQUEST_TEXT_BYTES_MAX} bytes of text in content and tags; \
         shorten or split it",
        request.kind()
    )))
}

impl KindRule {
    fn judge(&self, event: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
        let kind = self.kind;
        if let Some(max) = self.content_bytes_max
            && event.content_bytes() > max
        {
            let text = format!("the content of kind {kind} may have {max} bytes");
            return Err(Reason::invalid(text));
        }
        if let Some(max) = self.tags_max
            && event.tags().nth(max).is_some()
        {
            return Err(Reason::invalid(format!("an event of kind {kind} may have {max} tags")));
        }
        if let Some(max) = self.age_s_max
            && event.created_at() < now.saturating_sub(max)
        {
            let text = format!("an event of kind {kind} may be {max} s old");
            return Err(Reason::invalid(text).due_to(StorageLimit::Retention));
        }
        Ok(())
    }
}

/// Checks proof of work (NIP-13). Zero bits beyond the `nonce` tag's target difficulty are luck,
/// and don't count.
fn check_proof_of_work(event: EventRef<'_>, needed: u32) -> Result<(), Reason> {
    if needed == 0 {
        return Ok(());
    }
    let found = leading_zero_bits(&event.id().0);
    let counted = found.min(target_difficulty(event).unwrap_or(found));
    if counted >= needed {
        Ok(())
    } else {
        let text = format!("difficulty {counted} is less than {needed}");
        Err(Reason::new(Prefix::Pow, text))
    }
}

/// The difficulty that the `nonce` tag names, if there is one.
fn target_difficulty(event: EventRef<'_>) -> Option<u32> {
    match event.tags_named(b"nonce").next()?.strings().nth(2)? {
        TagStr::Text(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
        TagStr::Hex(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use serde_json::json;
    use zeolite_proto::{Event, EventId, EventParser};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::management::manage;
    use crate::moderation::Moderation;
    use crate::retention::{Retention, RetentionRule};

    const NOW: u64 = 1_700_000_000;

    /// (kind, author index, expected rejection prefix).
    type Case = (u16, usize, Option<Prefix>);

    fn event(kind: u16, author: usize) -> Event {
        let mut factory = Factory::unsigned(1);
        let draft = factory.draft(author).at(NOW - 100).kind(kind).content("12345");
        let json = draft.tag(&["relay", "ALL_RELAYS"]).build().to_string();
        EventParser::new().parse(&json).expect("an event")
    }

    fn author(number: usize) -> PubKey {
        event(1, number).view().pubkey()
    }

    /// Applies the admin `requests`, given as (method, parameter), and then checks each case.
    fn check(rules: Rules, requests: &[(&str, Value)], cases: &[Case]) {
        let mut moderation = Moderation::default();
        for (method, param) in requests {
            let body = json!({ "method": method, "params": [param] }).to_string();
            manage(&mut moderation, body.as_bytes()).expect("a good request");
        }
        let policy =
            Policy { rules: rules.into(), moderation: moderation.into(), ..Policy::default() };
        for &(kind, number, expected) in cases {
            let judged = policy.judge(event(kind, number).view(), Timestamp(NOW), &[], |_| false);
            assert_eq!(judged.err().map(|reason| reason.prefix), expected, "{kind} by {number}");
        }
    }

    const BLOCKED: Option<Prefix> = Some(Prefix::Blocked);
    const RESTRICTED: Option<Prefix> = Some(Prefix::Restricted);
    const INVALID: Option<Prefix> = Some(Prefix::Invalid);

    /// Vanish requests (NIP-62) and open kinds (NIP-17) don't require membership.
    #[test]
    fn write_access_depends_on_allowlist_denylist_and_open_kinds() {
        let rules = || Rules {
            authors_only: true,
            authors: [author(1)].into(),
            authors_denied: [author(2)].into(),
            kinds_open: [Kind(10_002), Kind::GIFT_WRAP].into(),
            ..Rules::default()
        };
        check(
            rules(),
            &[("allowpubkey", json!(author(3).to_string()))],
            &[
                (1, 0, RESTRICTED),
                (1, 1, None),
                (1, 2, BLOCKED),
                (1, 3, None),
                (10_002, 0, None),
                (10_002, 2, BLOCKED),
                (62, 2, None),
                (1059, 0, None),
                (1059, 2, BLOCKED),
                (21_059, 0, RESTRICTED),
            ],
        );
    }

    #[test]
    fn later_admin_request_overrides_earlier_one() {
        let key = json!(author(0).to_string());
        let id = json!(event(1, 0).view().id().to_string());
        for (requests, param, expected) in [
            (&["banpubkey"][..], &key, BLOCKED),
            (&["banpubkey", "unbanpubkey"], &key, None),
            (&["banpubkey", "allowpubkey"], &key, None),
            (&["allowpubkey", "banpubkey"], &key, BLOCKED),
            (&["disallowkind"], &json!(1), BLOCKED),
            (&["disallowkind", "allowkind"], &json!(1), None),
            (&["allowkind", "disallowkind"], &json!(1), BLOCKED),
            (&["allowkind"], &json!(7), None),
            (&["banevent"], &id, BLOCKED),
        ] {
            let requests: Vec<_> = requests.iter().map(|method| (*method, param.clone())).collect();
            check(Rules::default(), &requests, &[(1, 0, expected)]);
        }
    }

    #[test]
    fn denied_and_unlisted_kinds_are_rejected() {
        let rules = Rules {
            kinds: [Kind(1), Kind(7)].into(),
            kinds_denied: [Kind(7)].into(),
            ..Rules::default()
        };
        let cases = [(1, 0, None), (7, 0, BLOCKED), (9, 0, BLOCKED), (6, 0, None)];
        check(rules, &[("allowkind", json!(6))], &cases);
    }

    #[test]
    fn events_older_than_retention_or_eviction_watermark_are_rejected() {
        let rule = |age_s_max| RetentionRule { age_s_max: Some(age_s_max), ..Default::default() };
        // The events are two hours old by then, and not new any more.
        let now = Timestamp(NOW - 100 + 7200);
        for (ages, watermark, expected) in [
            (vec![], None, None),
            (vec![7200], None, None),
            (vec![7199], None, Some("older than this relay keeps")),
            (vec![7200], Some(NOW - 101), None),
            (vec![7200], Some(NOW - 100), Some("older than this relay keeps")),
        ] {
            let rules = ages.into_iter().map(rule).collect();
            let retention = Retention { rules, ..Retention::default() };
            let rules = Rules { retention, ..Rules::default() };
            let watermark = watermark.map(Timestamp);
            let policy = Policy { rules: rules.into(), watermark, ..Policy::default() };
            let judged = |kind| policy.judge(event(kind, 0).view(), now, &[], |_| false).err();
            assert_eq!(judged(1).map(|reason| reason.text), expected.map(Into::into));
            assert_eq!(
                (judged(5), judged(0), judged(62), judged(20_001)),
                (None, None, None, None)
            );
        }
    }

    #[test]
    fn per_kind_limits_apply_only_to_that_kind() {
        let with = |rule: KindRule| Rules { of_kinds: vec![rule], ..Rules::default() };
        let rule = KindRule { kind: Kind(1), ..KindRule::default() };
        for (rule, expected) in [
            (KindRule { content_bytes_max: Some(5), ..rule }, None),
            (KindRule { content_bytes_max: Some(4), ..rule }, INVALID),
            (KindRule { tags_max: Some(1), ..rule }, None),
            (KindRule { tags_max: Some(0), ..rule }, INVALID),
            (KindRule { age_s_max: Some(100), ..rule }, None),
            (KindRule { age_s_max: Some(99), ..rule }, INVALID),
            (KindRule { work_bits_min: Some(250), ..rule }, Some(Prefix::Pow)),
        ] {
            check(with(rule), &[], &[(1, 0, expected), (2, 0, None)]);
        }
    }

    /// Proof of work counts only up to the target difficulty in the `nonce` tag (NIP-13).
    #[test]
    fn proof_of_work_counts_only_up_to_target_difficulty() {
        let mut factory = Factory::unsigned(1);
        let mut mined = |target: &str, bits: u32| {
            (0..).find_map(|nonce: u32| {
                let draft = factory.draft(0).tag(&["nonce", &nonce.to_string(), target]);
                let json = draft.build().to_string();
                let event = EventParser::new().parse(&json).expect("an event");
                (leading_zero_bits(&event.view().id().0) >= bits).then_some(event)
            })
        };
        for (target, bits, needed, expected) in [
            ("8", 8, 8, None),
            ("4", 8, 8, Some("difficulty 4 is less than 8")),
            ("200", 8, 8, None),
            ("x", 8, 8, None),
        ] {
            let event = mined(target, bits).expect("work is found in the end");
            let rules = Rules { work_bits_min: needed, ..Rules::default() };
            let policy = Policy { rules: rules.into(), ..Policy::default() };
            let judged = policy.judge(event.view(), Timestamp(NOW), &[], |_| false).err();
            assert_eq!(judged.map(|reason| reason.text), expected.map(Into::into), "{target}");
        }
    }

    /// Bits are counted, not hex digits. The first two are the examples of NIP-13.
    #[test]
    fn zero_bits_are_counted() {
        let id = |head: &str| EventId::from_hex(&format!("{head:f<64}")).expect("hex");
        for (head, bits) in
            [("000006d8", 21), ("002f", 10), ("8", 0), ("7", 1), ("00", 8), (&"0".repeat(64), 256)]
        {
            assert_eq!(leading_zero_bits(&id(head).0), bits, "{head}");
        }
    }
}
