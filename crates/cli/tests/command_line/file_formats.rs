//! The file formats that `import` reads and `export` writes.

use std::fs::{self, File, Permissions};
use std::io::{Cursor, Write};
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, id_of};
use zip::write::SimpleFileOptions;

use crate::support::{TIME, sorted, test_dir};

type Compressor = fn(&[u8]) -> Vec<u8>;

const COMPRESSIONS: [(&str, Compressor); 5] =
    [("gz", gzip), ("zst", zstd), ("xz", xz), ("bz2", bzip2), ("lz4", lz4)];

fn notes() -> Vec<Value> {
    let mut factory = Factory::new(7);
    let contents = ["plain", "a line\nand \"another\"", "C:\\dir", "grüße 😀", "{\"a\":["];
    (0..).zip(contents).map(|(at, content)| factory.note(0, TIME + at, content)).collect()
}

fn ndjson(events: &[Value]) -> Vec<u8> {
    events.iter().flat_map(|event| format!("{event}\n").into_bytes()).collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    out.write_all(bytes).expect("memory can be written");
    out.finish().expect("memory can be written")
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    zstd::encode_all(bytes, 1).expect("memory can be written")
}

fn xz(bytes: &[u8]) -> Vec<u8> {
    let options = lzma_rust2::XzOptions::with_preset(0);
    let mut out = lzma_rust2::XzWriter::new(Vec::new(), options).expect("the options are valid");
    out.write_all(bytes).expect("memory can be written");
    out.finish().expect("memory can be written")
}

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut out = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    out.write_all(bytes).expect("memory can be written");
    out.finish().expect("memory can be written")
}

fn lz4(bytes: &[u8]) -> Vec<u8> {
    let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
    out.write_all(bytes).expect("memory can be written");
    out.finish().expect("memory can be written")
}

/// Builds a zip archive with trailing data descriptors, as Go's zip writer does.
fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut out = zip::ZipWriter::new_stream(&mut bytes);
    for (name, content) in entries {
        out.start_file(*name, SimpleFileOptions::default()).expect("memory can be written");
        out.write_all(content).expect("memory can be written");
    }
    out.finish().expect("memory can be written");
    bytes
}

fn tar(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut out = tar::Builder::new(Vec::new());
    for (name, content) in entries {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        out.append_data(&mut header, name, Cursor::new(content)).expect("memory can be written");
    }
    out.into_inner().expect("memory can be written")
}

/// Patches the file names afterwards, because the `zip` crate won't write duplicates.
fn zip_with_duplicate_names(first: &[u8], second: &[u8]) -> Vec<u8> {
    let mut bytes = zip(&[("events1", first), ("events2", second)]);
    while let Some(at) = bytes.windows(7).position(|name| name == b"events2") {
        bytes[at + 6] = b'1';
    }
    bytes
}

