//! Management of a running relay (NIP-86): its methods, and what each does to [`Moderation`].

mod call;
mod extra_params;
mod roles;

use serde_json::{Value, json};
use zeolite_proto::{Address, EventId, PubKey};
use zeolite_settings::secrets::{SECRET_KEY, has_secret, hide_secrets};

pub(crate) use self::call::MethodCall;
pub use self::extra_params::{
    check_param_count, check_params, encode_requests, entry_field, may_be_entry,
};
use self::roles::{FIRST_NUMERIC_PARAM, ROLE_METHODS, parse_integer};
use crate::moderation::{Decision, Moderation, Reasons};
use crate::network::Network;

/// One method of NIP-86.
pub struct Method {
    pub name: &'static str,
    /// The parameters as `--help` shows them. No behaviour depends on this text.
    pub params: &'static str,
    /// What it does, for `--help`.
    pub about: &'static str,
    pub(crate) scope: Scope,
    run: fn(&mut Moderation, &MethodCall) -> Result<FollowUp, String>,
}

/// Whether a method is replicated in a cluster, and the type of its first parameter.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// The method is read-only, so it runs only on the node that received the request.
    Local(Option<Parameter>),
    /// The method changes [`Moderation`], so it becomes a [`Decision`] that every node applies.
    Replicated(Parameter),
}

/// The type of a method's first parameter.
#[derive(Clone, Copy)]
pub(crate) enum Parameter {
    Key,
    Id,
    Kind,
    Range,
    /// A new relay name, description or icon URL.
    Text,
    RoleId,
    /// A public key, followed by a role id as the second parameter.
    Holder,
}

impl Scope {
    pub(crate) fn parameter(self) -> Option<Parameter> {
        match self {
            Local(parameter) => parameter,
            Replicated(parameter) => Some(parameter),
        }
    }
}

/// What the caller must do after a method has run.
#[derive(Debug, PartialEq)]
pub enum FollowUp {
    /// Respond with `true`.
    Done,
    Answer(Value),
    /// Respond with the reported events (kind 1984) that still await moderation.
    ListReports,
    ListTopAuthors,
    ListTopClients,
    /// Respond with [`Policy::list_members`](crate::Policy::list_members).
    ListMembers(Option<PubKey>),
    RemoveEvent(EventId),
    RemoveAuthor(PubKey),
    RemoveAddress(Address),
    Disconnect(Network),
    ChangeDocument,
}

use FollowUp::{Answer, ChangeDocument, Disconnect, Done, ListReports, RemoveAuthor, RemoveEvent};
use Parameter::{Holder, Id, Key, Kind, Range, RoleId, Text};
use Scope::{Local, Replicated};

const fn method(
    name: &'static str,
    params: &'static str,
    about: &'static str,
    scope: Scope,
    run: fn(&mut Moderation, &MethodCall) -> Result<FollowUp, String>,
) -> Method {
    Method { name, params, about, scope, run }
}

/// Every method that [`manage`] supports.
pub fn methods() -> impl Iterator<Item = &'static Method> {
    METHODS.iter().chain(&ROLE_METHODS)
}

