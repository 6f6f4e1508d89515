//! Seed corpora, derived from the sample events that `zeolite-loadgen` generates.

use std::path::Path;
use std::{env, fs};

use serde_json::{Value, json};

use crate::reference::Fields;

/// Names the directory that a target fills with its seeds before libFuzzer reads it.
const DIRECTORY_VARIABLE: &str = "ZEOLITE_FUZZ_SEEDS";

pub const SAMPLE: &str = include_str!("../../../../corpus/sample.ndjson");

/// Writes one file for each seed, if [`DIRECTORY_VARIABLE`] is set.
pub fn write(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(directory) = env::var_os(DIRECTORY_VARIABLE) else { return };
    for (number, seed) in seeds().into_iter().enumerate() {
        let path = Path::new(&directory).join(format!("seed-{number}"));
        fs::write(&path, seed).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    }
}

/// Every eighth sample event as JSON, followed by variants with encodings that the sample lacks.
pub fn events() -> Vec<String> {
    let mut events: Vec<String> = SAMPLE.lines().step_by(8).map(String::from).collect();
    let template = Fields::parse(&events[0]).expect("the sample is valid");
    let key = &template.pubkey;
    let hinted = json!(["p", key, "wss://relay.example"]);
    let variants: [(u16, Value, String); 5] = [
        (4, json!([hinted, hinted]), format!("{}?iv=AAAAAAAAAAAAAAAAAAAAAA==", "Zm9v".repeat(16))),
        (1, json!([["expiration", "1800000000"], [], [""]]), "\0\x08\t\n\x0c\r\"\\/😀".to_owned()),
        (30_023, json!([["d", "x".repeat(130)], [key]]), String::new()),
        (5, json!([["a", format!("30023:{key}:x")], ["E", key]]), String::new()),
        (3, Value::Array(vec![hinted; 40]), String::new()),
    ];
    for (kind, tags, content) in variants {
        let tags = serde_json::from_value(tags).expect("lists of strings");
        let mut event = Fields { kind, tags, content, ..template.clone() };
        event.id = event.canonical_id();
        events.push(event.to_json());
    }
    events
}
