//! Parses the list of `admin METHOD -`.
//!
//! Entries are separated by white space, commas or semicolons. `#` starts a comment, and so does `;` at
//! the start of a line. An entry is a word, a JSON string, or an object as the `list…` methods print it.
//! Brackets may enclose entries, so a JSON array is a list too. Outside brackets, other text after an
//! entry on its line is its reason. The first line may be a CSV header.

mod table;

use std::collections::HashSet;

use serde_json::{Value, json};
use zeolite_policy::{Moderation, check_params, encode_params, entry_field, manage, may_be_entry};

use self::table::{Rows, is_count_or_date, is_header};

/// Bounds the memory of a list of short entries, such as IP addresses.
const ENTRIES_MAX: usize = 1_000_000;

/// Bounds the memory of one parsed JSON value, which can be 30 times its size.
const JSON_BYTES_MAX: usize = 1 << 20;

/// Far above what the relay stores of a reason. Each of its words is tested for being an entry.
const REASON_BYTES_MAX: usize = 4 << 10;

/// One key, event id, kind or IP range of a list.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    /// Where to find it, such as "line 7".
    pub(super) place: String,
    /// The parameters of a request for this entry alone.
    pub(super) params: Vec<Value>,
}

/// Validates all of `text`, and leaves out repeated entries. `rest` holds the method's further
/// parameters, which an entry's own reason overrides.
pub(super) fn parse(method: &str, text: &str, rest: &[String]) -> Result<Vec<Entry>, String> {
    let mut seen = HashSet::new();
    let mut entries = Vec::new();
    split(method, text, |line, value, reason| {
        let reason = reason.map(|reason| [reason.to_owned()]);
        let rest = reason.as_ref().map_or(rest, |reason| reason.as_slice());
        let params =
            encode(method, value, rest).map_err(|why| format!("line {line} is wrong: {why}"))?;
        if seen.insert(params[0].to_string()) {
            entries.push(Entry { place: format!("line {line}"), params });
        }
        if entries.len() > ENTRIES_MAX {
            return Err(format!("the list has more than {ENTRIES_MAX} entries; split it"));
        }
        Ok(())
    })?;
    if entries.is_empty() {
        return Err("the list has no entries".to_owned());
    }
    Ok(entries)
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || ",;#[]".contains(c)
}

/// Whether `c` separates the fields of a line.
fn is_gap(c: char) -> bool {
    c != '\n' && (c.is_whitespace() || ",;".contains(c))
}

/// Passes each entry to `visit`, with its line number and the reason that follows it.
fn split(
    method: &str,
    text: &str,
    mut visit: impl FnMut(usize, &Value, Option<&str>) -> Result<(), String>,
) -> Result<(), String> {
    let (mut rest, mut line) = (text, 1);
    let (mut depth, mut outer_bracket_line) = (0_usize, 0);
    let mut rows = Rows::new(method);
    let (mut is_line_start, mut is_list_start) = (true, true);
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        let mut entry = None;
        let line_length = || rest.find('\n').unwrap_or(rest.len());
        let is_comment = first == '#' || (first == ';' && is_line_start);
        match first {
            _ if is_comment => length = line_length(),
            _ if is_list_start && !first.is_whitespace() && is_header(method, rest) => {
                rows.add_header(line);
                length = line_length();
            }
            '[' => {
                if depth == 0 {
                    outer_bracket_line = line;
                }
                depth += 1;
            }
            ']' => {
                depth = depth.checked_sub(1).ok_or(format!("line {line} has a ] without a ["))?
            }
            '{' | '"' => {
                let json = &rest[..rest.floor_char_boundary(JSON_BYTES_MAX)];
                let mut stream = serde_json::Deserializer::from_str(json).into_iter::<Value>();
                let value = stream.next().and_then(Result::ok);
                entry = Some(value.ok_or_else(|| format!("line {line} has invalid JSON"))?);
                length = stream.byte_offset();
            }
            _ if is_separator(first) => {}
            _ => {
                length = rest.find(is_separator).unwrap_or(rest.len());
                entry = Some(rest[..length].into());
            }
        }
        if let Some(entry) = entry {
            let is_in_row = depth == 0 && entry.is_string();
            let after = if is_in_row { &rest[length..] } else { "" };
            let reason =
                reason_in(method, after).map_err(|why| format!("line {line} is wrong: {why}"))?;
            length += reason.map_or(0, str::len);
            visit(line, &entry, reason.and_then(|text| trim_reason(method, text)))?;
            if is_in_row {
                rows.add_entry(line, after, reason.is_some())?;
            }
        }
        is_line_start = first == '\n' || (is_line_start && first.is_whitespace());
        is_list_start &= is_comment || first.is_whitespace();
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    if depth > 0 {
        return Err(format!(
            "the [ in line {outer_bracket_line} is never closed, so the list is cut short"
        ));
    }
    Ok(())
}

