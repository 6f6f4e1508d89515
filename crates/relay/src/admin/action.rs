//! The parsed form of the NIP-86 requests that change moderation state.

use serde_json::Value;
use zeolite_policy::Network;
use zeolite_proto::{Address, EventId, Kind, PubKey};
use zeolite_settings::read;

#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    BanKey(PubKey),
    UnbanKey(PubKey),
    AllowKey(PubKey),
    UnallowKey(PubKey),
    BanEvent(EventId),
    UnbanEvent(EventId),
    BanAddress(AddressParam<'a>),
    UnbanAddress(AddressParam<'a>),
    AllowEvent(EventId),
    UnallowEvent(EventId),
    AllowKind(Kind),
    DisallowKind(Kind),
    UnallowKind(Kind),
    UndisallowKind(Kind),
    Block(Network),
    Unblock(Network),
    ChangeName,
    ChangeDescription,
    ChangeIcon,
    CreateRole,
    EditRole(&'a str),
    DeleteRole(&'a str),
    AssignRole(PubKey, &'a str),
    UnassignRole(PubKey, &'a str),
}

/// A parameter that holds a valid event address. It stays text, so that an action can be copied.
#[derive(Clone, Copy)]
pub(super) struct AddressParam<'a>(&'a str);

impl AddressParam<'_> {
    pub(super) fn get(self) -> Address {
        read::event_address(self.0).and_then(Result::ok).expect("it has been parsed before")
    }
}

impl<'a> Action<'a> {
    /// Returns `None` for a read-only method, or if [`zeolite_policy::manage`] rejects `params`.
    pub(super) fn of(method: &str, params: &'a [Value]) -> Option<Self> {
        let text = |at: usize| params.get(at)?.as_str();
        let key = || read::pubkey(text(0)?).ok();
        let event = || read::event_id(text(0)?).ok();
        let is_address = || text(0).and_then(read::event_address).is_some_and(|it| it.is_ok());
        let range = || Network::read(text(0)?).ok();
        let kind = || match params.first()? {
            Value::String(text) => read::kind(text).ok(),
            number => number.as_u64()?.try_into().ok().map(Kind),
        };
        Some(match method {
            "banpubkey" => Self::BanKey(key()?),
            "unbanpubkey" => Self::UnbanKey(key()?),
            "allowpubkey" => Self::AllowKey(key()?),
            "unallowpubkey" => Self::UnallowKey(key()?),
            "banevent" if is_address() => Self::BanAddress(AddressParam(text(0)?)),
            "unbanevent" if is_address() => Self::UnbanAddress(AddressParam(text(0)?)),
            "banevent" => Self::BanEvent(event()?),
            "unbanevent" => Self::UnbanEvent(event()?),
            "allowevent" => Self::AllowEvent(event()?),
            "unallowevent" => Self::UnallowEvent(event()?),
            "allowkind" => Self::AllowKind(kind()?),
            "disallowkind" => Self::DisallowKind(kind()?),
            "unallowkind" => Self::UnallowKind(kind()?),
            "undisallowkind" => Self::UndisallowKind(kind()?),
            "blockip" => Self::Block(range()?),
            "unblockip" => Self::Unblock(range()?),
            "changerelayname" => Self::ChangeName,
            "changerelaydescription" => Self::ChangeDescription,
            "changerelayicon" => Self::ChangeIcon,
            "createrole" => Self::CreateRole,
            "editrole" => Self::EditRole(text(0)?),
            "deleterole" => Self::DeleteRole(text(0)?),
            "assignrole" => Self::AssignRole(key()?, text(1)?),
            "unassignrole" => Self::UnassignRole(key()?, text(1)?),
            _ => return None,
        })
    }

    /// Whether the action changes a list of keys, events, kinds or IP ranges.
    pub(super) fn changes_list(self) -> bool {
        matches!(
            self,
            Self::BanKey(_)
                | Self::UnbanKey(_)
                | Self::AllowKey(_)
                | Self::UnallowKey(_)
                | Self::BanEvent(_)
                | Self::UnbanEvent(_)
                | Self::BanAddress(_)
                | Self::UnbanAddress(_)
                | Self::AllowEvent(_)
                | Self::UnallowEvent(_)
                | Self::AllowKind(_)
                | Self::DisallowKind(_)
                | Self::UnallowKind(_)
                | Self::UndisallowKind(_)
                | Self::Block(_)
                | Self::Unblock(_)
        )
    }

    /// The pubkey whose membership this action may change.
    pub(super) fn member(self) -> Option<PubKey> {
        match self {
            Self::BanKey(key)
            | Self::UnbanKey(key)
            | Self::AllowKey(key)
            | Self::UnallowKey(key) => Some(key),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_policy::{Moderation, manage, methods};

    use super::*;

    /// A request that has no `Action` would bypass the lockout guards and get no summary.
    #[test]
    fn every_mutating_request_parses_to_an_action() {
        let hex = "ab".repeat(32);
        let address = format!("30023:{hex}:a");
        let firsts = json!([
            hex,
            hex.to_uppercase(),
            address,
            7,
            "7",
            "[::1]:80",
            "https://a.example",
            "mod"
        ]);
        for method in methods().filter(|method| !method.name.starts_with("list")) {
            let mut accepted = 0;
            for first in firsts.as_array().unwrap() {
                let mut state = Moderation::from_json(r#"{"roles":{"mod":{}}}"#).unwrap();
                let params = [first.clone(), json!("mod")];
                let body = json!({"method": method.name, "params": params}).to_string();
                if manage(&mut state, body.as_bytes()).is_ok() {
                    accepted += 1;
                    let is_decision = state.record(body.as_bytes(), 1).is_some();
                    assert_eq!(Action::of(method.name, &params).is_some(), is_decision, "{body}");
                }
            }
            assert!(accepted > 0, "{}", method.name);
        }
    }
}
