//! Compares the fast path for compact JSON with the general `serde_json` parser.
//!
//! `just bench-compact` uses the small corpus; `-- FILE` names other events (NDJSON), such as a large
//! corpus, whose contact lists are longer. Both parsers fill the same record and check the id. They
//! alternate, and the fastest round is reported, to approximate an idle machine.
//!
//! `just bench-sha256` passes `--sha256`, which compares only hashing: SIMD lanes against ring.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::cmp::Reverse;
use std::hint::black_box;
use std::time::Instant;
use std::{env, fs, io};

use ring::digest::{SHA256, digest};
use serde::de::DeserializeSeed;
use zeolite_cpu::Sha256Lanes;
use zeolite_proto::{ClientMsg, Event, EventParser};

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../corpus/network-v2-2k.ndjson.zst");

/// The label and event kinds of each output row. An empty list selects all kinds.
const GROUPS: [(&str, &[u16]); 4] = [
    ("all", &[]),
    ("notes and reactions", &[1, 7]),
    ("gift wraps", &[1059]),
    ("contact lists", &[3]),
];

/// Small corpora get more rounds, until each parser has read this much.
const BYTES_PER_PARSER: usize = 500_000_000;

type Parse = fn(&mut EventParser, &str) -> Event;

fn main() -> io::Result<()> {
    let (source, corpus) = match env::args().skip(1).find(|arg| !arg.starts_with("--")) {
        Some(path) => ("the file", fs::read_to_string(path)?),
        None => ("the sample", io::read_to_string(zstd::Decoder::new(fs::File::open(CORPUS)?)?)?),
    };
    let rounds = (BYTES_PER_PARSER / corpus.len()).max(3);
    if env::args().any(|arg| arg == "--sha256") {
        println!("SHA-256 of one line of {source}; fastest of {rounds} rounds.\n");
        compare_hashes(&corpus.lines().map(str::as_bytes).collect::<Vec<_>>(), rounds);
        return Ok(());
    }
    let mut parser = EventParser::new();
    for line in corpus.lines() {
        assert_eq!(parse_compact(&mut parser, line), parse_general(&mut parser, line));
    }
    println!(
        "Time to parse an event from {source} and check its id; fastest of {rounds} rounds.\n"
    );
    println!("| events | mean bytes | zeolite, us | serde_json, us | saved, us |");
    println!("|---|---:|---:|---:|---:|");
    for (name, kinds) in GROUPS {
        let is_wanted = |line: &&str| {
            kinds.is_empty() || kinds.contains(&parse_compact(&mut parser, line).kind().0)
        };
        let lines: Vec<_> = corpus.lines().filter(is_wanted).collect();
        if lines.is_empty() {
            continue;
        }
        let mut ours = f64::INFINITY;
        let mut theirs = f64::INFINITY;
        for _ in 0..rounds {
            ours = ours.min(us_per_event(parse_compact, &mut parser, &lines));
            theirs = theirs.min(us_per_event(parse_general, &mut parser, &lines));
        }
        let bytes = lines.iter().map(|line| line.len()).sum::<usize>() / lines.len();
        println!("| {name} | {bytes} | {ours:.2} | {theirs:.2} | {:.2} |", theirs - ours);
    }
    compare_requests(&corpus, &mut parser);
    Ok(())
}

fn compare_hashes(lines: &[&[u8]], rounds: usize) {
    let mut lanes = Sha256Lanes::if_needed().expect("x86-64, and ZEOLITE_CPU_FEATURES_OFF=sha");
    println!("| lines at once | lanes, us | ring, us |");
    println!("|---:|---:|---:|");
    for at_once in [1, 16, 128, 1024] {
        let mut digests = vec![[0; 32]; at_once];
        let mut ours = f64::INFINITY;
        let mut theirs = f64::INFINITY;
        for _ in 0..rounds {
            let start = Instant::now();
            for batch in lines.chunks(at_once) {
                let mut order: Vec<_> = (0..batch.len()).collect();
                order.sort_unstable_by_key(|at| Reverse(batch[*at].len()));
                lanes.digest_each(order, |at, out| out.extend_from_slice(batch[at]), &mut digests);
                black_box(&digests);
            }
            ours = ours.min(start.elapsed().as_secs_f64() * 1e6 / lines.len() as f64);
            let start = Instant::now();
            for line in lines {
                black_box(digest(&SHA256, line));
            }
            theirs = theirs.min(start.elapsed().as_secs_f64() * 1e6 / lines.len() as f64);
        }
        println!("| {at_once} | {ours:.2} | {theirs:.2} |");
    }
    println!(
        "\nring uses SHA instructions if the processor has them, also if they are turned off."
    );
}

fn compare_requests(corpus: &str, parser: &mut EventParser) {
    let keys: Vec<_> =
        corpus.lines().take(500).map(|line| parse_compact(parser, line).view().id()).collect();
    let text = serde_json::json!(["REQ", "feed", {"kinds": [1, 6], "authors": keys}]).to_string();
    // Leading whitespace forces the general parser.
    let texts = [text.clone(), format!(" {text}")];
    let mut fastest = [f64::INFINITY; 2];
    for _ in 0..1_000 {
        for (text, fastest) in texts.iter().zip(&mut fastest) {
            let start = Instant::now();
            black_box(ClientMsg::parse(text, parser).expect("a valid request"));
            *fastest = fastest.min(start.elapsed().as_secs_f64() * 1e6);
        }
    }
    let [ours, theirs] = fastest;
    println!(
        "\nA `REQ` with {} authors takes {ours:.1} us, and {theirs:.1} us with serde_json.",
        keys.len()
    );
}

/// Parses with the fast path. Generated corpora never trigger its fallback to `serde_json`.
fn parse_compact(parser: &mut EventParser, json: &str) -> Event {
    parser.parse(json).expect("a valid event")
}

fn parse_general(parser: &mut EventParser, json: &str) -> Event {
    parser.deserialize(&mut serde_json::Deserializer::from_str(json)).expect("a valid event")
}

fn us_per_event(parse: Parse, parser: &mut EventParser, lines: &[&str]) -> f64 {
    let start = Instant::now();
    for line in lines {
        black_box(parse(parser, line));
    }
    start.elapsed().as_secs_f64() * 1e6 / lines.len() as f64
}
