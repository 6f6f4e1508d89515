//! The methods of NIP-86 for roles, and their parameters.

use serde_json::Value;
use zeolite_settings::secrets::{SECRET_KEY, has_secret};

use super::FollowUp::Done;
use super::Parameter::{Holder, RoleId};
use super::Scope::Replicated;
use super::{Method, MethodCall, method};
use crate::limits::{ROLE_DESCRIPTION_BYTES_MAX, ROLE_ID_BYTES_MAX, ROLE_LABEL_BYTES_MAX};
use crate::roles::Role;

const ROLE_PARAMS_USAGE: &str = "ID [LABEL] [DESCRIPTION] [HUE] [ORDER]";

/// The index of `HUE`, the first numeric parameter of a role definition.
pub(super) const FIRST_NUMERIC_PARAM: usize = 3;

pub(super) static ROLE_METHODS: [Method; 5] = [
    method(
        "createrole",
        ROLE_PARAMS_USAGE,
        "creates a role, a label that grants no rights",
        Replicated(RoleId),
        |state, params| {
            let id = params.role_id(0)?;
            let role = params.role()?;
            state.change_roles(|roles| roles.create(id, role))?;
            Ok(Done)
        },
    ),
    method(
        "editrole",
        ROLE_PARAMS_USAGE,
        "replaces all fields of a role",
        Replicated(RoleId),
        |state, params| {
            let id = params.role_id(0)?;
            let role = params.role()?;
            state.change_roles(|roles| roles.edit(id, role))?;
            Ok(Done)
        },
    ),
    method(
        "deleterole",
        "ID",
        "unassigns a role from everyone and deletes it",
        Replicated(RoleId),
        |state, params| {
            let id = params.role_id(0)?;
            state.change_roles(|roles| roles.delete(&id))?;
            Ok(Done)
        },
    ),
    method(
        "assignrole",
        "KEY ID",
        "assigns a role to a key",
        Replicated(Holder),
        |state, params| {
            let key = params.pubkey()?;
            let id = params.role_id(1)?;
            if state.banned_pubkeys.contains_key(&key) {
                return Err(format!("{key} is banned; lift the ban with unbanpubkey first"));
            }
            state.change_roles(|roles| roles.assign(key, id))?;
            Ok(Done)
        },
    ),
    method(
        "unassignrole",
        "KEY ID",
        "removes a role from a key",
        Replicated(Holder),
        |state, params| {
            let key = params.pubkey()?;
            let id = params.role_id(1)?;
            state.change_roles(|roles| roles.unassign(&key, &id))?;
            Ok(Done)
        },
    ),
];

impl MethodCall {
    pub(super) fn role_id(&self, at: usize) -> Result<String, String> {
        let expected = "a role's id, 1 to 64 bytes of text without line breaks";
        let id = self.optional(at, expected, |value| {
            text_up_to(ROLE_ID_BYTES_MAX, value).filter(|id| !id.contains(char::is_control))
        })?;
        id.ok_or_else(|| self.param_error(at, expected))
    }

    /// Parses the parameters after the role id. Numbers may be strings, as NIP-86 leaves that open.
    pub(super) fn role(&self) -> Result<Role, String> {
        let label = self.optional(1, "a label, a string of at most 256 bytes", |value| {
            text_up_to(ROLE_LABEL_BYTES_MAX, value)
        })?;
        let description =
            self.optional(2, "a description, a string of at most 1024 bytes", |value| {
                text_up_to(ROLE_DESCRIPTION_BYTES_MAX, value)
            })?;
        let color = self.optional(3, "a color, the hue from 0 to 360", |value| {
            u16::try_from(parse_integer(value)?).ok().filter(|hue| *hue <= 360)
        })?;
        let order = self.optional(4, "an order, a whole number", parse_integer)?;
        Ok(Role {
            label: label.unwrap_or_default(),
            description: description.unwrap_or_default(),
            color,
            order,
        })
    }

    /// `None` if the parameter is missing, null or empty.
    fn optional<T>(
        &self,
        at: usize,
        expected: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        match self.values.get(at) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) if text.is_empty() => Ok(None),
            // Reject a secret key, because roles are public.
            Some(Value::String(text)) if has_secret(text) => {
                Err(format!("parameter {} is refused: {SECRET_KEY}", at + 1))
            }
            Some(value) => read(value).map(Some).ok_or_else(|| self.param_error(at, expected)),
        }
    }

    fn param_error(&self, at: usize, expected: &str) -> String {
        format!("{}: parameter {} must be {expected}", self.method.name, at + 1)
    }
}

fn text_up_to(bytes_max: usize, value: &Value) -> Option<String> {
    value.as_str().filter(|text| text.len() <= bytes_max).map(str::to_owned)
}

