//! Management of a running relay (NIP-86): its methods, and what each does to [`Moderation`].

mod extra_params;
mod roles;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use zeolite_proto::{Address, EventId, PubKey};
use zeolite_settings::read::{self, ValueError};
use zeolite_settings::secrets::{SECRET_KEY, has_secret, hide_possible_secrets, hide_secrets};

pub use self::extra_params::{
    check_param_count, check_params, encode_requests, entry_field, may_be_entry,
};
use self::roles::{FIRST_NUMERIC_PARAM, ROLE_METHODS, parse_integer};
use crate::limits::REASON_BYTES_MAX;
use crate::moderation::{Decision, Moderation, Reasons, is_image_url};
use crate::network::Network;
use crate::roles::{holder_subject, role_subject, role_to_json};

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

/// A request with a known method. Extra parameters are ignored here; [`check_params`] rejects them.
pub(crate) struct MethodCall {
    method: &'static Method,
    values: Vec<Value>,
}

impl MethodCall {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Request {
            method: String,
            #[serde(default)]
            params: Vec<Value>,
        }
        // Parse as a map first, because serde would also accept an array as a struct.
        let members: Result<Map<_, _>, _> = serde_json::from_slice(body);
        let request = members.and_then(|members| serde_json::from_value(members.into()));
        let Request { method, params } =
            request.map_err(|_| r#"expected {"method": .., "params": [..]}"#)?;
        // Reject a secret key, which the relay would publish. In a reason, it is only redacted.
        if params.first().and_then(Value::as_str).is_some_and(has_secret) {
            return Err(format!("parameter 1 is refused: {SECRET_KEY}"));
        }
        let Some(method) = find_method(&method) else {
            let name = truncate_reason(&hide_possible_secrets(&method));
            return Err(format!("unknown method {name:?}; supportedmethods lists the valid ones"));
        };
        Ok(Self { method, values: params })
    }

    /// Reconstructs the request behind a decision. Returns `None` if the method is unknown or not
    /// replicated, and for role methods, since roles are recomputed from all decisions.
    pub(crate) fn from_decision(decision: &Decision) -> Option<Self> {
        let method = find_method(&decision.method)?;
        let values = match method.scope {
            Local(_) | Replicated(RoleId | Holder) => return None,
            Replicated(Text) => vec![json!(decision.text)],
            Replicated(Key | Id | Kind | Range) => {
                vec![json!(decision.subject), json!(decision.text)]
            }
        };
        Some(Self { method, values })
    }

    /// Gives a request without a reason the reason that its entry already has.
    pub(crate) fn keeping_reason(mut self, state: &Moderation) -> Self {
        if let Some(reason) = self.known_reason(state).filter(|_| self.reason().is_empty()) {
            self.values.splice(1.., [json!(reason)]);
        }
        self
    }

    /// The reason of the entry that this request adds, if its list already has it.
    fn known_reason<'a>(&self, state: &'a Moderation) -> Option<&'a String> {
        let (key, id) = (|| self.pubkey().ok(), || self.event().ok());
        match self.method.name {
            "banpubkey" => key().and_then(|key| state.banned_pubkeys.get(&key)),
            "allowpubkey" => key().and_then(|key| state.allowed_pubkeys.get(&key)),
            "banevent" => match self.address().ok()? {
                Some(address) => state.banned_event_addresses.get(&address),
                None => state.banned_events.get(&id()?),
            },
            "allowevent" => id().and_then(|id| state.allowed_events.get(&id)),
            "blockip" => self.network().ok().and_then(|range| state.blocked_networks.get(&range)),
            _ => None,
        }
    }

    pub(crate) fn run(&self, state: &mut Moderation) -> Result<FollowUp, String> {
        (self.method.run)(state, self)
    }

    /// Builds a decision with timestamp 0. `None` if the call is not replicated or is invalid.
    pub(crate) fn to_decision(&self) -> Option<Decision> {
        let (subject, text) = match self.method.scope {
            Local(_) => return None,
            Replicated(Key) => (self.pubkey().ok()?.to_string(), self.reason()),
            Replicated(Id) => match self.address().ok()? {
                Some(address) => (address.to_string(), self.reason()),
                None => (self.event().ok()?.to_string(), self.reason()),
            },
            Replicated(Range) => (self.network().ok()?.to_string(), self.reason()),
            Replicated(Kind) => (self.kind().ok()?.to_string(), String::new()),
            Replicated(Text) => (String::new(), self.text().ok()?),
            Replicated(RoleId) => {
                // `deleterole` ignores extra parameters, even invalid ones.
                let role = self.role().unwrap_or_default();
                (role_subject(&self.role_id(0).ok()?), role_to_json(&role))
            }
            Replicated(Holder) => {
                (holder_subject(&self.pubkey().ok()?, &self.role_id(1).ok()?), String::new())
            }
        };
        Some(Decision { subject, at_ms: 0, method: self.method.name.into(), text })
    }

    fn first<T>(&self, expected: &str, read: impl Fn(&Value) -> Option<T>) -> Result<T, String> {
        let value = self.values.first().and_then(read);
        value.ok_or_else(|| format!("{}: parameter 1 must be {expected}", self.method.name))
    }

    /// Parses the first parameter, which must be a string, with `read`.
    fn read<T>(
        &self,
        expected: &str,
        read: fn(&str) -> Result<T, ValueError>,
    ) -> Result<T, String> {
        let text = self.first(expected, |value| Some(value.as_str()?.to_owned()))?;
        read(&text).map_err(|cause| {
            format!("{}: parameter 1 must be {expected}: {cause}", self.method.name)
        })
    }

    fn pubkey(&self) -> Result<PubKey, String> {
        self.read("a public key in hex or as npub1...", read::pubkey)
    }

    fn event(&self) -> Result<EventId, String> {
        self.read("an event id in hex or as note1... or nevent1...", read::event_id)
    }

    /// The first parameter, if it is an event address and the method takes one.
    fn address(&self) -> Result<Option<Address>, String> {
        let name = self.method.name;
        let text = self.values.first().and_then(Value::as_str);
        let text = text.filter(|_| matches!(name, "banevent" | "unbanevent"));
        let address = text.and_then(read::event_address).transpose();
        address.map_err(|cause| {
            format!("{name}: parameter 1 must be an event id or naddr1...: {cause}")
        })
    }

    fn kind(&self) -> Result<u16, String> {
        self.first("a kind, 0 to 65535", |value| match value {
            Value::String(text) => read::kind(text).ok().map(|kind| kind.0),
            value => value.as_u64()?.try_into().ok(),
        })
    }

    fn network(&self) -> Result<Network, String> {
        self.read("an IP address, or a range such as 192.0.2.0/24", Network::read)
    }

    fn text(&self) -> Result<String, String> {
        self.first("a string", |value| Some(value.as_str()?.to_owned()))
    }

    fn image_url(&self) -> Result<String, String> {
        self.first("the URL of an image, such as https://relay.example/icon.png", |value| {
            value.as_str().filter(|url| url.is_empty() || is_image_url(url)).map(str::to_owned)
        })
    }

    /// The optional second parameter.
    fn reason(&self) -> String {
        let reason = self.values.get(1).and_then(Value::as_str).unwrap_or_default();
        truncate_reason(&hide_secrets(reason))
    }
}

/// An empty string clears the override, so that the configured value applies again.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

fn truncate_reason(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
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
