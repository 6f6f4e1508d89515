//! Fuzzes the journal's reader with edits to the journal of a killed store.
//!
//! Whatever the edits, the store must either refuse to open because of its journal, or pass `check`
//! and hold what it held after one of its commits. Only an edit to the end of the journal may cost
//! commits without a refusal, because it looks like a write that was cut short.
//!
//! An input with an odd first byte also forges the checksums, to reach the code behind them. Reading
//! such a journal may return anything, but must not panic.
#![no_main]

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use serde_json::Value;
use zeolite_proto::{EventParser, EventRef, Seq, Timestamp, Verified};
use zeolite_store::{
    DATA_FILE, Durability, JOURNAL_FILE, OpenError, Options, SliceBudget, Store, open,
};
use zeolite_testkit::Factory;

const PAGE_BYTES: usize = 4_096;
const CHECKSUM_BYTES: usize = 4;

/// The log's records, with their seqs.
type Log = Vec<(Seq, Vec<u8>)>;

struct KilledStore {
    data: Vec<u8>,
    journal: Vec<u8>,
    /// The log before the first journaled commit, and after each one.
    states: Vec<Log>,
    /// The offset of each entry, and that of its checksum.
    entries: Vec<(usize, usize)>,
}

static KILLED: LazyLock<KilledStore> = LazyLock::new(killed_store);

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Some((mode, edits)) = data.split_first() else { return };
    let is_forged = mode % 2 == 1;
    let journal = edited_journal(edits, is_forged);
    let dir = tempfile::tempdir().expect("a temporary directory");
    fs::write(dir.path().join(DATA_FILE), &KILLED.data).expect("room for the data file");
    fs::write(dir.path().join(JOURNAL_FILE), &journal).expect("room for the journal");

    let read_only = Store::open_read_only(dir.path()).map(|store| log_of(&store));
    if !is_forged {
        check_replay(dir.path(), &journal, read_only.ok());
    }
});

fn check_replay(dir: &Path, journal: &[u8], read_only: Option<Log>) {
    let (store, ..) = match open(dir, options()) {
        Ok(opened) => opened,
        Err(OpenError::Journal(_)) => return assert!(journal != KILLED.journal),
        Err(error) => panic!("{error}"),
    };
    let log = log_of(&store);
    let commits = KILLED.states.iter().position(|state| *state == log).expect("an earlier state");
    // The first entry after the header is the first commit.
    for (start, checksum) in &KILLED.entries[1 + commits..] {
        let entry = *start..checksum + CHECKSUM_BYTES;
        assert!(journal[entry.clone()] != KILLED.journal[entry], "an intact entry was ignored");
    }
    assert!(read_only == Some(log), "a reader saw other events than the replay");
    let report = store.check(&mut |_| {}).expect("a check");
    assert!(report.is_clean(), "{report:?}");
}

/// Applies one edit for every five bytes: its type, a page, an offset in that page, and a value.
fn edited_journal(edits: &[u8], is_forged: bool) -> Vec<u8> {
    let mut journal = KILLED.journal.clone();
    let pages = KILLED.entries.last().expect("entries").1 / PAGE_BYTES + 2;
    let mut length = journal.len();
    for &[edit, page, low, high, value] in edits.as_chunks().0 {
        let page = usize::from(page) % pages * PAGE_BYTES;
        let at = page + usize::from(u16::from_le_bytes([low, high])) % PAGE_BYTES;
        let other_page = usize::from(value) % pages * PAGE_BYTES;
        match edit % 16 {
            0 => length = at,
            1 => journal[at..page + PAGE_BYTES].fill(value),
            2 => journal.copy_within(page..page + PAGE_BYTES, other_page),
            _ => journal[at] = value,
        }
    }
    for &(start, end) in KILLED.entries.iter().filter(|_| is_forged) {
        let checksum = crc32fast::hash(&journal[start..end]).to_le_bytes();
        journal[end..][..CHECKSUM_BYTES].copy_from_slice(&checksum);
    }
    journal.truncate(length);
    journal
}

fn options() -> Options {
    Options { durability: Durability::Durable, map_bytes: 1 << 28, ..Options::default() }
}

fn log_of(store: &Store) -> Log {
    let mut log = Vec::new();
    let mut push = |seq, event: EventRef<'_>| {
        log.push((seq, event.record().to_vec()));
        true
    };
    store.read_log(Seq::ZERO, Seq(u64::MAX), SliceBudget::UNLIMITED, &mut push).expect("a read");
    log
}

/// Commits that add events, replace one, and delete by id and by address.
fn commits() -> Vec<Vec<Value>> {
    let mut factory = Factory::unsigned(1);
    let mut event = |kind, at, tag: &[&str], bytes: usize| {
        factory.draft(0).kind(kind).at(at).tag(tag).content(&"x ".repeat(bytes / 2)).build()
    };
    let (old_note, note) = (event(1, 1, &["t", "a"], 10), event(1, 2, &["t", "b"], 6_000));
    let text = |event: &Value, field: &str| event[field].as_str().expect("a string").to_owned();
    let address = format!("30023:{}:a", text(&note, "pubkey"));
    vec![
        vec![old_note.clone(), event(0, 1, &["t", "a"], 10)],
        vec![note.clone(), event(30_023, 2, &["d", "a"], 100)],
        vec![event(0, 3, &["t", "a"], 10)],
        vec![event(5, 4, &["e", &text(&old_note, "id")], 0)],
        vec![event(5, 5, &["a", &address], 0), event(5, 5, &["e", &text(&note, "id")], 0)],
        vec![event(1, 6, &["expiration", "4000000000"], 10)],
    ]
}

/// Makes the first commit in LMDB and the others in the journal, and reads the files while they are
/// still open.
fn killed_store() -> KilledStore {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (store, mut admitter, mut committer) = open(dir.path(), options()).expect("a new store");
    let mut states = Vec::new();
    for events in commits() {
        let parse = |json: &Value| EventParser::new().parse(&json.to_string()).expect("an event");
        let events = events.iter().map(parse).map(Verified::trusted).collect();
        let batches = vec![admitter.admit(events, Timestamp(10)).expect("admission").pending];
        if states.is_empty() {
            committer.commit(batches).expect("a commit");
        } else {
            committer.commit_via_journal(batches).expect("a commit");
        }
        states.push(log_of(&store));
    }
    let read = |name| fs::read(dir.path().join(name)).expect("one of the store's files");
    let (data, journal) = (read(DATA_FILE), read(JOURNAL_FILE));
    let entries = entries_of(&journal);
    assert!(entries.len() >= states.len(), "every commit but the first is in the journal");
    KilledStore { data, journal, states, entries }
}

/// Finds the entries without parsing them: each begins like the header, and ends with its CRC-32.
fn entries_of(journal: &[u8]) -> Vec<(usize, usize)> {
    let starts = (0..journal.len()).step_by(PAGE_BYTES);
    let starts = starts.filter(|start| journal[*start..].starts_with(&journal[..8]));
    let with_checksum = |start: usize| {
        let is_checksum = |end: &usize| {
            journal[*end..].starts_with(&crc32fast::hash(&journal[start..*end]).to_le_bytes())
        };
        (start, (start + 8..).find(is_checksum).expect("a checksum"))
    };
    starts.map(with_checksum).collect()
}