/// Returns the start of `after` up to the end of its line or a comment, if that is an entry's reason.
fn reason_in<'a>(method: &str, after: &'a str) -> Result<Option<&'a str>, &'static str> {
    let is_entry = |word: &str| {
        let word = word.trim_matches('"');
        may_be_entry(method, word) && !is_count_or_date(method, word)
    };
    let start = after.trim_start_matches(is_gap);
    let first_word = start.split(is_separator).next().unwrap_or_default();
    if first_word.is_empty() || first_word.starts_with('{') || is_entry(first_word) {
        return Ok(None);
    }
    let text = after.split(['\n', '#']).next().unwrap_or_default();
    if text.len() > REASON_BYTES_MAX {
        return Err("its reason is longer than 4 KiB; put each entry on a line of its own");
    }
    let is_whole_entry = |word: &str| encode(method, &word.trim_matches('"').into(), &[]).is_ok();
    if text.split(is_separator).any(|word| is_entry(word) && is_whole_entry(word)) {
        return Err("its reason contains another entry; put each entry on a line of its own");
    }
    Ok(Some(text))
}

/// `None` if the text is only counts and dates, which are no reason.
fn trim_reason<'a>(method: &str, text: &'a str) -> Option<&'a str> {
    let is_padding = |c: char| is_gap(c) || c == '"';
    let is_telling = |word: &str| !word.is_empty() && !is_count_or_date(method, word);
    text.split(is_padding).any(is_telling).then(|| text.trim_matches(is_padding))
}

