//! Handles extra parameters, by rejecting them or splitting them into separate requests.

use serde_json::Value;
use zeolite_settings::read;

use super::Parameter::{self, Holder, Id, Key, Kind, Range, RoleId, Text};
use super::Scope::{Local, Replicated};
use super::{Method, encode_params, find_method};
use crate::network::Network;

/// A word with at least this many hex digits is assumed to be a (possibly mistyped) key or id.
const MISTYPED_HEX_DIGITS_MIN: usize = 48;

/// A word of this many hex digits and nothing else is no date, number or English word.
const CUT_OFF_HEX_DIGITS_MIN: usize = 11;

/// Fails if [`manage`](super::manage) would ignore a parameter, or mistake a second key, id or IP
/// address for the reason. Unknown methods are not checked.
pub fn check_params(method: &str, params: &[Value]) -> Result<(), String> {
    let Some(known) = find_method(method) else { return Ok(()) };
    if let Replicated(subject @ (Key | Id | Range)) = known.scope {
        match params.get(1) {
            None | Some(Value::Null) => {}
            Some(Value::String(reason)) if !looks_like(subject, reason) => {}
            Some(_) => {
                return Err(format!(
                    "{method}: parameter 2 must be a reason in words; send one request for each \
                     key, id or address"
                ));
            }
        }
    }
    check_param_count(method, params, params_max(known))
}

/// Fails if there are more than `max` parameters. Trailing nulls and empty strings are allowed,
/// because clients use them as padding.
pub fn check_param_count(method: &str, params: &[Value], max: usize) -> Result<(), String> {
    if params.iter().skip(max).all(|value| value.is_null() || value.as_str() == Some("")) {
        return Ok(());
    }
    let advice = "put text that contains spaces in quotes";
    Err(match max {
        0 => format!("{method} takes no parameter"),
        1 => format!("{method} takes one parameter; {advice}"),
        _ => format!("{method} takes at most {max} parameters; {advice}"),
    })
}

/// Like [`encode_params`], but builds one request for each key, id, kind or IP address in `typed`.
/// The requests share the trailing reason. Fails if any argument is invalid.
pub fn encode_requests(method: &str, typed: &[String]) -> Result<Vec<Vec<Value>>, String> {
    let Some((_, further)) = typed.split_first() else { return Ok(vec![Vec::new()]) };
    let parameter = find_method(method).and_then(|method| method.scope.parameter());
    let is_subject = |text: &&String| parameter.is_some_and(|subject| looks_like(subject, text));
    let (subjects, rest) = typed.split_at(1 + further.iter().take_while(is_subject).count());
    if let (Some(Key | Id), [reason]) = (parameter, rest)
        && may_be_cut_off(reason, subjects.len())
    {
        return Err(
            "the last argument looks like a key or id that is cut off, so none was sent; if it is the \
             reason, add a word to it".to_owned()
        );
    }
    let mut requests = Vec::new();
    for (at, subject) in subjects.iter().enumerate() {
        let params = encode_params(method, &[std::slice::from_ref(subject), rest].concat());
        let params = params.map_err(|error| match subjects.len() {
            1 => error,
            all => format!("entry {} of {all} is wrong, so none was sent: {error}", at + 1),
        })?;
        check_params(method, &params)?;
        requests.push(params);
    }
    Ok(requests)
}

/// The field that holds an entry of this method in the output of the `list…` methods. `None` if the
/// method takes no list of entries.
pub fn entry_field(method: &str) -> Option<&'static str> {
    match find_method(method)?.scope {
        Replicated(Key) => Some("pubkey"),
        Replicated(Id) => Some("id"),
        Replicated(Range) => Some("ip"),
        Replicated(Kind) => Some("kind"),
        Local(_) | Replicated(Text | RoleId | Holder) => None,
    }
}

/// Whether a word after one of this method's entries may be another entry, even a mistyped or cut-off
/// one, and so is no reason.
pub fn may_be_entry(method: &str, word: &str) -> bool {
    match find_method(method).and_then(|method| method.scope.parameter()) {
        Some(subject @ (Key | Id)) => looks_like(subject, word) || may_be_cut_off(word, 2),
        Some(Range) => looks_like(Range, word) || word.starts_with(|c: char| c.is_ascii_digit()),
        _ => true,
    }
}

fn params_max(method: &Method) -> usize {
    match method.scope {
        Local(None) => 0,
        Local(Some(_)) | Replicated(Kind | Text) => 1,
        // NIP-86 also allows a reason when lifting a ban. The relay logs it with the request.
        Replicated(Key | Id | Range | Holder) => 2,
        Replicated(RoleId) if method.name == "deleterole" => 1,
        Replicated(RoleId) => 5,
    }
}

