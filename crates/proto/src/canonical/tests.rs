use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_testkit::{Factory, for_seeds};

use super::*;
use crate::id_check::id_matches;
use crate::parse::EventParser;

/// Generates ASCII runs of up to two SIMD chunks, mixed with escapes and other edge cases.
fn random_text(rng: &mut impl RngExt) -> String {
    let others =
        ["\"", "\\", "\n", "\r", "\t", "\u{8}", "\u{c}", "\0", "\u{1f}", "\u{7f}", "é", ","];
    let mut text = String::new();
    for _ in 0..rng.random_range(0..5) {
        let run_max = *[1, 3, 70].choose(rng).unwrap();
        text.push_str(&"!x# ".repeat(20)[..rng.random_range(0..run_max)]);
        if rng.random_ratio(3, 4) {
            text.push_str(others.choose(rng).unwrap());
        }
    }
    text
}

fn random_string(rng: &mut impl RngExt) -> String {
    match rng.random_range(0..8) {
        0 | 1 => faster_hex::hex_string(&rng.random::<[u8; 32]>()),
        2 | 3 => "p".to_owned(),
        4 => "QUJD".repeat(rng.random_range(0..40)),
        _ => random_text(rng),
    }
}

#[test]
fn simd_and_portable_writers_match_serde_json() {
    #[cfg(target_arch = "x86_64")]
    if !crate::CpuFeature::Avx2.is_enabled() {
        zeolite_testkit::skip_for_processor("AVX2, so only the portable writer is tested");
    }
    for_seeds(20, |rng| {
        let (mut factory, mut parser) = (Factory::unsigned(1), EventParser::new());
        for _ in 0..100 {
            let tags: Vec<Vec<_>> = (0..rng.random_range(0..5))
                .map(|_| (0..rng.random_range(0..5)).map(|_| random_string(rng)).collect())
                .collect();
            let content = random_string(rng);
            let draft = factory.draft(0).kind(rng.random_range(0..20)).at(rng.random_range(0..200));
            let json = draft.tags(serde_json::json!(tags)).content(&content).build();
            let fields = ["id", "pubkey", "created_at", "kind", "tags", "content", "sig"];
            let fields = fields.map(|name| format!("\"{name}\":{}", json[name]));
            let expected = format!("before,{{{}}}", fields.join(","));
            let event = parser.parse(&json.to_string()).unwrap();

            let mut fastest = b"before,".to_vec();
            push_event(event.view(), &mut fastest);
            assert_eq!(String::from_utf8(fastest).unwrap(), expected);
            let mut portable = b"before,".to_vec();
            push_portably(Json::Event(event.view()), &mut portable);
            assert_eq!(String::from_utf8(portable).unwrap(), expected);
            let mut preimage = Vec::new();
            assert!(id_matches(event.view(), &mut preimage), "{expected}");
            let mut portable = Vec::new();
            push_portably(Json::Preimage(event.view(), ControlChars::Escaped), &mut portable);
            assert_eq!(portable, preimage, "{expected}");
        }
    });
}

#[test]
fn numbers_of_every_length_are_written_exactly() {
    let (mut factory, mut parser) = (Factory::unsigned(1), EventParser::new());
    let event = parser.parse(&factory.note(0, 1, "").to_string()).unwrap();
    let check = |number: u64| {
        // A stored record can hold any `created_at`, although the parser accepts only 40 bits.
        let mut record = event.view().record().to_vec();
        record[128..136].copy_from_slice(&number.to_be_bytes());
        let mut json = Vec::new();
        push_event(EventRef::new(&record).unwrap(), &mut json);
        let json = String::from_utf8(json).unwrap();
        assert!(json.contains(&format!("\"created_at\":{number},")), "{number}: {json}");
    };
    (0..20).map(|digits| 10_u64.pow(digits)).flat_map(|power| [power - 1, power]).for_each(check);
    // Every value of a half of the eight-digit conversion, in both halves.
    (0..10_000).map(|half| half * 10_001).chain([u64::MAX]).for_each(check);
    for_seeds(200, |rng| check(rng.random::<u64>() >> rng.random_range(0..64)));
}

#[test]
fn json_that_outgrows_its_estimate_is_complete() {
    let (mut factory, mut parser) = (Factory::unsigned(1), EventParser::new());
    for length in 0..200 {
        // Each of these grows sixfold, and precedes packed content or the end of a string.
        let controls = "\u{1}".repeat(length);
        let draft = factory.draft(0).tag(&["t", &controls]).content(&"QUJD".repeat(length));
        let json = draft.build();
        let mut written = Vec::new();
        push_event(parser.parse(&json.to_string()).unwrap().view(), &mut written);
        assert_eq!(serde_json::from_slice::<serde_json::Value>(&written).unwrap(), json);

        let mut written = b"before,".to_vec();
        push_json_string(&controls, &mut written);
        assert_eq!(written, format!("before,{}", serde_json::json!(controls)).as_bytes());
    }
}

#[test]
fn strings_match_serde_json() {
    for_seeds(500, |rng| {
        let (text, mut written) = (random_text(rng), Vec::new());
        push_json_string(&text, &mut written);
        assert_eq!(written, serde_json::to_vec(&text).unwrap());
    });
}
