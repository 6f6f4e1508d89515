//! Validation rules that apply to every event, whether from a client, a mirror or a file.

use serde_json::Value;
use zeolite_proto::{EventRef, Kind, Reason, StorageLimit, Timestamp, Viewer};

use crate::limits::SessionLimits;
use crate::login::{auth_required, restricted};

/// Reposts, whose content may be another event (NIP-18).
const REPOST: Kind = Kind(6);
const GENERIC_REPOST: Kind = Kind(16);

/// The sender of an event. Only its author may send a protected event (NIP-70).
#[derive(Clone, Copy, Debug)]
pub enum Publisher<'a> {
    /// A client connection, with the keys that it has authenticated as.
    Client(&'a Viewer),
    /// A relay or file that forwards other people's events.
    Carrier,
    /// A source that the operator trusts to forward protected events.
    Trusted,
}

/// Checks an event against the relay's rules, before signature verification and storage.
///
/// The error is the reason for an `OK false`: `invalid:` if the event violates the protocol or a
/// limit, and `blocked:` if policy forbids it.
pub fn check_event(
    limits: &SessionLimits,
    event: EventRef<'_>,
    now: Timestamp,
    publisher: Publisher<'_>,
) -> Result<(), Reason> {
    check_kind(event, publisher)?;
    check_size(limits, event)?;
    // The relay checks the timestamps of join and leave requests separately.
    if !event.kind().is_membership_request() {
        check_time(limits, event, now)?;
    }
    check_protection(event, publisher)
}

/// Applies kind-specific rules (NIP-42, NIP-43, NIP-62).
fn check_kind(event: EventRef<'_>, publisher: Publisher<'_>) -> Result<(), Reason> {
    match event.kind() {
        Kind::AUTH => Err(Reason::invalid("kind 22242 belongs in an AUTH message")),
        Kind::INVITATION => Err(Reason::blocked("invite codes are not passed on")),
        Kind::JOIN_REQUEST | Kind::LEAVE_REQUEST if !matches!(publisher, Publisher::Client(_)) => {
            Err(Reason::blocked("requests to join or leave must come from their authors"))
        }
        Kind::VANISH if event.tags_named(b"relay").next().is_none() => {
            Err(Reason::invalid("a request to vanish needs a relay tag"))
        }
        _ => Ok(()),
    }
}

fn check_size(limits: &SessionLimits, event: EventRef<'_>) -> Result<(), Reason> {
    let tags_max = limits.event_tags_max;
    // Each tag takes at least one byte, so skip counting if the record is short enough.
    if event.record().len() > tags_max && event.tags().nth(tags_max).is_some() {
        return Err(Reason::invalid(format!("event has more than {tags_max} tags")));
    }
    let chars_max = limits.content_chars_max;
    if event.content_bytes() > chars_max && char_count(&event.content()) > chars_max {
        return Err(Reason::invalid(format!("content is longer than {chars_max} characters")));
    }
    Ok(())
}

/// Counts the characters in UTF-8 text, by skipping continuation bytes.
fn char_count(text: &[u8]) -> usize {
    text.iter().filter(|&&byte| byte & 0xc0 != 0x80).count()
}

fn check_time(limits: &SessionLimits, event: EventRef<'_>, now: Timestamp) -> Result<(), Reason> {
    let future_max = limits.created_at_future_s_max;
    if future_max.is_some_and(|max| event.created_at() > now.saturating_add(max)) {
        return Err(Reason::invalid("created_at is too far in the future"));
    }
    let age_max = match event.kind() {
        Kind::VANISH => None,
        kind if kind.is_ephemeral() => limits.ephemeral_age_s_max,
        _ => limits.created_at_past_s_max,
    };
    match age_max.is_some_and(|max| event.is_older(max, now)) {
        true => {
            Err(Reason::invalid("created_at is too far in the past")
                .due_to(StorageLimit::Retention))
        }
        false => Ok(()),
    }
}

/// Rejects protected events not sent by their author, and reposts of protected events (NIP-70).
fn check_protection(event: EventRef<'_>, publisher: Publisher<'_>) -> Result<(), Reason> {
    if event.tags_named(b"-").next().is_some() {
        return match publisher {
            Publisher::Trusted => Ok(()),
            Publisher::Client(viewer) if viewer.is_logged_in_as(&event.pubkey()) => Ok(()),
            Publisher::Client(viewer) if viewer.is_anonymous() => {
                Err(auth_required("only its author may publish a protected event"))
            }
            Publisher::Client(_) => {
                Err(restricted("only its author may publish a protected event"))
            }
            Publisher::Carrier => Err(Reason::protected()),
        };
    }
    let is_repost = matches!(event.kind(), REPOST | GENERIC_REPOST);
    if is_repost && embeds_protected(&event.content()) {
        return Err(Reason::blocked("reposts of protected events are not accepted"));
    }
    Ok(())
}

/// Whether the text is an event object with a tag whose name is `-` (NIP-70).
fn embeds_protected(content: &[u8]) -> bool {
    // Skip parsing unless the JSON could contain the string "-", literally or as a `\u` escape.
    let may_have_name = content.windows(3).any(|three| matches!(three, b"\"-\"" | b"\"\\u"));
    if !may_have_name {
        return false;
    }
    let Ok(embedded) = serde_json::from_slice::<Value>(content) else { return false };
    let tags = embedded.get("tags").and_then(Value::as_array);
    tags.is_some_and(|tags| tags.iter().any(|tag| tag.get(0).is_some_and(|name| name == "-")))
}
