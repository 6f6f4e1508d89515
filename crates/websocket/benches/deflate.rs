//! Size and time of compressed events, beside zlib-rs.
//!
//! `cargo bench -p zeolite-websocket` uses the small corpus; `-- FILE` names other events (NDJSON).
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::time::Instant;
use std::{env, fs, io};

use zeolite_websocket::{Compression, Opcode, push_frame};
use zlib_rs::{Deflate, DeflateFlush};

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../corpus/network-v2-2k.ndjson.zst");

fn main() -> io::Result<()> {
    let events = match env::args().skip(1).find(|arg| !arg.starts_with("--")) {
        Some(path) => fs::read_to_string(path)?,
        None => io::read_to_string(zstd::Decoder::new(fs::File::open(CORPUS)?)?)?,
    };
    let messages: Vec<_> =
        events.lines().map(|event| format!(r#"["EVENT","sub",{event}]"#)).collect();
    println!("| encoder | each event alone | 30 events together |\n|---|---:|---:|");
    let compression = Compression::negotiate("permessage-deflate").expect("a valid offer");
    report("zeolite", &messages, |batch| {
        let mut frames = plain_frames(batch);
        compression.compress_frames(&mut frames);
        frames
    });
    for level in [1, 2, 6] {
        let (mut zlib, mut payload) = (Deflate::new(level, false, 15), vec![0; 2 * events.len()]);
        report(&format!("zlib-rs, level {level}"), &messages, |batch| {
            zlib.reset();
            let mut frames = Vec::new();
            for message in batch {
                let before = zlib.total_out();
                let status =
                    zlib.compress(message.as_bytes(), &mut payload, DeflateFlush::SyncFlush);
                status.expect("the buffer is large enough");
                let bytes = (zlib.total_out() - before) as usize - 4;
                push_frame(&mut frames, Opcode::CompressedText, &[&payload[..bytes]]);
            }
            frames
        });
    }
    Ok(())
}

fn plain_frames(messages: &[String]) -> Vec<u8> {
    let mut frames = Vec::new();
    messages.iter().for_each(|text| push_frame(&mut frames, Opcode::Text, &[text.as_bytes()]));
    frames
}

/// Prints the share of bytes that remains, and the time for an event: the median of five runs.
fn report(name: &str, messages: &[String], mut compress: impl FnMut(&[String]) -> Vec<u8>) {
    let [alone, together] = [1, 30].map(|batch| {
        let mut runs = [(); 5].map(|()| {
            let start = Instant::now();
            let bytes: usize = messages.chunks(batch).map(|batch| compress(batch).len()).sum();
            (start.elapsed(), bytes)
        });
        runs.sort();
        let (time, bytes) = runs[2];
        let percent = 100.0 * bytes as f64 / plain_frames(messages).len() as f64;
        format!("{percent:.1} % in {:.1} us", 1e6 * time.as_secs_f64() / messages.len() as f64)
    });
    println!("| {name} | {alone} | {together} |");
}
