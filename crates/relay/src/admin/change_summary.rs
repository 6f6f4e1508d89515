//! Builds the human-readable message that says what an admin request changed, or why nothing did.
//!
//! A request succeeds if the desired state holds afterwards, even if it already did. It fails if
//! something else, such as the configuration, overrides it. The decision is still saved in that
//! case, and takes effect once the override is gone.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use zeolite_policy::{Moderation, Network, Policy};
use zeolite_proto::{Address, EventId, Kind, PubKey};

use super::Admin;
use super::action::Action;
use super::announcer::is_relay_only_kind;
use super::lockout_guards::RelaySignedEvent;

const NOTHING_CHANGED: &str = "nothing changed";
const ONLY_REASON_CHANGED: &str = "nothing changed but the reason";

/// The message for the administrator. `Err` means that the request did not have the desired effect.
pub(super) type Summary = Result<String, String>;

pub(super) struct PriorState {
    pub(super) moderation: Arc<Moderation>,
    /// Whether the target key was an invited member. `moderation` doesn't snapshot those.
    was_invited: bool,
    was_member: bool,
    is_privileged: bool,
    own_event: Option<RelaySignedEvent>,
}

impl Admin {
    pub(super) fn capture_state(&self, action: Action<'_>) -> Result<PriorState, String> {
        let policy = Arc::clone(&self.app.policy.current());
        let key = action.member();
        Ok(PriorState {
            moderation: Arc::clone(&policy.moderation),
            was_invited: key.is_some_and(|key| policy.moderation.guests().get(&key).is_some()),
            was_member: key.is_some_and(|key| policy.is_member(&key)),
            is_privileged: key.is_some_and(|key| self.protected.privileged.contains(&key)),
            own_event: match action {
                Action::BanEvent(id) => self.classify_own_event(&id)?,
                _ => None,
            },
        })
    }
}

pub(super) fn summarise(action: Action<'_>, before: &PriorState, after: &Policy) -> Summary {
    let old = &*before.moderation;
    let new = &*after.moderation;
    match action {
        Action::BanKey(key) => fail_if_privileged(describe_banned_key(key, before, after), before),
        Action::UnbanKey(key) => describe_unbanned_key(key, old, after),
        Action::AllowKey(key) => describe_allowed_key(key, old, after),
        Action::UnallowKey(key) => {
            fail_if_privileged(describe_unallowed_key(key, before, after)?, before)
        }
        Action::BanEvent(id) => Ok(describe_banned_event(id, before)),
        Action::UnbanEvent(id) => Ok(describe_unbanned_event(id, old)),
        Action::BanAddress(address) => Ok(describe_banned_address(&address.get(), old)),
        Action::UnbanAddress(address) => Ok(describe_unbanned_address(&address.get(), old)),
        Action::AllowEvent(id) => Ok(describe_allowed_event(id, old)),
        Action::UnallowEvent(id) => Ok(describe_unallowed_event(id, old)),
        Action::AllowKind(kind) => describe_allowed_kind(kind, old, after),
        Action::DisallowKind(kind) => describe_disallowed_kind(kind, old),
        Action::UnallowKind(kind) => {
            Ok(describe_unlisted_kind(kind, "allowed", &old.allowed_kinds, after))
        }
        Action::UndisallowKind(kind) => {
            Ok(describe_unlisted_kind(kind, "disallowed", &old.disallowed_kinds, after))
        }
        Action::Block(range) => Ok(describe_blocked(range, old)),
        Action::Unblock(range) => describe_unblocked(range, old, new),
        Action::ChangeName => Ok(describe_changed_text("name", &old.relay_name, &new.relay_name)),
        Action::ChangeDescription => {
            Ok(describe_changed_text("description", &old.relay_description, &new.relay_description))
        }
        Action::ChangeIcon => Ok(describe_changed_text("icon", &old.relay_icon, &new.relay_icon)),
        Action::CreateRole => {
            Ok("the role is created; it is only a label and gives no rights".into())
        }
        Action::EditRole(id) if old.roles().by_id().get(id) == new.roles().by_id().get(id) => {
            Ok(format!("{NOTHING_CHANGED}: the role already had these values"))
        }
        Action::EditRole(_) => Ok("all fields of the role are replaced".into()),
        Action::DeleteRole(id) => {
            let holders = old.roles().holders().values().filter(|ids| ids.contains(id)).count();
            Ok(format!("the role is deleted; keys that held it: {holders}"))
        }
        Action::AssignRole(key, id) if has_role(old, key, id) => {
            Ok(format!("{NOTHING_CHANGED}: the key already had this role"))
        }
        Action::AssignRole(key, _) if after.rules.authors_only && !after.is_member(&key) => {
            Ok("the key has the role, which gives no rights: it is not a member".into())
        }
        Action::AssignRole(..) => Ok("the key has the role".into()),
        Action::UnassignRole(key, id) if has_role(old, key, id) => {
            Ok("the key has lost the role".into())
        }
        Action::UnassignRole(..) => {
            Ok(format!("{NOTHING_CHANGED}: the key did not have this role"))
        }
    }
}

