use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use zeolite_testkit::{Factory, TestRng, for_seeds, id_of};

use super::*;

const EVENT_BYTES_MAX: usize = 4096;

/// Content fragments that would be corrupted by mishandling quotes, escapes or brackets.
const TRICKY_FRAGMENTS: &[&str] = &[
    "a", " ", "\"", "\\", "\\\\", "\n", "\r", "\t", "{", "}", "[", "]", ",", "'", "''", "é", "😀",
    "{\"id\":", "\\u0041", "\"}", "|",
];

const LOG_LINES: &[&str] = &[
    "[INFO] 1 of 5 written",
    "progress {",
    "{",
    "}]",
    "it's \"open",
    "[[[ {{{ \"",
    "{\"level\":\"info\",\"msg\":\"x\"}",
    "{\"level\":\"info\",\"msg\":\"cut",
    "{\"id\":\"cut",
    "2026-01-01 10:00:00",
    "C:\\dir\\",
    "\0\0\0",
];

const PREFIXES: &[&str] =
    &["[INFO] ", "got { ", "say \" ", "12:00 [a ", "\u{1e}", "\u{feff}", "data: ", "{\"x ", "1\t"];

#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    ids: Vec<String>,
    rejected: Vec<(u64, String)>,
    is_truncated: bool,
}

impl Outcome {
    fn record(&mut self, line: u64, found: ScanItem<'_>) {
        match found {
            ScanItem::Event(event, _) => self.ids.push(event.id().to_string()),
            ScanItem::Line(text) => {
                Scanner::new(EVENT_BYTES_MAX).scan_line(text, |found| self.record(line, found));
            }
            ScanItem::Invalid(reason) | ScanItem::Malformed(reason) | ScanItem::Other(reason) => {
                self.rejected.push((line, reason.to_string()));
            }
        }
    }
}

/// A reader that returns a few bytes at a time, to test arbitrary read boundaries.
struct ShortReader<'a>(&'a [u8], usize);

impl io::Read for ShortReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.1);
        self.0.read(&mut buffer[..length])
    }
}

fn scan(text: impl AsRef<[u8]>) -> Outcome {
    let [whole, trickled] = [usize::MAX, 7].map(|step| {
        let mut outcome = Outcome::default();
        let mut input = Lookahead::new(ShortReader(text.as_ref(), step));
        let scanned = Scanner::new(EVENT_BYTES_MAX).scan(&mut input, &mut |line, found| {
            outcome.record(line, found);
            Ok(())
        });
        outcome.is_truncated = scanned.unwrap().truncated_at.is_some();
        outcome
    });
    assert_eq!(whole, trickled);
    whole
}

/// Generates random events. The last is a repost, whose embedded event must not be extracted.
fn events(rng: &mut TestRng) -> Vec<Value> {
    let mut factory = Factory::unsigned(1);
    let mut text =
        || (0..rng.random_range(0..9)).map(|_| *TRICKY_FRAGMENTS.choose(rng).unwrap()).collect();
    let mut events = Vec::new();
    for at in 0..4 {
        let [content, tag]: [String; 2] = [text(), text()];
        events.push(factory.draft(0).at(at).content(&content).tag(&["t", &tag]).build());
    }
    let quoted = events.pop().unwrap().to_string();
    events.push(factory.draft(0).kind(6).content(&quoted).build());
    events
}

fn ids(events: &[Value]) -> Vec<String> {
    events.iter().map(id_of).collect()
}

fn pretty(value: &Value) -> String {
    serde_json::to_string_pretty(value).unwrap()
}

fn format_each(events: &[Value], write: impl FnMut(&Value) -> String) -> String {
    events.iter().map(write).collect()
}

fn pg_copy_escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

fn csv_field(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}