pub(super) fn parse_integer(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => text.parse().ok(),
        value => value.as_i64(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_proto::PubKey;

    use super::*;
    use crate::limits::{ASSIGNMENTS_MAX, ROLES_MAX};
    use crate::management::manage;
    use crate::moderation::Moderation;

    const KEY: PubKey = PubKey([7; 32]);

    fn request(state: &mut Moderation, method: &str, params: Value) -> Result<(), String> {
        let body = json!({ "method": method, "params": params }).to_string();
        manage(state, body.as_bytes()).map(drop)
    }

    fn with_moderator() -> Moderation {
        let mut state = Moderation::default();
        request(&mut state, "createrole", json!(["mod", "Moderator", "", 37, "-1"])).unwrap();
        request(&mut state, "assignrole", json!([KEY, "mod"])).unwrap();
        state
    }

    #[test]
    fn roles_are_written_to_the_file_and_read_back() {
        let state = with_moderator();
        let file: Value = serde_json::from_str(&state.to_json()).unwrap();
        let role = json!({"label": "Moderator", "description": "", "color": 37, "order": -1});
        assert_eq!(file["roles"], json!({ "mod": role }));
        assert_eq!(file["members"], json!({ KEY.to_string(): ["mod"] }));
        assert_eq!(Moderation::from_json(&state.to_json()).unwrap(), state);
    }

    #[test]
    fn edit_replaces_the_whole_role_and_keeps_its_holders() {
        let mut state = with_moderator();
        request(&mut state, "editrole", json!(["mod", null, "keeps order"])).unwrap();
        let expected = Role { description: "keeps order".into(), ..Role::default() };
        assert_eq!(state.roles().by_id()["mod"], expected);
        assert!(state.roles().holders().contains_key(&KEY));
    }

    #[test]
    fn role_deletion_ban_or_unassign_permanently_removes_assignment() {
        for (method, params) in [
            ("deleterole", json!(["mod"])),
            ("banpubkey", json!([KEY])),
            ("unassignrole", json!([KEY, "mod"])),
        ] {
            let mut state = with_moderator();
            request(&mut state, method, params).unwrap();
            request(&mut state, "unbanpubkey", json!([KEY])).unwrap();
            _ = request(&mut state, "createrole", json!(["mod"]));
            assert!(state.roles().holders().is_empty(), "{method}");
        }
    }

    #[test]
    fn invalid_role_request_reports_cause_and_changes_nothing() {
        let mut state = with_moderator();
        let banned = PubKey([8; 32]);
        request(&mut state, "banpubkey", json!([banned])).unwrap();
        let before = state.clone();
        for (method, params, words) in [
            ("createrole", json!(["mod"]), "change it with editrole"),
            ("editrole", json!(["king"]), "create it with createrole"),
            ("deleterole", json!(["king"]), "create it with createrole"),
            ("assignrole", json!([KEY, "king"]), "create it with createrole"),
            ("unassignrole", json!([KEY, "king"]), "create it with createrole"),
            ("assignrole", json!([banned, "mod"]), "is banned"),
            ("assignrole", json!([KEY]), "parameter 2 must be a role's id"),
            ("createrole", json!([""]), "parameter 1 must be a role's id"),
            ("createrole", json!(["a\nb"]), "parameter 1 must be a role's id"),
            ("createrole", json!(["x".repeat(65)]), "parameter 1 must be a role's id"),
            ("createrole", json!(["a", "é".repeat(129)]), "parameter 2 must be a label"),
            ("createrole", json!(["a", "", 7]), "parameter 3 must be a description"),
            ("createrole", json!(["a", "", "", 361]), "parameter 4 must be a color"),
            ("createrole", json!(["a", "", "", "", 1.5]), "parameter 5 must be an order"),
        ] {
            let error = request(&mut state, method, params).expect_err(method);
            assert!(error.contains(words), "{error}");
            assert_eq!(state, before);
        }
    }

    #[test]
    fn roles_and_assignments_are_bounded() {
        let roles: serde_json::Map<_, _> =
            (0..ROLES_MAX).map(|at| (at.to_string(), json!({}))).collect();
        let holders: serde_json::Map<_, _> =
            (0..ASSIGNMENTS_MAX).map(|at| (format!("{at:064x}"), json!(["0"]))).collect();
        let file = json!({ "roles": roles, "members": holders });
        let state = &mut Moderation::from_json(&file.to_string()).unwrap();
        assert!(request(state, "createrole", json!(["more"])).unwrap_err().contains("is reached"));
        assert!(
            request(state, "assignrole", json!([KEY, "0"])).unwrap_err().contains("is reached")
        );
        assert_eq!(request(state, "assignrole", json!(["0".repeat(64), "0"])), Ok(()));
    }

    #[test]
    fn unreadable_roles_are_kept_and_not_overwritten() {
        let state = &mut Moderation::from_json(r#"{"roles": ["mod"]}"#).unwrap();
        assert!(state.unused_members().eq(["roles"]));
        assert!(request(state, "createrole", json!(["a"])).unwrap_err().contains("repair"));
        assert_eq!(request(state, "banpubkey", json!([KEY])), Ok(()));
        assert_eq!(
            serde_json::from_str::<Value>(&state.to_json()).unwrap()["roles"],
            json!(["mod"])
        );
    }
}