/// Whether a response's message says that the request changed nothing at all.
pub(super) fn says_unchanged(message: &str) -> bool {
    message.split_once(':').is_some_and(|(start, _)| start == NOTHING_CHANGED)
}

/// Adds that a removal or ban has closed this many invite codes.
pub(super) fn with_closed_codes(summary: Summary, codes: usize) -> Summary {
    let closed = match codes {
        1 => "the invite code that it joined with is closed".to_owned(),
        _ => format!("the {codes} invite codes that it joined with are closed"),
    };
    let extend = |text: String| {
        let unchanged = text.split_once(": ").filter(|_| text.starts_with(NOTHING_CHANGED));
        let done = unchanged.map_or(&*text, |(_, reason)| reason);
        format!("{done}; {closed}, so anyone still waiting to join needs a new one")
    };
    summary.map(extend).map_err(extend)
}

/// Reports a ban or removal as failed if `auth.privileged_pubkeys` still lets the key read.
fn fail_if_privileged(done: String, before: &PriorState) -> Summary {
    if before.is_privileged {
        return Err(format!(
            "{done}; but it can still read everything, because it is in auth.privileged_pubkeys; \
             remove it there and reload"
        ));
    }
    Ok(done)
}

fn describe_banned_key(key: PubKey, before: &PriorState, after: &Policy) -> String {
    if before.moderation.banned_pubkeys.contains_key(&key) {
        return format!("{ONLY_REASON_CHANGED}: the key was already banned");
    }
    let mut text = "the key is banned, and its events are removed for good".to_owned();
    if before.was_member {
        text += "; it is no longer a member";
    }
    if before.moderation.roles().holders().contains_key(&key) {
        text += "; it has lost its roles";
    }
    if after.rules.follows_of.contains(&key) {
        text += "; anyone who was a member only through its follow list loses access too \
            (policy.follows_of)";
    }
    text
}

fn describe_unbanned_key(key: PubKey, old: &Moderation, after: &Policy) -> Summary {
    let was_banned = old.banned_pubkeys.contains_key(&key);
    if after.is_denied(&key) {
        let done = if was_banned { "the ban is lifted" } else { "the key was not banned" };
        return Err(describe_still_denied(done));
    }
    Ok(if !was_banned {
        format!("{NOTHING_CHANGED}: the key was not banned")
    } else if after.rules.authors_only && !after.is_member(&key) {
        "the ban is lifted; the key is not a member until it is allowed or invited".into()
    } else {
        "the ban is lifted; the removed events can be published again".into()
    })
}

fn describe_allowed_key(key: PubKey, old: &Moderation, after: &Policy) -> Summary {
    if after.is_denied(&key) {
        return Err(describe_still_denied("the key is on the list of allowed keys"));
    }
    let mut text = if old.banned_pubkeys.contains_key(&key) {
        "the ban is lifted, and the key is a member".to_owned()
    } else if old.is_allowed(&key) {
        format!("{ONLY_REASON_CHANGED}: the key was already allowed")
    } else {
        "the key is a member".to_owned()
    };
    if !after.rules.authors_only {
        text += "; without policy.authors_only, others may write too";
    }
    Ok(text)
}