fn json_layouts(events: &[Value]) -> Vec<String> {
    let all = json!(events);
    let strings: Value = events.iter().map(Value::to_string).collect();
    vec![
        format_each(events, |event| format!("{event}\n")),
        format_each(events, |event| format!("\u{feff}{event}\r\n\r\n")),
        format_each(events, |event| format!("{event}\r")),
        format_each(events, |event| format!("\u{1e}{event}\n")),
        format_each(events, Value::to_string),
        format_each(events, pretty),
        format_each(events, |event| pretty(event).replace('\n', "\r") + "\r"),
        format_each(events, |event| {
            format!("{}\n[\"EOSE\",\"s\"]\n", json!(["EVENT", "s", event]))
        }),
        format_each(events, |event| pretty(&json!(["EVENT", event]))),
        format_each(events, |event| {
            format!("{}\n", json!({"id": 1, "event": event, "on": {"a": 1}}))
        }),
        format_each(events, |event| {
            format!("{}\n", json!({"kind": 1, "content": event.to_string()}))
        }),
        format_each(events, |event| format!("{}\n", json!(pretty(event)))),
        format_each(events, |event| format!("{}\n", json!(json!(event.to_string()).to_string()))),
        all.to_string(),
        pretty(&all),
        strings.to_string(),
        pretty(&strings),
        json!(all.to_string()).to_string(),
        pretty(&json!({"data": {"events": all}, "meta": {"note": "a { b", "more": false}})),
        format!("window.data = {all};"),
        format!("const data = {};\n", pretty(&all)),
    ]
}

fn database_layouts(events: &[Value]) -> Vec<String> {
    vec![
        format_each(events, |event| format!("7\t{}\t\\N\n", pg_copy_escape(&event.to_string()))),
        format_each(events, |event| pg_copy_escape(&event.to_string()) + "\n"),
        format_each(events, |event| pg_copy_escape(&pretty(event)) + "\n"),
        pg_copy_escape(&json!(events).to_string()),
        format_each(events, |event| format!("7,{},x\r\n", csv_field(&event.to_string()))),
        format_each(events, |event| format!("{};\"a\"\n", csv_field(&pretty(event)))),
        format_each(events, |event| format!("  7 | {event}   | t\n")),
        format_each(events, |event| {
            format!("INSERT INTO e VALUES(7,'{}');\n", event.to_string().replace('\'', "''"))
        }),
    ]
}

#[test]
fn every_layout_yields_all_events_without_rejections() {
    for_seeds(60, |rng| {
        let events = events(rng);
        for text in json_layouts(&events).into_iter().chain(database_layouts(&events)) {
            assert_eq!(scan(&text), Outcome { ids: ids(&events), ..Outcome::default() }, "{text}");
        }
    });
}

#[test]
fn log_lines_are_rejected_but_prefixes_before_events_are_ignored() {
    for_seeds(400, |rng| {
        let events = events(rng);
        let mut log_lines = Vec::new();
        let mut text = String::new();
        for event in &events {
            if rng.random() {
                log_lines.push(count_line_breaks(text.as_bytes()) + 1);
                text += &format!("{}\n", LOG_LINES.choose(rng).unwrap());
            }
            if rng.random() {
                text += PREFIXES.choose(rng).unwrap();
            }
            text += &if rng.random() { pretty(event) } else { event.to_string() };
            text.push('\n');
        }
        let outcome = scan(&text);
        assert_eq!(outcome.ids, ids(&events), "{text}");
        let rejected: Vec<_> = outcome.rejected.iter().map(|(line, _)| *line).collect();
        assert_eq!(rejected, log_lines, "{text}");
        assert!(!outcome.is_truncated, "{text}");
    });
}

#[test]
fn truncated_event_does_not_affect_other_events() {
    for_seeds(400, |rng| {
        let mut events = events(rng);
        events.swap(1, 3);
        let write = *[pretty, Value::to_string].choose(rng).unwrap();
        let mut texts: Vec<_> = events.iter().map(|event| write(event).into_bytes()).collect();
        let length = rng.random_range(1..texts[1].len());
        texts[1].truncate(length);
        events.remove(1);
        let text = texts.join(&b'\n');
        let outcome = scan(&text);
        let text = String::from_utf8_lossy(&text);
        assert_eq!(outcome.ids, ids(&events), "{text}");
        assert!(!outcome.rejected.is_empty() && !outcome.is_truncated, "{outcome:?} {text}");
    });
}

