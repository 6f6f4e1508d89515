//! Parses the list of `admin METHOD -`.
//!
//! Entries are separated by white space or commas, and `#` starts a comment. An entry is a word, a
//! JSON string, or an object as the `list…` methods print it. Brackets may enclose entries, so a JSON
//! array is a list too.

use std::collections::HashSet;

use serde_json::{Value, json};
use zeolite_policy::{Moderation, check_params, encode_params, manage, methods};

/// One key, event id, kind or IP range of a list.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    /// Where to find it, such as "line 7".
    pub(super) place: String,
    /// The parameters of a request for this entry alone.
    pub(super) params: Vec<Value>,
}

/// The field that holds an entry of this method in the output of the `list…` methods. `None` if the
/// method takes no list.
pub(super) fn field_of(method: &str) -> Option<&'static str> {
    match methods().find(|known| known.name == method)?.params {
        "KEY [REASON]" => Some("pubkey"),
        "ID [REASON]" => Some("id"),
        "RANGE [REASON]" => Some("ip"),
        "KIND" => Some("kind"),
        _ => None,
    }
}

/// Validates all of `text`, and leaves out repeated entries. `rest` holds the method's further
/// parameters, which an entry's own reason overrides.
pub(super) fn parse(method: &str, text: &str, rest: &[String]) -> Result<Vec<Entry>, String> {
    let mut seen = HashSet::new();
    let mut entries = Vec::new();
    for (line, value) in split(text)? {
        let params =
            encode(method, &value, rest).map_err(|why| format!("line {line} is wrong: {why}"))?;
        if seen.insert(params[0].to_string()) {
            entries.push(Entry { place: format!("line {line}"), params });
        }
    }
    if entries.is_empty() {
        return Err("the list has no entries".to_owned());
    }
    Ok(entries)
}

/// Returns the entries with their line numbers.
fn split(text: &str) -> Result<Vec<(usize, Value)>, String> {
    let is_separator = |c: char| c.is_whitespace() || ",#[]".contains(c);
    let (mut rest, mut line) = (text, 1);
    let (mut open_brackets, mut values) = (Vec::new(), Vec::new());
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match first {
            '#' => length = rest.find('\n').unwrap_or(rest.len()),
            '[' => open_brackets.push(line),
            ']' => _ = open_brackets.pop().ok_or(format!("line {line} has a ] without a ["))?,
            '{' | '"' => {
                let mut stream = serde_json::Deserializer::from_str(rest).into_iter();
                let value = stream.next().and_then(Result::ok);
                values.push((line, value.ok_or(format!("line {line} has invalid JSON"))?));
                length = stream.byte_offset();
            }
            _ if is_separator(first) => {}
            _ => {
                length = rest.find(is_separator).unwrap_or(rest.len());
                values.push((line, rest[..length].into()));
            }
        }
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    match open_brackets.first() {
        Some(line) => {
            Err(format!("the [ in line {line} is never closed, so the list is cut short"))
        }
        None => Ok(values),
    }
}

fn encode(method: &str, value: &Value, rest: &[String]) -> Result<Vec<Value>, String> {
    let field = field_of(method).unwrap_or_default();
    if value.get("tags").is_some() {
        return Err("it is an event, which may stand for its author or for its tags".to_owned());
    }
    let subject = match if value.is_object() { &value[field] } else { value } {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        _ => return Err(format!("it has no \"{field}\"")),
    };
    let typed = match value["reason"].as_str() {
        Some(reason) if !reason.is_empty() && field != "kind" => vec![subject, reason.to_owned()],
        _ => [&[subject], rest].concat(),
    };
    let params = encode_params(method, &typed)?;
    check_params(method, &params)?;
    let request = json!({ "method": method, "params": params }).to_string();
    manage(&mut Moderation::default(), request.as_bytes())?;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_proto::PubKey;
    use zeolite_testkit::{TestRng, for_seeds};

    use super::*;

    /// A line for `key` in a random style, and the reason that it gives.
    fn random_line(key: PubKey, rng: &mut TestRng) -> (String, &'static str) {
        let text = if rng.random() { key.to_npub() } else { key.to_string() };
        match rng.random_range(0..5) {
            0 => (format!("  {text}\t# a [comment], \"{{"), "spam"),
            1 => (format!("\"{text}\","), "spam"),
            2 => (json!({ "pubkey": text, "reason": "bot #1, [é]" }).to_string(), "bot #1, [é]"),
            3 => (json!([{ "pubkey": text }]).to_string(), "spam"),
            _ => (text, "spam"),
        }
    }

    #[test]
    fn every_key_is_read_unless_a_line_is_cut_short() {
        for_seeds(200, |rng| {
            let (mut lines, mut expected) = (Vec::new(), Vec::new());
            for _ in 0..rng.random_range(1..8) {
                lines.extend(
                    ["", "# spammers"].map(String::from).into_iter().filter(|_| rng.random()),
                );
                let key = PubKey(rng.random());
                let (line, reason) = random_line(key, rng);
                lines.push(line);
                let place = format!("line {}", lines.len());
                expected.push(Entry { place, params: vec![json!(key), json!(reason)] });
            }
            let parsed = |lines: &[String]| parse("banpubkey", &lines.join("\n"), &["spam".into()]);
            assert_eq!(parsed(&lines), Ok(expected));
            lines.last_mut().unwrap().truncate(rng.random_range(3..60));
            let error = parsed(&lines).unwrap_err();
            assert!(error.contains(&format!("line {} ", lines.len())), "{error}");
        });
    }

    #[test]
    fn arbitrary_text_never_panics() {
        let pieces = ["[", "]", "{", "}", "\"", "#", "\n", ",", " ", "7", "é", "\\", ":", "\u{a0}"];
        for_seeds(2_000, |rng| {
            let text: String = (0..8).map(|_| pieces[rng.random_range(0..pieces.len())]).collect();
            let entries = parse("disallowkind", &text, &[]).unwrap_or_default();
            assert!(entries.iter().all(|entry| entry.params[0].is_u64()), "{text}");
        });
    }

    #[test]
    fn each_kind_of_list_is_read_or_rejected() {
        let id = "ab".repeat(32);
        for (method, text, expected) in [
            ("blockip", "192.0.2.1 2001:db8::/64\n{\"ip\":\"10.0.0.0/8\"}".to_owned(), Ok(3)),
            ("disallowkind", "[\n4,\n7, 4\n]".to_owned(), Ok(2)),
            ("banevent", format!("{{\n  \"id\": \"{id}\"\n}}"), Ok(1)),
            ("banpubkey", format!("{{\"id\":\"{id}\"}}"), Err("has no \"pubkey\"")),
            ("banpubkey", format!("{{\"pubkey\":\"{id}\",\"tags\":[]}}"), Err("is an event")),
            ("banpubkey", format!("\n{id} spam"), Err("line 2 is wrong")),
            ("banpubkey", format!("[\n\"{id}\","), Err("never closed")),
            ("banpubkey", "# nothing".to_owned(), Err("no entries")),
        ] {
            match (parse(method, &text, &[]), expected) {
                (Err(error), Err(words)) => assert!(error.contains(words), "{text}: {error}"),
                (parsed, expected) => {
                    assert_eq!(parsed.ok().map(|it| it.len()), expected.ok(), "{text}")
                }
            }
        }
    }
}