/// The [`methods`] except those for roles.
pub(crate) static METHODS: &[Method] = &[
    method("supportedmethods", "", "lists the supported methods", Local(None), |_, params| {
        let names = methods().map(|method| method.name);
        Ok(Answer(names.filter(|name| *name != params.method.name).collect()))
    }),
    method(
        "banpubkey",
        "KEY [REASON]",
        "bans an author and deletes their events",
        Replicated(Key),
        |state, params| {
            let key = params.pubkey()?;
            state.allowed_pubkeys.remove(&key);
            state.banned_pubkeys.insert(key, params.reason());
            if state.roles().holders().contains_key(&key) {
                state.change_roles(|roles| {
                    roles.unassign_all(&key);
                    Ok(())
                })?;
            }
            Ok(RemoveAuthor(key))
        },
    ),
    method(
        "unbanpubkey",
        "KEY [REASON]",
        "lifts an author's ban",
        Replicated(Key),
        |state, params| {
            state.banned_pubkeys.remove(&params.pubkey()?);
            Ok(Done)
        },
    ),
    method("listbannedpubkeys", "", "lists the banned authors", Local(None), |state, _| {
        Ok(list("pubkey", &state.banned_pubkeys))
    }),
    method(
        "allowpubkey",
        "KEY [REASON]",
        "adds a key to the allowlist, making it a member",
        Replicated(Key),
        |state, params| {
            let key = params.pubkey()?;
            state.banned_pubkeys.remove(&key);
            state.allowed_pubkeys.insert(key, params.reason());
            Ok(Done)
        },
    ),
    method(
        "unallowpubkey",
        "KEY [REASON]",
        "removes a member but keeps their events",
        Replicated(Key),
        |state, params| {
            state.allowed_pubkeys.remove(&params.pubkey()?);
            Ok(Done)
        },
    ),
    method(
        "listallowedpubkeys",
        "",
        "lists the keys added with allowpubkey",
        Local(None),
        |state, _| Ok(list("pubkey", &state.allowed_pubkeys)),
    ),
    method(
        "listeventsneedingmoderation",
        "",
        "lists reported events that await a decision",
        Local(None),
        |_, _| Ok(ListReports),
    ),
    method(
        "allowevent",
        "ID [REASON]",
        "dismisses an event's reports and lifts any ban",
        Replicated(Id),
        |state, params| {
            let id = params.event()?;
            state.banned_events.remove(&id);
            state.allowed_events.insert(id, params.reason());
            Ok(Done)
        },
    ),
    method(
        "banevent",
        "ID|NADDR [REASON]",
        "bans an event, or all its versions, and deletes it",
        Replicated(Id),
        |state, params| {
            if let Some(address) = params.address()? {
                state.banned_event_addresses.insert(address.clone(), params.reason());
                return Ok(FollowUp::RemoveAddress(address));
            }
            let id = params.event()?;
            state.allowed_events.remove(&id);
            state.banned_events.insert(id, params.reason());
            Ok(RemoveEvent(id))
        },
    ),
    method("listbannedevents", "", "lists the banned events", Local(None), |state, _| {
        let addresses = list_entries("id", &state.banned_event_addresses);
        Ok(Answer(list_entries("id", &state.banned_events).chain(addresses).collect()))
    }),
    method(
        "unbanevent",
        "ID|NADDR [REASON]",
        "lifts an event's ban without allowing it",
        Replicated(Id),
        |state, params| {
            match params.address()? {
                Some(address) => state.banned_event_addresses.remove(&address),
                None => state.banned_events.remove(&params.event()?),
            };
            Ok(Done)
        },
    ),
    method(
        "unallowevent",
        "ID [REASON]",
        "undoes allowevent without banning the event",
        Replicated(Id),
        |state, params| {
            state.allowed_events.remove(&params.event()?);
            Ok(Done)
        },
    ),
    method(
        "listallowedevents",
        "",
        "lists the events kept with allowevent",
        Local(None),
        |state, _| Ok(list("id", &state.allowed_events)),
    ),
    method(
        "changerelayname",
        "TEXT",
        "sets the relay's name",
        Replicated(Text),
        |state, params| {
            state.relay_name = non_empty(params.text()?);
            Ok(ChangeDocument)
        },
    ),
    method(
        "changerelaydescription",
        "TEXT",
        "sets the relay's description",
        Replicated(Text),
        |state, params| {
            state.relay_description = non_empty(params.text()?);
            Ok(ChangeDocument)
        },
    ),
    method("changerelayicon", "URL", "sets the relay's icon", Replicated(Text), |state, params| {
        state.relay_icon = non_empty(params.image_url()?);
        Ok(ChangeDocument)
    }),
    method("allowkind", "KIND", "accepts events of a kind", Replicated(Kind), |state, params| {
        let kind = params.kind()?;
        state.disallowed_kinds.remove(&kind);
        state.allowed_kinds.insert(kind);
        Ok(Done)
    }),
    method(
        "disallowkind",
        "KIND",
        "rejects new events of a kind",
        Replicated(Kind),
        |state, params| {
            let kind = params.kind()?;
            state.allowed_kinds.remove(&kind);
            state.disallowed_kinds.insert(kind);
            Ok(Done)
        },
    ),
    method(
        "unallowkind",
        "KIND",
        "undoes allowkind without disallowing the kind",
        Replicated(Kind),
        |state, params| {
            state.allowed_kinds.remove(&params.kind()?);
            Ok(Done)
        },
    ),
    method(
        "undisallowkind",
        "KIND",
        "undoes disallowkind without allowing the kind",
        Replicated(Kind),
        |state, params| {
            state.disallowed_kinds.remove(&params.kind()?);
            Ok(Done)
        },
    ),
    method(
        "listallowedkinds",
        "",
        "lists the kinds added with allowkind",
        Local(None),
        |state, _| Ok(Answer(json!(state.allowed_kinds))),
    ),
    method(
        "listdisallowedkinds",
        "",
        "lists the kinds added with disallowkind",
        Local(None),
        |state, _| Ok(Answer(json!(state.disallowed_kinds))),
    ),
    method(
        "blockip",
        "RANGE [REASON]",
        "disconnects and blocks an IP address or range",
        Replicated(Range),
        |state, params| {
            let network = params.network()?;
            state.blocked_networks.insert(network, params.reason());
            Ok(Disconnect(network))
        },
    ),
    method(
        "unblockip",
        "RANGE [REASON]",
        "unblocks an IP address or range",
        Replicated(Range),
        |state, params| {
            state.blocked_networks.remove(&params.network()?);
            Ok(Done)
        },
    ),
    method("listblockedips", "", "lists the blocked IP addresses", Local(None), |state, _| {
        Ok(list("ip", &state.blocked_networks))
    }),
    method(
        "listtopauthors",
        "",
        "lists the top authors by recently stored bytes",
        Local(None),
        |_, _| Ok(FollowUp::ListTopAuthors),
    ),
    method(
        "listtopclients",
        "",
        "lists the busiest client IPs in recent minutes",
        Local(None),
        |_, _| Ok(FollowUp::ListTopClients),
    ),
    method(
        "listmembers",
        "[KEY]",
        "lists members and why each one is a member",
        Local(Some(Key)),
        |_, params| {
            Ok(FollowUp::ListMembers(params.values.first().map(|_| params.pubkey()).transpose()?))
        },
    ),
];