#[test]
fn truncated_array_yields_leading_events_and_is_reported() {
    for_seeds(200, |rng| {
        let events = events(rng);
        let strings: Value = events.iter().map(Value::to_string).collect();
        for value in [json!(events), json!({"events": events}), strings] {
            for text in [value.to_string(), pretty(&value)] {
                let text = &text.as_bytes()[..rng.random_range(1..text.len())];
                let outcome = scan(text);
                let text = String::from_utf8_lossy(text);
                assert!(ids(&events).starts_with(&outcome.ids), "{text}");
                assert!(outcome.is_truncated || outcome.ids.is_empty(), "{text}");
            }
        }
    });
}

#[test]
fn random_corruption_loses_no_event_on_a_later_line() {
    for_seeds(40, |rng| {
        let events = events(rng);
        let last = Factory::unsigned(2).note(0, 9, "last");
        for text in json_layouts(&events).into_iter().chain(database_layouts(&events)) {
            let mut text = text.into_bytes();
            for _ in 0..5 {
                let at = rng.random_range(0..text.len());
                text[at] = *b"{}[]\"\\,:\n'\xff".choose(rng).unwrap();
            }
            text.extend(format!("\n{last}\n").bytes());
            let found = scan(&text).ids;
            assert_eq!(found.last(), Some(&id_of(&last)), "{}", String::from_utf8_lossy(&text));
        }
    });
}

#[test]
fn event_after_unterminated_field_is_found() {
    let note = Factory::unsigned(1).note(0, 1, "x");
    for field in ["1,\"{\"\"a\"\":1\n", "context={\\\"a\\\":1} "] {
        assert_eq!(scan(format!("{field}{note:#}")).ids, [id_of(&note)], "{field}");
    }
}

#[test]
fn events_in_object_larger_than_buffer_are_found() {
    let note = Factory::unsigned(1).draft(0).padded_to(4000).build();
    let text = json!({"a": {"b": 1}, "events": vec![&note; 1200], "z": {"count": 2}}).to_string();
    assert!(text.len() > Scanner::new(EVENT_BYTES_MAX).value_bytes_max());
    for text in [json!(text).to_string(), text] {
        assert_eq!(scan(text), Outcome { ids: vec![id_of(&note); 1200], ..Outcome::default() });
    }
}

#[test]
fn event_size_limit_ignores_indentation() {
    let mut factory = Factory::unsigned(1);
    let fitting = factory.draft(0).padded_to(EVENT_BYTES_MAX).build();
    for bytes in [EVENT_BYTES_MAX + 1, 5 << 20] {
        let long = factory.draft(0).padded_to(bytes).build();
        let outcome = scan(format!("[{long},{}]", pretty(&fitting)));
        assert_eq!(outcome.ids, [id_of(&fitting)]);
        assert_eq!(outcome.rejected, [(1, "invalid: event is longer than 4096 bytes".to_owned())]);
    }
}

#[test]
fn deep_nesting_hides_no_event() {
    let note = Factory::unsigned(1).note(0, 1, "x");
    for opener in ["[", "{\"a\":", "{\"id\":", "[\"EVENT\",", "{\\\"a\\\":"] {
        let text = format!("{}\n{note}", opener.repeat(5_000));
        assert_eq!(scan(text).ids, [id_of(&note)], "{opener}");
    }
    let text = format!("{}{note}{}", "{\"a\":".repeat(100), "}".repeat(100));
    assert_eq!(scan(text).ids, [id_of(&note)]);
}

#[test]
fn errors_with_same_cause_have_same_message() {
    let note = Factory::unsigned(1).note(0, 1, "x");
    let text = format_each(&[json!("1"), json!("2"), json!(null)], |kind| {
        let mut note = note.clone();
        note["kind"] = kind.clone();
        format!("{note}\n")
    });
    let reason = "invalid: expected an integer as kind".to_owned();
    assert_eq!(scan(text).rejected, [1, 2, 3].map(|line| (line, reason.clone())));
}

#[test]
fn line_in_another_encoding_is_rejected() {
    let mut line = Factory::unsigned(1).note(0, 1, "caf?").to_string().into_bytes();
    *line.iter_mut().find(|byte| **byte == b'?').unwrap() = 0xe9;
    let reason = "invalid: line is not UTF-8; convert the file with iconv";
    assert_eq!(scan(line).rejected, [(1, reason.to_owned())]);
}