fn tar_of_unknown_type(content: &[u8]) -> Vec<u8> {
    let mut bytes = tar(&[("a", content)]);
    let mut header = tar::Header::from_byte_slice(&bytes[..512]).clone();
    header.set_entry_type(tar::EntryType::new(b'Z'));
    header.set_cksum();
    bytes[..512].copy_from_slice(header.as_bytes());
    bytes
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Returns the same five events in many encodings, archives and compression formats.
fn sample_files() -> Vec<Vec<u8>> {
    let notes = notes();
    let (first, rest) = (ndjson(&notes[..2]), ndjson(&notes[2..]));
    let text = String::from_utf8(ndjson(&notes)).expect("JSON is UTF-8");
    let indented: String = notes.iter().map(|note| format!("{note:#}\n")).collect();
    let packed_rest = xz(&rest);
    let long_name = "long/".repeat(40) + "inbox.xz";
    let entries: &[(&str, &[u8])] = &[
        ("README.md", b"# Backup\n{\"version\":1}\n"),
        ("__MACOSX/._outbox.jsonl", b"\0\x05\x16\x07"),
        ("._outbox.jsonl", &first),
        ("outbox.jsonl", &first),
        ("empty.jsonl", b""),
        (&long_name, &packed_rest),
    ];
    let mut samples = vec![
        utf16(&format!("\u{feff}{}", indented.replace('\n', "\r\n")), u16::to_le_bytes),
        gzip(&utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
        indented.into_bytes(),
        json!(notes.iter().map(Value::to_string).collect::<Vec<_>>()).to_string().into_bytes(),
        text.replace('\\', "\\\\").into_bytes(),
        zip(entries),
        tar(entries),
        [tar(&[("a", &first)]), tar(&[("b", &rest)])].concat(),
        tar(&[("a", &first), ("a", &rest)]),
        [tar(&[("a", &first)]), tar_of_unknown_type(&rest)].concat(),
        [tar(&[]), tar(entries)].concat(),
        zip_with_duplicate_names(&first, &rest),
        tar(&[("inner.zip", &zip_with_duplicate_names(&first, &rest))]),
        [zip(&[("a", &first)]), zip(&[("a", &rest)]), zip(&[])].concat(),
        zip(&[("a", &first), ("named like a directory/", &rest)]),
        zstd(&tar(&[("inner.zip", &zip(entries))])),
        zip(&[("../inner.tgz", &gzip(&tar(entries)))]),
        [b"\x50\x2a\x4d\x18\0\0\0\0".to_vec(), zstd(text.as_bytes())].concat(),
    ];
    samples.extend(COMPRESSIONS.map(|(_, pack)| [pack(&first), pack(&rest)].concat()));
    samples
}

fn import(dir: &TestDir, bytes: &[u8]) -> CommandOutput {
    dir.write("input", bytes);
    dir.run("import input --db store")
}

#[track_caller]
fn assert_fails(ran: &CommandOutput, words: &str) {
    assert!(ran.code == 1 && ran.stderr.contains(words), "no failure with {words:?}: {ran:?}");
}

#[test]
fn every_container_gives_the_same_events_from_a_file_and_a_pipe() {
    let dir = test_dir();
    import(&dir, &ndjson(&notes()));
    let clean = dir.export("store");
    for (number, bytes) in sample_files().iter().enumerate() {
        dir.write("input", bytes);
        dir.ok(&format!("import input --strict --db {number}"))
            .assert_counts(&[("read", 5), ("stored", 5)]);
        assert_eq!(dir.export(&number.to_string()), clean);
        let piped = dir.run_with("import --strict --db store", bytes);
        assert_eq!(piped.code, 0, "{number}: {piped:?}");
        piped.assert_counts(&[("read", 5), ("duplicate", 5)]);
    }
}

#[test]
fn all_import_modes_give_same_results_and_print_the_destination() {
    let dir = test_dir();
    let text = [b"[INFO] 5 events\n".to_vec(), ndjson(&notes())].concat();
    dir.write("backup.zip", zip(&[("outbox.jsonl", &text)]));
    dir.write("table.csv", "id,kind,content\n1,1,hello\n");
    let _running = dir.serve("running");
    let remote = dir.serve("remote");
    for (flags, destination) in [
        ("--db stopped".to_owned(), "/stopped\n"),
        ("--db running".to_owned(), "/running\n"),
        (format!("--to {}", remote.url), remote.url.as_str()),
    ] {
        let ran = dir.run(&format!("import backup.zip {flags}"));
        assert_eq!(ran.code, 3);
        ran.assert_counts(&[("read", 6), ("stored", 5), ("refused", 1)]);
        assert!(ran.stderr.contains("the line has no event (outbox.jsonl:1)"), "{ran:?}");
        assert!(ran.stderr.contains(destination), "{ran:?}");
        let ran = dir.run(&format!("import table.csv backup.zip {flags}"));
        assert_fails(&ran, "table.csv: no event was found");
        assert_eq!(ran.count("duplicate"), 5);
    }
}

#[test]
fn empty_inputs_succeed() {
    let dir = test_dir();
    for bytes in [&b""[..], b"\n \r\n", b"\xef\xbb\xbf", b"\xff\xfe", b"[ ]\n", &xz(b""), &zip(&[])]
    {
        let ran = import(&dir, bytes);
        assert_eq!(ran.code, 0, "{bytes:?}: {ran:?}");
        ran.assert_counts(&[]);
    }
}

#[test]
fn inputs_without_a_readable_event_fail_with_advice() {
    let dir = test_dir();
    let events = ndjson(&notes());
    let sqlite = [b"SQLite format 3\0", &events[..]].concat();
    let mut encrypted = zip(&[("a", &events)]);
    let directory = encrypted.windows(4).position(|bytes| bytes == b"PK\x01\x02").unwrap();
    encrypted[directory + 8] |= 1;
    let layers = (0..7).fold(events, |bytes, _| gzip(&bytes));
    for (bytes, words) in [
        (&b"{}"[..], "no event was found"),
        (b"[\"CLOSED\",\"s\",\"auth-required\"]", "no event was found"),
        (b"[\n1,\n2\n]", "no event was found"),
        (&zip(&[("README", b"text")]), "no event was found"),
        (b"<!DOCTYPE html>\n<html></html>", "HTML page"),
        (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
        (b"7z\xbc\xaf\x27\x1c\0\x04", "7z x"),
        (b"Rar!\x1a\x07\x01\0", "unrar"),
        (b"PGDMP\x01\x0e", "pg_restore"),
        (b"\x1b[1;39m{\x1b[0m", "colours"),
        (b"PAR1\x15\x04", "duckdb"),
        (b"\x01\0\0\x02", "binary file"),
        (&sqlite, "sqlite3"),
        (&gzip(&tar(&[("nostr.db", &sqlite)])), "nostr.db: is an SQLite database"),
        (&encrypted, "a: is encrypted"),
        (&layers, "more than 6 layers"),
        (b"\x28\xb5\x2f\xfd\0\xa0\x01\0\0", "--long=31"),
    ] {
        let ran = import(&dir, bytes);
        assert_fails(&ran, words);
        assert_eq!(ran.count("stored"), 0);
    }
    assert_fails(&dir.run("import store --db other"), "zeolite-relay export --db store");
    assert_fails(&dir.run("import store/data.mdb --db other"), "strfry export");
}

#[test]
fn truncated_archives_fail_the_import() {
    let dir = test_dir();
    let events = ndjson(&notes());
    let mut packed = COMPRESSIONS.map(|(_, pack)| pack(&events)).to_vec();
    packed.push(zip(&[("a", &events)]));
    packed.push(gzip(&tar(&[("a", &events)])));
    for bytes in packed {
        for length in [bytes.len() / 2, bytes.len() - 4] {
            assert_fails(&import(&dir, &bytes[..length]), "cut off");
        }
    }
    let bytes = tar(&[("a", &events)]);
    for length in [1024, bytes.len() - 1024] {
        assert_fails(&import(&dir, &bytes[..length]), "cut off");
    }
}

#[test]
fn data_outside_archive_entries_fails_the_import() {
    let dir = test_dir();
    let events = ndjson(&notes());
    let whole = zip(&[("a", &events)]);
    let cut_off = &whole[..whole.len() - 30];
    let packed = tar(&[("a", &events)]);
    for parts in [[&whole[..], cut_off], [cut_off, &whole], [&whole, &events], [&packed, &whole]] {
        assert_fails(&import(&dir, &parts.concat()), "damaged or cut off");
    }
    let self_extracting = [b"#!/bin/sh\n", &whole[..]].concat();
    for bytes in [[&events[..], &whole].concat(), tar(&[("a", &events), ("b", &self_extracting)])] {
        assert_fails(&import(&dir, &bytes), "behind other data");
    }
}

#[test]
fn oversized_tar_entry_name_is_rejected() {
    let dir = test_dir();
    let bytes = zstd(&tar(&[(&"x".repeat(5 << 20), b"")]));
    assert_fails(&import(&dir, &bytes), "a header is too long");
}

#[test]
fn export_format_matches_file_extension() {
    let dir = test_dir();
    import(&dir, &ndjson(&notes()));
    for (ending, pack) in COMPRESSIONS {
        let name = format!("out.ndjson.{}", ending.to_uppercase());
        dir.ok(&format!("export --db store --out {name}"));
        assert_eq!(std::fs::read(dir.path(&name)).unwrap()[..3], pack(b"x")[..3], "{name}");
        dir.ok(&format!("import {name} --db {ending}"));
        assert_eq!(sorted(dir.export(ending)), sorted(dir.export("store")));
    }
    for name in ["a.zip", "a.7z", "a.tar", "a.tar.gz", "a.tgz", "a.br"] {
        assert_fails(&dir.run(&format!("export --db store --out {name}")), "does not write");
        assert!(!dir.path(name).exists());
    }
    assert_fails(
        &dir.run("export --db store --gzip --out a.xz"),
        "conflicts with the compression flag",
    );
}

#[test]
fn export_replaces_a_leftover_part_file_unless_it_is_being_written() {
    let dir = test_dir();
    import(&dir, &ndjson(&notes()));
    dir.write("out.part", "another export");
    let part = File::open(dir.path("out.part")).unwrap();
    part.set_permissions(Permissions::from_mode(0o644)).unwrap();
    part.lock().unwrap();
    assert_fails(&dir.run("export --db store --out out"), "another export is writing it");
    assert_eq!(fs::read_to_string(dir.path("out.part")).unwrap(), "another export");

    part.unlock().unwrap();
    dir.ok("export --db store --out out");
    assert_eq!(dir.path("out").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_to_string(dir.path("out")).unwrap().lines().count(), notes().len());
}

#[cfg(target_os = "linux")]
#[test]
fn export_to_a_full_disk_says_so_and_leaves_no_file() {
    let dir = test_dir();
    import(&dir, &ndjson(&notes()));
    for ending in ["ndjson", "gz", "zst", "xz", "bz2", "lz4"] {
        let part = dir.path(&format!("out.{ending}.part"));
        std::os::unix::fs::symlink("/dev/full", &part).unwrap();
        assert_fails(
            &dir.run(&format!("export --db store --out out.{ending}")),
            "the disk is full",
        );
        assert!(!part.is_symlink() && !dir.path(&format!("out.{ending}")).exists());
    }
}

/// An `LD_PRELOAD` shim that makes `fdatasync` and large writes fail with `ENOSPC`.
#[cfg(target_os = "linux")]
const FULL_DISK_SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t write(int fd, const void *from, size_t count) {
  if (fd > 2 && count >= 4096) { errno = ENOSPC; return -1; }
  return syscall(SYS_write, fd, from, count);
}

int fdatasync(int fd) { errno = ENOSPC; return -1; }
"#;

#[cfg(target_os = "linux")]
#[test]
fn import_and_backup_report_a_full_disk() {
    let dir = test_dir();
    let notes = notes();
    import(&dir, &ndjson(&notes[..1]));
    dir.write("more", ndjson(&notes));
    dir.write("full.c", FULL_DISK_SHIM);
    assert!(dir.command_of("cc", "-shared -fPIC -o full.so full.c").status().unwrap().success());
    for line in ["import more --db store", "backup copy --db store"] {
        let ran = CommandOutput::of(dir.command(line).env("LD_PRELOAD", dir.path("full.so")));
        assert_fails(&ran, "the disk is full");
    }
    assert!(!dir.path("copy/data.mdb").exists());
}

/// An `LD_PRELOAD` shim that reports a disk with one free block.
#[cfg(target_os = "linux")]
const SMALL_DISK_SHIM: &str = r#"
#include <sys/statvfs.h>

int statvfs(const char *path, struct statvfs *disk) {
  *disk = (struct statvfs){ .f_frsize = 4096, .f_bavail = 1 };
  return 0;
}
"#;

/// The store reports "full" before any write fails, and must not suggest raising `map_bytes`.
#[cfg(target_os = "linux")]
#[test]
fn low_disk_space_is_reported_as_full_disk_not_full_map() {
    let dir = test_dir();
    dir.write("input", ndjson(&notes()));
    dir.write("small.c", SMALL_DISK_SHIM);
    assert!(dir.command_of("cc", "-shared -fPIC -o small.so small.c").status().unwrap().success());
    let mut command = dir.command("import input --db store");
    let ran = CommandOutput::of(command.env("LD_PRELOAD", dir.path("small.so")));
    assert_fails(&ran, "the disk is full");
    assert!(!ran.stderr.contains("map_bytes"), "{ran:?}");
}

#[test]
fn zero_padding_is_accepted_but_does_not_hide_truncation() {
    let dir = test_dir();
    let events = ndjson(&notes());
    // bsdtar pads its output to 10,240-byte blocks when writing to a pipe.
    let padded = |bytes: &[u8]| [bytes, &vec![0; 10_240 - bytes.len() % 10_240]].concat();
    let archive = tar(&[("events.jsonl", &events)]);
    for (name, pack) in COMPRESSIONS {
        let packed = pack(&archive);
        let twice = [padded(&packed), packed.clone(), vec![0]].concat();
        for (bytes, read) in [(padded(&packed), 5), (twice, 10)] {
            let ran = import(&dir, &bytes);
            assert_eq!((ran.code, ran.count("read")), (0, read), "{name}: {ran:?}");
        }
        assert_fails(&import(&dir, &padded(&packed[..packed.len() / 2])), "cut off");
        assert_fails(&import(&dir, &[padded(&packed), b"more".to_vec()].concat()), "cut off");
    }
    let ran = import(&dir, &padded(&zip(&[("events.jsonl", &events)])));
    assert_eq!((ran.code, ran.count("read")), (0, 5), "{ran:?}");
}

/// The files of `haven backup`. Three of their five notes are public.
fn haven_files() -> [(&'static str, Vec<u8>); 5] {
    let notes = notes();
    let mut upload = Factory::new(7).draft(0).kind(24_242).tag(&["x", &"ab".repeat(32)]).build();
    upload["sig"] = json!("");
    [
        ("private.jsonl", ndjson(&notes[..1])),
        ("chat.jsonl", ndjson(&notes[1..2])),
        ("blossom.jsonl", ndjson(&[upload])),
        ("inbox.jsonl", ndjson(&notes[2..3])),
        ("outbox.jsonl", ndjson(&notes[3..])),
    ]
}

fn haven_backup() -> Vec<u8> {
    let files = haven_files();
    zip(&files.each_ref().map(|(name, content)| (*name, &content[..])))
}

#[test]
fn private_files_of_haven_are_skipped_however_they_are_packed() {
    let dir = test_dir();
    let files = haven_files();
    let long = "folder/".repeat(30);
    let repacked =
        files.each_ref().map(|(name, content)| (format!("{long}{name}.gz"), gzip(content)));
    dir.write("backup.zip", haven_backup());
    dir.write("nested.tgz", gzip(&tar(&[("backups/haven_backup.zip", &haven_backup())])));
    dir.write(
        "repacked.tar",
        tar(&repacked.each_ref().map(|(name, bytes)| (&name[..], &bytes[..]))),
    );
    files.iter().for_each(|(name, content)| dir.write(name, content));
    let unpacked = files.each_ref().map(|(name, _)| *name).join(" ");
    let public = sorted(notes()[2..].iter().map(id_of).collect());
    for (db, inputs) in ["backup.zip", "nested.tgz", "repacked.tar", &unpacked].iter().enumerate() {
        let ran = dir.ok(&format!("import {inputs} --strict --db {db}"));
        let stored = dir.ok(&format!("export --db {db}")).json_lines();
        assert_eq!(sorted(stored.iter().map(id_of).collect()), public, "{inputs}");
        assert!(ran.stderr.contains("only to its owner") && ran.stderr.contains("with --private"));
        assert_eq!(dir.run(&format!("import {inputs} --private --db {db}")).count("stored"), 2);
    }
    assert_fails(&dir.run("import private.jsonl --db alone"), "nothing was imported");

    // A `chat.jsonl` with no other haven files next to it is imported normally.
    std::fs::create_dir(dir.path("mine")).unwrap();
    dir.write("mine/chat.jsonl", &files[1].1);
    assert_eq!(dir.ok("import mine/chat.jsonl --db alone").count("stored"), 1);
}

#[test]
fn all_import_modes_list_each_archive_entry_in_the_summary() {
    let dir = test_dir();
    let with_log = [b"[INFO] done\n".to_vec(), ndjson(&notes()[4..])].concat();
    dir.write("haven.zip", haven_backup());
    let archive = tar(&[
        ("README", b"text"),
        ("._README", b"\0\x05"),
        ("empty", b""),
        ("haven.zip", &haven_backup()),
        ("logged", &with_log),
    ]);
    dir.write("all.tar", archive);
    let _running = dir.serve("running");
    let remote = dir.serve("remote");
    for flags in ["--db stopped", "--db running", &format!("--to {}", remote.url)] {
        let ran = dir.run(&format!("import all.tar {flags}"));
        assert_eq!(ran.code, 3);
        assert_eq!((ran.count("read"), ran.count("stored")), (5, 3), "{ran:?}");
        let listed: Vec<_> = ran.stderr.lines().skip_while(|line| *line != "in all.tar:").collect();
        let expected = [
            "in all.tar:",
            "  README: skipped, since it holds no event",
            "  ._README: skipped, since it is metadata",
            "  empty: skipped, since it is empty",
            "  haven.zip: unpacked",
            "  haven.zip/private.jsonl: skipped, since haven",
            "  haven.zip/chat.jsonl: skipped, since haven",
            "  haven.zip/blossom.jsonl: skipped, since it is haven's",
            "  haven.zip/inbox.jsonl: 1 read",
            "  haven.zip/outbox.jsonl: 2 read",
            "  logged: 2 read",
        ];
        assert!(listed.len() > expected.len(), "{ran:?}");
        for (line, expected) in listed.iter().zip(expected) {
            assert!(line.starts_with(expected), "{flags}: {line}");
        }
    }
    let mut command = dir.command("--temporary --seed haven.zip");
    let seeded =
        RelayProcess::start(command.env("TMPDIR", dir.path("")).args(["--set", "log=info"]));
    assert_eq!(seeded.client().query("all", &json!({})).len(), 3);
    let log = seeded.log();
    assert!(log.contains("outbox.jsonl: 2 read") && log.contains("give that to --seed"), "{log}");
}

#[test]
fn archive_entries_beyond_the_first_thousand_are_aggregated() {
    let dir = test_dir();
    let event = ndjson(&notes()[..1]);
    let mut entries = vec![("event.json", &event[..]); 1_002];
    entries.push(("private.jsonl", &event));
    let said = import(&dir, &tar(&entries)).stderr;
    assert_eq!(said.matches("event.json: 1 read").count(), 1_000);
    for words in ["2 more files: read", "these files: 2 read", "input: private.jsonl: skipped"] {
        assert!(said.contains(words), "{words}");
    }
}