fn encode(method: &str, value: &Value, rest: &[String]) -> Result<Vec<Value>, String> {
    let field = entry_field(method).unwrap_or_default();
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
    fn text_after_an_entry_is_its_reason() {
        let key = PubKey([7; 32]);
        for (method, text, expected) in [
            ("banpubkey", format!("{key} spam"), vec!["spam"]),
            ("banpubkey", format!("{key}\tsells pills, [2026] # old"), vec!["sells pills, [2026]"]),
            ("banpubkey", format!("\"{key}\",\"a bot\"\n"), vec!["a bot"]),
            (
                "blockip",
                "192.0.2.1 flood\n192.0.2.2 192.0.2.3".to_owned(),
                vec!["flood", "all", "all"],
            ),
        ] {
            let entries = parse(method, &text, &["all".into()]).unwrap();
            let reasons: Vec<_> = entries.iter().map(|entry| &entry.params[1]).collect();
            assert_eq!(json!(reasons), json!(expected), "{text}");
        }
    }

    #[test]
    fn table_gives_its_first_column_unless_a_row_has_a_second_key() {
        for_seeds(300, |rng| {
            let gap = [",", ";", "\t", ", ", " ; ", " "][rng.random_range(0..6)];
            let quote = if rng.random() { "\"" } else { "" };
            let row = |cells: &[&str]| {
                Vec::from_iter(cells.iter().map(|cell| format!("{quote}{cell}{quote}"))).join(gap)
            };
            let keys = [(); 3].map(|()| PubKey(rng.random()));
            let mut lines = keys.map(|key| row(&[&key.to_npub(), "spam"])).to_vec();
            if rng.random() {
                let name = ["pubkey", "Public Key", "npub", "spammer_hex"][rng.random_range(0..4)];
                lines.insert(0, row(&[name, "reason"]));
            }
            let end = if rng.random() { "\r\n" } else { "\n" };
            let entries = parse("banpubkey", &lines.join(end), &[]).unwrap();
            let params = Vec::from_iter(entries.into_iter().map(|entry| entry.params));
            assert_eq!(json!(params), json!(keys.map(|key| json!([key, "spam"]))));

            let at = rng.random_range(lines.len() - 3..lines.len());
            let cells = [&*keys[0].to_string(), &PubKey(rng.random()).to_npub(), "spam"];
            lines[at] = row(&cells[..rng.random_range(2..=3)]);
            let error = parse("banpubkey", &lines.join(end), &[]).unwrap_err();
            assert!(error.starts_with(&format!("line {} is ambiguous", at + 1)), "{error}");
        });
    }

    #[test]
    fn count_or_date_after_an_ip_address_is_no_entry_and_no_reason() {
        for (rest, reason) in [
            ("\t8", "all"),
            (",\"12\"", "all"),
            (";2027-01-09", "all"),
            (" 2027-01-09T10:00:00Z", "all"),
            (",09.01.2027 10:00:00,3", "all"),
            (" 1/9/2027", "all"),
            (" 8 floods", "8 floods"),
            (" ; SBL1", "SBL1"),
        ] {
            let text = format!("; a list\nip,count\n192.0.2.1{rest}\n2001:db8::/64{rest}\n");
            let entries = parse("blockip", &text, &["all".into()]).expect(rest);
            let reasons = Vec::from_iter(entries.iter().map(|entry| &entry.params[1]));
            assert_eq!(json!(reasons), json!([reason, reason]), "{rest}");
        }
    }

    #[test]
    fn arbitrary_text_never_panics() {
        let pieces = [
            ";", "id", "[", "]", "{", "}", "\"", "#", "\n", ",", " ", "7", "é", "\\", ":", "\u{a0}",
        ];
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
            ("banpubkey", format!("\n{id} {}", &id[..20]), Err("line 2 is wrong")),
            ("banpubkey", format!("{id} spam {}", "cd".repeat(32)), Err("another entry")),
            ("banpubkey", format!("[\"{id}\", \"spam\"]"), Err("line 1 is wrong")),
            ("disallowkind", "4 spam".to_owned(), Err("line 1 is wrong")),
            ("banpubkey", format!("[\n\"{id}\","), Err("never closed")),
            ("banpubkey", format!("{id},{}", "cd".repeat(32)), Ok(2)),
            ("banpubkey", format!("{id},{},spam", "cd".repeat(32)), Err("ambiguous")),
            ("banpubkey", format!("key,by\n{id},{}", "cd".repeat(32)), Err("line 2 is ambiguous")),
            ("banpubkey", format!(";{id}\n{}", "cd".repeat(32)), Ok(1)),
            ("banpubkey", format!("user@example.com,spam\n{id}"), Err("line 1 is wrong")),
            ("banpubkey", format!("key {id}\n{id}"), Err("line 1 is wrong")),
            ("banpubkey", format!("{id}\npubkey,reason\n{id}"), Err("line 2 is wrong")),
            ("blockip", "192.0.2.1,192.0.2.2\n192.0.2.3,192.0.2.2".to_owned(), Err("ambiguous")),
            ("blockip", "192.0.2.1 192.0.2".to_owned(), Err("line 1 is wrong")),
            ("disallowkind", "kind\n4;5\n6,7".to_owned(), Ok(4)),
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
