//! Compares server-side framing speed and idle memory with fastwebsockets.
//!
//! Run `just bench-frames`; `--short` runs fewer rounds. The socket is in memory, so timings
//! exclude system calls, and reads are counted instead. The codecs alternate, and the fastest round
//! is reported, to approximate an idle machine.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

mod heap;
mod socket;

use std::hint::black_box;
use std::time::Instant;
use std::{env, fs, io};

use fastwebsockets::{Frame, Payload, WebSocket};
use futures_util::FutureExt;
use zeolite_websocket::{Decoder, Message, Opcode, Role, push_frame, push_masked};

use crate::socket::Socket;

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../corpus/network-v2-2k.ndjson.zst");

/// The size of the relay's read buffer for a busy socket.
const READ_BYTES: usize = 64 << 10;

/// Number of events in a query response, which is sent in a single write.
const RESPONSE_EVENTS: usize = 30;

const MESSAGE_BYTES_MAX: usize = 1 << 20;

fn main() -> io::Result<()> {
    let rounds = if env::args().any(|arg| arg == "--short") { 200 } else { 2000 };
    let corpus = io::read_to_string(zstd::Decoder::new(fs::File::open(CORPUS)?)?)?;
    let published: Vec<_> = corpus.lines().map(|event| format!(r#"["EVENT",{event}]"#)).collect();
    let served: Vec<_> =
        corpus.lines().map(|event| format!(r#"["EVENT","sub",{event}]"#)).collect();
    let mean_bytes = corpus.len() / published.len();
    println!(
        "Sample events ({mean_bytes} bytes on average), in memory, without system calls; \
         fastest of {rounds} rounds. Decoding includes UTF-8 validation.\n"
    );
    println!("| measure | zeolite | fastwebsockets | saved |\n|---|---:|---:|---:|");
    compare_decoding("arriving one by one", &published, 1, rounds);
    compare_decoding("arriving together", &published, published.len(), rounds);
    compare_encoding("one per write", &served, 1, rounds);
    compare_encoding(&format!("{RESPONSE_EVENTS} per write"), &served, RESPONSE_EVENTS, rounds);
    compare_idle_memory("a `REQ`", r#"["REQ","sub",{"kinds":[1],"limit":20}]"#);
    let largest = published.iter().max_by_key(|message| message.len()).expect("there are events");
    compare_idle_memory(&format!("an event of {} kB", largest.len() / 1000), largest);
    Ok(())
}

fn compare_decoding(case: &str, messages: &[String], batch_len: usize, rounds: usize) {
    let packets: Vec<_> = messages.chunks(batch_len).map(masked_frames).collect();
    let count = messages.len();
    let mut buffer = vec![0; READ_BYTES];

    let mut texts = Vec::new();
    let mut our_socket = Socket::new(&packets);
    zeolite_decode(&mut our_socket, &mut buffer, |text| texts.push(text.to_vec()));
    assert!(texts.drain(..).eq(messages.iter().map(String::as_bytes)));
    let mut their_socket = Socket::new(&packets);
    library_decode(&mut their_socket, count, |text| texts.push(text.to_vec()));
    assert!(texts.drain(..).eq(messages.iter().map(String::as_bytes)));

    let consume = |text: &[u8]| _ = black_box(text);
    let us = fastest_us(
        rounds,
        || _ = zeolite_decode(&mut Socket::new(&packets), &mut buffer, consume),
        || _ = library_decode(&mut Socket::new(&packets), count, consume),
    );
    print_row(&format!("decode an event, {case}, us"), us.map(|us| us / count as f64), 2);
    let reads = [our_socket.reads, their_socket.reads].map(|reads| reads as f64 / count as f64);
    print_row(&format!("reads per event, {case}"), reads, 2);
}

fn compare_encoding(case: &str, messages: &[String], batch_len: usize, rounds: usize) {
    let mut our_bytes = Vec::new();
    zeolite_encode(messages, batch_len, |write| our_bytes.extend_from_slice(write));
    let mut their_bytes = Vec::new();
    library_encode(messages, batch_len, |write| their_bytes.extend_from_slice(write));
    assert!(our_bytes == their_bytes);

    let consume = |write: &[u8]| _ = black_box(write);
    let us = fastest_us(
        rounds,
        || zeolite_encode(messages, batch_len, consume),
        || library_encode(messages, batch_len, consume),
    );
    print_row(&format!("encode an event, {case}, us"), us.map(|us| us / messages.len() as f64), 2);
}

/// Compares the heap that each codec retains after reading `message` in TCP-sized segments.
fn compare_idle_memory(case: &str, message: &str) {
    let packets: Vec<_> = masked_frames(&[message]).chunks(1448).map(<[u8]>::to_vec).collect();
    let check = |text: &[u8]| assert!(text == message.as_bytes());
    // Exclude the read buffer from the measurement, since idle connections don't hold one.
    let mut buffer = vec![0; READ_BYTES];
    let ours =
        heap::retained_bytes(|| zeolite_decode(&mut Socket::new(&packets), &mut buffer, check));
    let mut socket = Socket::new(&packets);
    let theirs = heap::retained_bytes(|| library_decode(&mut socket, 1, check));
    print_row(
        &format!("heap of an idle connection after {case}, bytes"),
        [ours as f64, theirs as f64],
        0,
    );
}

fn masked_frames(messages: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut frames = Vec::new();
    for message in messages {
        push_masked(&mut frames, Opcode::Text, message.as_ref());
    }
    frames
}

fn zeolite_decode(
    socket: &mut Socket<'_>,
    buffer: &mut [u8],
    mut each: impl FnMut(&[u8]),
) -> Decoder {
    let mut decoder = Decoder::new(Role::Server, MESSAGE_BYTES_MAX);
    while let Some(bytes) = socket.read(buffer.len()) {
        let read = &mut buffer[..bytes.len()];
        read.copy_from_slice(bytes);
        let decoded = decoder.decode(read, |message| {
            let Message::Text(text) = message else { panic!("only text is sent") };
            // Validate UTF-8 for fairness: fastwebsockets does so internally, with simdutf8 too.
            each(simdutf8::basic::from_utf8(text).expect("UTF-8").as_bytes());
        });
        decoded.expect("valid frames");
    }
    decoder
}

fn library_decode<'s, 'a>(
    socket: &'s mut Socket<'a>,
    count: usize,
    mut each: impl FnMut(&[u8]),
) -> WebSocket<&'s mut Socket<'a>> {
    let mut websocket = WebSocket::after_handshake(socket, fastwebsockets::Role::Server);
    for _ in 0..count {
        let frame = websocket.read_frame().now_or_never().expect("the socket never waits");
        each(&frame.expect("a valid frame").payload);
    }
    websocket
}

fn zeolite_encode(messages: &[String], batch_len: usize, mut write: impl FnMut(&[u8])) {
    let mut frames = Vec::new();
    for batch in messages.chunks(batch_len) {
        for message in batch {
            push_frame(&mut frames, Opcode::Text, &[message.as_bytes()]);
        }
        write(&frames);
        frames.clear();
    }
}

/// `WebSocket::write_frame` makes a system call for each frame. This is the fastest way to collect
/// frames of fastwebsockets for one write.
fn library_encode(messages: &[String], batch_len: usize, mut write: impl FnMut(&[u8])) {
    let mut frames = Vec::new();
    let mut head = [0; 16];
    for batch in messages.chunks(batch_len) {
        for message in batch {
            let mut frame = Frame::text(Payload::Borrowed(message.as_bytes()));
            let head_bytes = frame.fmt_head(&mut head);
            frames.extend_from_slice(&head[..head_bytes]);
            frames.extend_from_slice(&frame.payload);
        }
        write(&frames);
        frames.clear();
    }
}

fn fastest_us(rounds: usize, mut ours: impl FnMut(), mut theirs: impl FnMut()) -> [f64; 2] {
    let mut sides: [&mut dyn FnMut(); 2] = [&mut ours, &mut theirs];
    let mut fastest = [f64::INFINITY; 2];
    for _ in 0..rounds {
        for (side, fastest) in sides.iter_mut().zip(&mut fastest) {
            let start = Instant::now();
            side();
            *fastest = fastest.min(start.elapsed().as_secs_f64() * 1e6);
        }
    }
    fastest
}

fn print_row(measure: &str, [ours, theirs]: [f64; 2], digits: usize) {
    // Rounded first, so that the row adds up and shows no negative zero.
    let scale = 10f64.powi(digits as i32);
    let [ours, theirs] = [ours, theirs].map(|value| (value * scale).round() / scale);
    println!("| {measure} | {ours:.digits$} | {theirs:.digits$} | {:.digits$} |", theirs - ours);
}