/// Whether a word that follows this many keys or ids may be the start of another one.
fn may_be_cut_off(word: &str, subjects: usize) -> bool {
    let is_hex = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_mixed = word.contains(char::is_numeric) && word.contains(char::is_alphabetic);
    let is_short_start = (is_hex && is_mixed) || (!word.is_empty() && "npub".starts_with(word));
    (is_hex && word.len() >= CUT_OFF_HEX_DIGITS_MIN) || (subjects > 1 && is_short_start)
}

/// Whether `text` looks like a (possibly mistyped) value of this type, rather than a reason.
fn looks_like(parameter: Parameter, text: &str) -> bool {
    let text = text.trim();
    let is_code = |prefixes: &[&str]| {
        let has_prefix = prefixes.iter().any(|prefix| text.starts_with(prefix));
        let hex_digits = text.bytes().filter(u8::is_ascii_hexdigit).count();
        let is_hex = hex_digits >= MISTYPED_HEX_DIGITS_MIN && hex_digits * 10 >= text.len() * 9;
        (has_prefix || is_hex) && !text.contains(' ')
    };
    match parameter {
        Key => read::pubkey(text).is_ok() || is_code(&["npub1", "nprofile1"]),
        Id => {
            read::event_id(text).is_ok()
                || read::event_address(text).is_some_and(|address| address.is_ok())
                || is_code(&["note1", "nevent1", "naddr1"])
        }
        Range => {
            let is_numeric = text.chars().all(|c| c.is_ascii_hexdigit() || ".:/*".contains(c));
            Network::read(text).is_ok() || (is_numeric && text.matches(['.', ':']).count() >= 3)
        }
        // Kind methods take no reason, so any further argument must be another kind.
        Kind => !text.is_empty(),
        Text | RoleId | Holder => false,
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use serde_json::json;
    use zeolite_proto::PubKey;
    use zeolite_testkit::for_seeds;

    use super::*;
    use crate::management::methods;

    #[test]
    fn parameter_limit_of_each_method_matches_its_help_text() {
        for method in methods() {
            let count = method.params.split_whitespace().count();
            let check = |count| check_params(method.name, &vec![json!("word"); count]);
            assert!(check(count).is_ok() && check(count + 1).is_err(), "{}", method.name);
        }
        assert_eq!(check_params("allowkind", &[json!(1), json!(""), Value::Null]), Ok(()));
    }

    #[test]
    fn each_key_gets_a_request_unless_one_is_mistyped() {
        for_seeds(100, |rng| {
            let keys: Vec<_> = (0..rng.random_range(1..6)).map(|_| PubKey(rng.random())).collect();
            let spell = |key: &PubKey| if rng.random() { key.to_npub() } else { key.to_string() };
            let mut typed: Vec<_> = keys.iter().map(spell).collect();
            let mut expected: Vec<_> = keys.iter().map(|key| vec![json!(key)]).collect();
            if rng.random() {
                let reason = format!("same as {}", keys[0]);
                expected.iter_mut().for_each(|params| params.push(json!(reason)));
                typed.push(reason);
            }
            assert_eq!(encode_requests("banpubkey", &typed), Ok(expected));
            typed[rng.random_range(0..keys.len())].remove(rng.random_range(5..50));
            assert!(encode_requests("banpubkey", &typed).is_err(), "{typed:?}");
        });
    }

    #[test]
    fn cut_off_last_key_is_not_a_reason() {
        let key = PubKey([0x2f; 32]);
        let with_last = |last: &str| {
            encode_requests("banpubkey", &[key.to_string(), key.to_string(), last.to_owned()])
        };
        for whole in [key.to_string(), key.to_npub()] {
            (2..whole.len()).for_each(|end| assert!(with_last(&whole[..end]).is_err(), "{end}"));
        }
        for reason in ["bad", "1984", "20270104", "note", ""] {
            assert_eq!(with_last(reason).map(|all| all.len()), Ok(2), "{reason}");
        }
    }

    #[test]
    fn extra_arguments_become_separate_requests_or_are_rejected() {
        for (method, line, requests) in [
            ("blockip", "192.0.2.1 2001:db8::/64 bad", Some(2)),
            ("blockip", "192.0.2.1 192.0.2.300", None),
            ("blockip", "192.0.2.1 flood 192.0.2.2", None),
            ("disallowkind", "4 7 1063", Some(3)),
            ("disallowkind", "4 spam", None),
            ("changerelayname", "My relay", None),
            ("methodofanotherrelay", "a b c", Some(1)),
        ] {
            let typed: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let encoded = encode_requests(method, &typed);
            assert_eq!(encoded.ok().map(|all| all.len()), requests, "{method} {line}");
        }
    }
}