/// Executes a NIP-86 request. On failure, leaves `state` unchanged and returns an error message.
pub fn manage(state: &mut Moderation, body: &[u8]) -> Result<FollowUp, String> {
    MethodCall::parse(body)?.keeping_reason(state).run(state)
}

/// The normalised target of a request that changes `state`, and the request's reason. `None` if it
/// only repeats an entry that a list already has.
pub fn target_and_reason(state: &Moderation, body: &[u8]) -> Option<(String, String)> {
    let call = MethodCall::parse(body).ok()?;
    let Decision { subject, text, .. } = call.to_decision()?;
    if call.known_reason(state).is_some_and(|known| text.is_empty() || *known == text) {
        return None;
    }
    Some(match call.method.scope.parameter()? {
        Key | Id | Kind | Range => (subject, text),
        Text => (text, String::new()),
        RoleId => (call.role_id(0).ok()?, String::new()),
        Holder => (format!("{} {}", call.pubkey().ok()?, call.role_id(1).ok()?), String::new()),
    })
}

/// Converts command-line arguments to standard NIP-86 parameters: kinds as numbers, keys and ids in
/// hex. Fails on an invalid argument, so that a secret key is never sent by mistake.
pub fn encode_params(method: &str, typed: &[String]) -> Result<Vec<Value>, String> {
    if typed.first().is_some_and(|first| has_secret(first)) {
        return Err(format!("parameter 1 is refused: {SECRET_KEY}"));
    }
    let values: Vec<Value> = typed.iter().map(|text| hide_secrets(text).into()).collect();
    let Some(method) = find_method(method) else { return Ok(values) };
    if values.is_empty() {
        return Ok(values);
    }
    let mut params = MethodCall { method, values };
    params.values[0] = match method.scope.parameter() {
        Some(Key | Holder) => json!(params.pubkey()?),
        Some(Id) if params.address()?.is_some() => return Ok(params.values),
        Some(Id) => json!(params.event()?),
        Some(Kind) => json!(params.kind()?),
        Some(Range) => json!(params.network()?.to_string()),
        Some(RoleId) => {
            for value in params.values.iter_mut().skip(FIRST_NUMERIC_PARAM) {
                if let Some(number) = parse_integer(value) {
                    *value = number.into();
                }
            }
            return Ok(params.values);
        }
        Some(Text) | None => return Ok(params.values),
    };
    Ok(params.values)
}

fn find_method(name: &str) -> Option<&'static Method> {
    methods().find(|method| method.name == name)
}

/// An empty string clears the override, so that the configured value applies again.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn list<K: ToString>(name: &str, list: &Reasons<K>) -> FollowUp {
    Answer(list_entries(name, list).collect())
}

