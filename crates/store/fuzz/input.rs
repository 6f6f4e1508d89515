//! Decodes fuzz input into events, and measures the work that they cause the admitter and
//! committer.

use serde_json::{Value, json};
use zeolite_proto::{EventParser, Timestamp, Verified};
use zeolite_store::{Admitted, Committer, Durability, Options, Work, open};
use zeolite_testkit::Factory;

/// The per-call work limits that `docs/internals/resource-bounds.md` documents.
const ADMITTER_MAX: PeakWork = PeakWork { lookups: 8_192, keys: 8_192, tags: 32_768, rows: 0 };
const COMMITTER_MAX: PeakWork = PeakWork { lookups: 0, keys: 65_536, tags: 0, rows: 4_096 };

/// The maximum number of events decoded from one input.
const EVENTS_MAX: usize = 24;
/// The maximum number of tags in an event.
const TAGS_MAX: usize = 7_200;

const NOW: u64 = 1_000;
const KINDS: [u16; 8] = [1, 0, 30_023, 5, 5, 62, 1059, 1984];

/// The peak value of each work counter in any single call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeakWork {
    pub(crate) lookups: u64,
    pub(crate) keys: u64,
    pub(crate) tags: u64,
    pub(crate) rows: u64,
}

impl PeakWork {
    fn record_peak(&mut self, work: Work) {
        self.lookups = self.lookups.max(work.lookups);
        self.keys = self.keys.max(work.keys);
        self.tags = self.tags.max(work.tags);
        self.rows = self.rows.max(work.rows);
    }

    fn is_within(self, max: Self) -> bool {
        self.lookups <= max.lookups
            && self.keys <= max.keys
            && self.tags <= max.tags
            && self.rows <= max.rows
    }
}

/// The work measured for one input.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) admitter: PeakWork,
    pub(crate) committer: PeakWork,
    /// The sum of all work counters over all calls.
    pub(crate) total: u64,
    /// The total size of the events as JSON.
    pub(crate) bytes: u64,
}

impl Cost {
    pub(crate) fn admit(&mut self, call: impl FnOnce() -> Admitted) -> Admitted {
        let (admitted, work) = Work::measure(call);
        self.admitter.record_peak(work);
        self.add(work);
        admitted
    }

    /// Commits and records the work. With `None`, the committer only continues its merges.
    pub(crate) fn commit(&mut self, committer: &mut Committer, admitted: Option<Admitted>) {
        let batches = admitted.into_iter().map(|admitted| admitted.pending).collect();
        let ((), work) = Work::measure(|| committer.commit(batches).expect("a commit"));
        self.committer.record_peak(work);
        self.add(work);
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.admitter.is_within(ADMITTER_MAX) && self.committer.is_within(COMMITTER_MAX)
    }

    fn add(&mut self, work: Work) {
        self.total += work.lookups + work.keys + work.tags + work.rows;
    }
}

/// Stores one event per five bytes (kind, author, tag type, tag count, whether tag values differ).
pub(crate) fn cost(data: &[u8]) -> Cost {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options =
        Options { durability: Durability::Fast, map_bytes: 1 << 30, ..Options::default() };
    let (_store, mut admitter, mut committer) = open(dir.path(), options).expect("a new store");
    let (mut factory, mut parser) = (Factory::unsigned(1), EventParser::new());
    let mut sent = Vec::new();
    let mut cost = Cost::default();
    for spec in data.as_chunks::<5>().0.iter().take(EVENTS_MAX) {
        let json = event(&mut factory, &sent, *spec);
        let text = json.to_string();
        cost.bytes += text.len() as u64;
        sent.push(json);
        let Ok(event) = parser.parse(&text) else { continue };
        let events = vec![Verified::trusted(event)];
        let admitted = cost.admit(|| admitter.admit(events, Timestamp(NOW)).expect("an admission"));
        cost.commit(&mut committer, Some(admitted));
        while admitter.has_unfinished_removals() {
            let admitted = cost.admit(|| admitter.expire(Timestamp(NOW), 512).expect("a slice"));
            cost.commit(&mut committer, Some(admitted));
        }
    }
    cost
}

fn event(factory: &mut Factory, sent: &[Value], spec: [u8; 5]) -> Value {
    let [kind, author, names, count, differ] = spec;
    let author = usize::from(author % 4);
    let count = (1_usize << (count % 14)).min(TAGS_MAX);
    let target = |at: usize| {
        let at = if differ % 2 == 0 { at } else { 0 };
        let known = sent.get((usize::from(names) / 4 + at) % sent.len().max(1));
        match (names % 4, known) {
            (0, Some(event)) => json!(["e", event["id"]]),
            (0, None) => json!(["e", format!("{at:064x}")]),
            (1, _) => json!(["a", format!("30023:{}:{at}", factory.pubkey(author))]),
            (2, _) => json!(["p", factory.pubkey(at % 8)]),
            _ => json!(["t", at.to_string()]),
        }
    };
    let mut tags: Vec<_> = (0..count).map(target).collect();
    let kind = KINDS[usize::from(kind) % KINDS.len()];
    tags[0] = match kind {
        62 => json!(["relay", "ALL_RELAYS"]),
        30_023 => json!(["d", (differ / 2).to_string()]),
        _ => tags[0].take(),
    };
    factory.draft(author).kind(kind).at(sent.len() as u64).tags(tags.into()).build()
}