fn describe_still_denied(done: &str) -> String {
    format!("{done}, but policy.authors_denied keeps it out; remove it there and reload")
}

fn describe_unallowed_key(key: PubKey, before: &PriorState, after: &Policy) -> Summary {
    let done = match (before.moderation.is_allowed(&key), before.was_invited) {
        (true, _) => Some("the key is off the list of allowed keys"),
        (false, true) => Some("the key's invitation has ended"),
        (false, false) => None,
    };
    if let Some(reason) = after.list_members(Some(key))[0]["reason"].as_str() {
        let is_listed = after.rules.authors.contains(&key) || after.rules.follows_of.contains(&key);
        let step = if is_listed { "remove it there and reload" } else { "have it unfollowed" };
        let stays = format!("stays a member, since it is {reason}; {step}, or use banpubkey");
        return Err(match done {
            Some(done) => format!("{done}, but the key {stays}"),
            None => format!("{NOTHING_CHANGED}: the key {stays}"),
        });
    }
    let mut text = match done {
        Some(done) => format!("{done}, so it is no longer a member; its events stay"),
        None => format!("{NOTHING_CHANGED}: the key was not a member"),
    };
    if !after.rules.authors_only && !after.is_denied(&key) {
        text += "; without policy.authors_only it can still write; use banpubkey to prevent that";
    }
    Ok(text)
}

fn describe_banned_event(id: EventId, before: &PriorState) -> String {
    if before.moderation.banned_events.contains_key(&id) {
        format!("{ONLY_REASON_CHANGED}: the event was already banned")
    } else if before.own_event == Some(RelaySignedEvent::List) {
        "the event is banned, but the relay signed it and will publish an equivalent one; change \
         the member or the role instead"
            .into()
    } else {
        "the event is banned, and removed if it is stored".into()
    }
}

fn describe_unbanned_event(id: EventId, old: &Moderation) -> String {
    if old.banned_events.contains_key(&id) {
        "the ban is lifted; the event can be published again".into()
    } else {
        format!("{NOTHING_CHANGED}: the event was not banned")
    }
}

fn describe_banned_address(address: &Address, old: &Moderation) -> String {
    if old.banned_event_addresses.contains_key(address) {
        format!("{ONLY_REASON_CHANGED}: the event's address was already banned")
    } else {
        "the event's address is banned: every version is removed, and new ones are rejected".into()
    }
}

fn describe_unbanned_address(address: &Address, old: &Moderation) -> String {
    if old.banned_event_addresses.contains_key(address) {
        "the ban is lifted; versions that are not banned by their id can be published again".into()
    } else {
        format!("{NOTHING_CHANGED}: the event's address was not banned")
    }
}

fn describe_allowed_event(id: EventId, old: &Moderation) -> String {
    if old.banned_events.contains_key(&id) {
        "the ban is lifted; the event can be published again".into()
    } else if old.is_event_settled(&id) {
        format!("{ONLY_REASON_CHANGED}: the event was already allowed")
    } else {
        "the event was not banned; reports about it are not listed any more".into()
    }
}

fn describe_unallowed_event(id: EventId, old: &Moderation) -> String {
    if old.is_event_allowed(&id) {
        "the event is off the list of allowed events; any reports about it are listed again".into()
    } else {
        format!("{NOTHING_CHANGED}: the event was not on the list of allowed events")
    }
}

fn describe_allowed_kind(kind: Kind, old: &Moderation, after: &Policy) -> Summary {
    let rules = &after.rules;
    if rules.kinds_denied.contains(&kind) {
        return Err(format!(
            "kind {kind} is on the list of allowed kinds, but policy.kinds_denied keeps it out; remove \
             it there and reload"
        ));
    }
    Ok(if old.allowed_kinds.contains(&kind.0) {
        format!("{NOTHING_CHANGED}: kind {kind} was already allowed")
    } else if rules.kinds.is_empty() {
        format!("kind {kind} is allowed; while policy.kinds is empty, other kinds are accepted too")
    } else {
        format!("kind {kind} is allowed")
    })
}