fn list_entries<K: ToString>(name: &str, list: &Reasons<K>) -> impl Iterator<Item = Value> {
    let entry = move |(key, reason): (&K, &String)| match reason.as_str() {
        "" => json!({ name: key.to_string() }),
        reason => json!({ name: key.to_string(), "reason": reason }),
    };
    list.iter().map(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::REASON_BYTES_MAX;

    fn key() -> String {
        "ab".repeat(32)
    }

    fn request(state: &mut Moderation, method: &str, params: &Value) -> Result<FollowUp, String> {
        manage(state, json!({ "method": method, "params": params }).to_string().as_bytes())
    }

    /// Checks each method's response or follow-up. The calls run in sequence on the same state.
    #[test]
    fn methods_update_state_and_return_expected_follow_up() {
        let state = &mut Moderation::default();
        let pubkey: PubKey = key().parse().expect("a key");
        let range: Network = "2001:db8::/32".parse().expect("a range");
        let names: Vec<_> = methods().skip(1).map(|method| method.name).collect();
        for (method, params, expected) in [
            ("banpubkey", json!([key(), "spam"]), RemoveAuthor(pubkey)),
            (
                "listbannedpubkeys",
                json!([]),
                Answer(json!([{ "pubkey": key(), "reason": "spam" }])),
            ),
            ("allowpubkey", json!([key()]), Done),
            ("listbannedpubkeys", json!([]), Answer(json!([]))),
            ("listallowedpubkeys", json!([]), Answer(json!([{ "pubkey": key() }]))),
            ("unallowpubkey", json!([key()]), Done),
            ("listallowedpubkeys", json!([]), Answer(json!([]))),
            ("banevent", json!([key(), null]), RemoveEvent(EventId(pubkey.0))),
            ("listbannedevents", json!([]), Answer(json!([{ "id": key() }]))),
            ("allowevent", json!([key()]), Done),
            ("listbannedevents", json!([]), Answer(json!([]))),
            ("allowkind", json!([30023]), Done),
            ("listallowedkinds", json!([]), Answer(json!([30023]))),
            ("disallowkind", json!([30023]), Done),
            ("listallowedkinds", json!([]), Answer(json!([]))),
            ("unallowkind", json!([30023]), Done),
            ("listdisallowedkinds", json!([]), Answer(json!([30023]))),
            ("undisallowkind", json!([30023]), Done),
            ("listdisallowedkinds", json!([]), Answer(json!([]))),
            ("listallowedkinds", json!([]), Answer(json!([]))),
            ("blockip", json!([range.to_string(), "flood"]), Disconnect(range)),
            (
                "listblockedips",
                json!([]),
                Answer(json!([{ "ip": "2001:db8::/32", "reason": "flood" }])),
            ),
            ("unblockip", json!([range.to_string()]), Done),
            ("listblockedips", json!([]), Answer(json!([]))),
            ("changerelayname", json!(["new"]), ChangeDocument),
            ("listeventsneedingmoderation", json!([]), ListReports),
            ("supportedmethods", json!([]), Answer(json!(names))),
        ] {
            assert_eq!(request(state, method, &params), Ok(expected), "{method} {params}");
        }
        assert_eq!(state.relay_name.as_deref(), Some("new"));
        assert_eq!(request(state, "changerelayname", &json!([""])), Ok(ChangeDocument));
        assert_eq!(state.relay_name, None);
    }

    #[test]
    fn invalid_request_error_describes_expected_input() {
        let state = &mut Moderation::default();
        let a_key = "banpubkey: parameter 1 must be a public key ";
        let an_image = "changerelayicon: parameter 1 must be the URL of an image";
        for (method, params, words) in [
            ("banpubkey", json!([]), a_key),
            ("banpubkey", json!([key()[1..]]), a_key),
            ("banpubkey", json!([7]), a_key),
            ("allowkind", json!([65_536]), "allowkind: parameter 1 must be a kind, 0 to 65535"),
            ("allowkind", json!([1.5]), "allowkind: parameter 1 must be a kind, 0 to 65535"),
            ("blockip", json!(["everyone"]), "blockip: parameter 1 must be an IP address"),
            ("changerelayicon", json!(["javascript:alert(1)"]), an_image),
            ("changerelayicon", json!([" JavaScript:alert(1)//https://"]), an_image),
            ("changerelayicon", json!(["data:text/html,<script>"]), an_image),
            ("changerelayicon", json!(["data:image/svg+xml,<svg onload=a()>"]), an_image),
            ("stats", json!([]), "unknown method \"stats\"; supportedmethods lists"),
        ] {
            let error = request(state, method, &params).expect_err(method);
            assert!(error.starts_with(words), "{error}");
        }
        for body in [
            "",
            "[]",
            r#"["listbannedpubkeys",[]]"#,
            "{}",
            r#"{"method":1}"#,
            r#"{"method":"banpubkey","params":{}}"#,
        ] {
            let error = manage(state, body.as_bytes()).expect_err(body);
            assert!(error.starts_with("expected {"), "{error}");
        }
        assert_eq!(*state, Moderation::default());
    }

    #[test]
    fn long_reason_is_truncated_at_char_boundary() {
        let state = &mut Moderation::default();
        request(state, "banpubkey", &json!([key(), "é".repeat(500)])).expect("a ban");
        let reason = state.banned_pubkeys.values().next().expect("one entry");
        assert_eq!(*reason, "é".repeat(REASON_BYTES_MAX / 2));
    }
}
