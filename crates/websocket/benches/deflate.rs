//! Compares compression ratio and speed with zlib-rs, on Nostr events.
//!
//! `just bench-deflate` uses the small corpus; `-- FILE` names other events (NDJSON), and `--short`
//! runs fewer rounds. The encoders alternate, and the fastest round is reported, to approximate an
//! idle machine.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::hint::black_box;
use std::time::Instant;
use std::{env, fs, io};

use zeolite_websocket::{Compression, Decoder, Inflater, Message, Opcode, Role, push_frame};
use zlib_rs::{Deflate, DeflateFlush};

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../corpus/network-v2-2k.ndjson.zst");

/// The relay compresses stored events singly for authenticated clients, and otherwise in batches.
const BATCHES: [(&str, usize); 2] = [("each alone", 1), ("30 together", 30)];

/// Compresses a batch of messages into frames, using one sliding window.
type Compress = Box<dyn FnMut(&[String]) -> Vec<u8>>;

fn main() -> io::Result<()> {
    let rounds = if env::args().any(|arg| arg == "--short") { 9 } else { 25 };
    let (source, events) = match env::args().skip(1).find(|arg| !arg.starts_with("--")) {
        Some(path) => ("the file", fs::read_to_string(path)?),
        None => ("the sample", io::read_to_string(zstd::Decoder::new(fs::File::open(CORPUS)?)?)?),
    };
    let messages: Vec<_> =
        events.lines().map(|event| format!(r#"["EVENT","sub",{event}]"#)).collect();
    let plain_bytes = plain_frames(&messages).len();
    let mut encoders = vec![("zeolite".to_owned(), zeolite_compressor())];
    for level in [1, 2, 6] {
        encoders.push((format!("zlib-rs, level {level}"), zlib_compressor(level, &messages)));
    }
    println!(
        "Time per event from {source} ({} bytes on average); fastest of {rounds} rounds.\n",
        events.len() / messages.len()
    );
    println!("| events | encoder | compressed size | time, us | zeolite saves, us |");
    println!("|---|---|---:|---:|---:|");
    for (case, batch_len) in BATCHES {
        let batches: Vec<_> = messages.chunks(batch_len).collect();
        let mut fastest = vec![f64::INFINITY; encoders.len()];
        for _ in 0..rounds {
            for ((_, compress), fastest) in encoders.iter_mut().zip(&mut fastest) {
                let start = Instant::now();
                for batch in &batches {
                    black_box(compress(batch));
                }
                *fastest = fastest.min(start.elapsed().as_secs_f64() * 1e6 / messages.len() as f64);
            }
        }
        for (at, (name, compress)) in encoders.iter_mut().enumerate() {
            let bytes: usize = batches.iter().map(|batch| verified_size(compress, batch)).sum();
            let percent = 100.0 * bytes as f64 / plain_bytes as f64;
            let us = fastest[at];
            let saved = if at == 0 { String::new() } else { format!("{:.1}", us - fastest[0]) };
            println!("| {case} | {name} | {percent:.1} % | {us:.1} | {saved} |");
        }
    }
    Ok(())
}

fn zeolite_compressor() -> Compress {
    let compression = Compression::negotiate("permessage-deflate").expect("a valid offer");
    Box::new(move |batch| {
        let mut frames = plain_frames(batch);
        compression.compress_frames(&mut frames);
        frames
    })
}

fn zlib_compressor(level: i32, messages: &[String]) -> Compress {
    let mut zlib = Deflate::new(level, false, 15);
    let longest = messages.iter().map(String::len).max().expect("there are events");
    let mut payload = vec![0; 2 * longest];
    Box::new(move |batch| {
        zlib.reset();
        let mut frames = Vec::new();
        for message in batch {
            let before = zlib.total_out();
            let status = zlib.compress(message.as_bytes(), &mut payload, DeflateFlush::SyncFlush);
            status.expect("the buffer is large enough");
            // The last four bytes of a flush are not sent (RFC 7692, 7.2.1).
            let bytes = (zlib.total_out() - before) as usize - 4;
            push_frame(&mut frames, Opcode::CompressedText, &[&payload[..bytes]]);
        }
        frames
    })
}

fn plain_frames(messages: &[String]) -> Vec<u8> {
    let mut frames = Vec::new();
    messages.iter().for_each(|text| push_frame(&mut frames, Opcode::Text, &[text.as_bytes()]));
    frames
}

/// Returns the compressed size of `batch`, after checking that it round-trips.
fn verified_size(compress: &mut Compress, batch: &[String]) -> usize {
    let mut frames = compress(batch);
    let mut inflater = Inflater::default();
    let mut texts = Vec::new();
    let mut decoder = Decoder::new(Role::Client, usize::MAX).with_compression(true);
    let decoded = decoder.decode(&mut frames, |message| match message {
        Message::Compressed { payload, .. } => {
            texts.push(inflater.inflate(payload, usize::MAX).expect("valid DEFLATE"));
        }
        Message::Text(text) => texts.push(text.to_vec()),
        other => panic!("{other:?} is no event"),
    });
    decoded.expect("valid frames");
    assert!(texts.iter().eq(batch.iter().map(String::as_bytes)));
    frames.len()
}