fn describe_disallowed_kind(kind: Kind, old: &Moderation) -> Summary {
    let listed = format!("kind {kind} is on the list of disallowed kinds");
    let exception = match kind {
        Kind::JOIN_REQUEST | Kind::LEAVE_REQUEST => {
            return Err(format!(
                "{listed}, but the relay still answers requests to join and leave; \
                 invites.enabled = false ends invitations"
            ));
        }
        Kind::VANISH => "; requests to vanish from this relay are still accepted",
        Kind::SIGNER_MESSAGE => {
            "; signer apps can no longer sign through this relay, even for its web UI"
        }
        _ if is_relay_only_kind(kind) => "; the relay still publishes its own",
        _ => "",
    };
    Ok(if old.disallowed_kinds.contains(&kind.0) {
        format!("{NOTHING_CHANGED}: kind {kind} was already disallowed")
    } else {
        format!("new events of kind {kind} are rejected, and stored ones stay{exception}")
    })
}

/// `old` is the list called `name` before the request.
fn describe_unlisted_kind(kind: Kind, name: &str, old: &BTreeSet<u16>, after: &Policy) -> String {
    let Policy { rules, moderation, .. } = after;
    if !old.contains(&kind.0) {
        return format!("{NOTHING_CHANGED}: kind {kind} was not on the list of {name} kinds");
    }
    let is_listed = rules.kinds.contains(&kind) || moderation.allowed_kinds.contains(&kind.0);
    let effect = if rules.kinds_denied.contains(&kind) {
        "policy.kinds_denied keeps it out"
    } else if rules.kinds.is_empty() || is_listed {
        "events of this kind are accepted"
    } else {
        "policy.kinds does not include it, so new events of this kind are rejected"
    };
    format!("kind {kind} is off the list of {name} kinds; {effect}")
}

fn describe_blocked(range: Network, old: &Moderation) -> String {
    if old.blocked_networks().any(|blocked| blocked == range) {
        return format!("{ONLY_REASON_CHANGED}: {range} was already blocked");
    }
    let mut text = format!("{range} is blocked, and its connections are closed");
    if range.contains(Ipv4Addr::LOCALHOST.into()) || range.contains(Ipv6Addr::LOCALHOST.into()) {
        text += "; that includes any proxy on the relay's machine, with all of its clients";
    }
    text
}

fn describe_unblocked(range: Network, old: &Moderation, new: &Moderation) -> Summary {
    let was_listed = old.blocked_networks().any(|blocked| blocked == range);
    let wider = new.blocked_networks().find(|blocked| blocked.covers(range));
    let narrower = new.blocked_networks().find(|blocked| range.covers(*blocked));
    match (was_listed, wider, narrower) {
        (true, Some(wider), _) => Err(format!(
            "{range} is off the list, but stays blocked as a part of {wider}; unblock that range"
        )),
        (false, Some(wider), _) => Err(format!(
            "{NOTHING_CHANGED}: {range} is blocked as a part of {wider}; unblock that range"
        )),
        (true, None, Some(narrower)) => Ok(format!(
            "{range} is unblocked, except for separately blocked entries such as {narrower}"
        )),
        (false, None, Some(narrower)) => Err(format!(
            "{NOTHING_CHANGED}: {range} is not on the list, but {narrower} in it is; unblock each \
             entry as listblockedips shows it"
        )),
        (true, None, None) => Ok(format!("{range} is unblocked")),
        (false, None, None) => Ok(format!("{NOTHING_CHANGED}: {range} was not blocked")),
    }
}

fn describe_changed_text(name: &str, old: &Option<String>, new: &Option<String>) -> String {
    match (old, new) {
        (None, None) => {
            format!("{NOTHING_CHANGED}: the {name} already comes from the configuration")
        }
        _ if old == new => format!("{NOTHING_CHANGED}: the relay already had this {name}"),
        (_, None) => format!("the {name} comes from the configuration again"),
        (_, Some(_)) => format!("the {name} is changed, and overrides relay.{name}"),
    }
}

fn has_role(moderation: &Moderation, key: PubKey, id: &str) -> bool {
    moderation.roles().holders().get(&key).is_some_and(|ids| ids.contains(id))
}
