//! Integration tests for search, run against real stores.

#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]

mod kinds;
mod matching;
mod ranking;
mod recovery;
mod spellings;
mod tail;
mod visibility;

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use zeolite_proto::{Event, EventParser, Filter, Kind, PrivateKinds, Timestamp, Verified, Viewer};
use zeolite_search::{
    IndexOpener, Indexer, SearchIndex, SearchKinds, SearchRequest, SearchScan, default_kinds,
};
use zeolite_store::{
    Admitter, Committer, Durability, Options, ScanOptions, ScanState, SliceBudget, Store,
};
use zeolite_testkit::{Factory, id_of, temp_dir};

/// The default `created_at` of test events.
const TIME: u64 = 1_700_000_000;

fn private_kinds() -> Arc<PrivateKinds> {
    Arc::new(PrivateKinds::new([4, 1059, 1111].map(Kind), []))
}

/// The default kinds plus two private ones, as if the operator had listed those by mistake.
fn search_kinds() -> Arc<SearchKinds> {
    static KINDS: LazyLock<Arc<SearchKinds>> = LazyLock::new(|| {
        let kinds = default_kinds().into_iter().chain([4, 1059]).map(Kind);
        Arc::new(SearchKinds::new(kinds, private_kinds()))
    });
    Arc::clone(&KINDS)
}

fn parse(event: &Value) -> Event {
    EventParser::new().parse(&event.to_string()).unwrap()
}

fn request(filters: &[Value]) -> Arc<SearchRequest> {
    let filters = filters.iter().map(|filter| Filter::from_json(&filter.to_string()).unwrap());
    Arc::new(SearchRequest::new(&filters.collect(), &search_kinds()).unwrap())
}

fn ids<'a>(events: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    events.into_iter().map(id_of).collect()
}

fn profile(factory: &mut Factory, author: usize, name: &str) -> Value {
    factory.draft(author).kind(0).content(&json!({"name": name}).to_string()).build()
}

/// A store and its search index. The indexer runs only when the test calls `catch_up`.
struct Fixture {
    indexer: Indexer,
    index: Arc<SearchIndex>,
    store: Store,
    admitter: Admitter,
    committer: Committer,
    viewer: Arc<Viewer>,
    now: Timestamp,
    _dir: Option<TempDir>,
}

impl Fixture {
    fn with(events: &[Value]) -> Self {
        let dir = temp_dir();
        let mut fixture = Self::open(dir.path());
        fixture.add(events);
        Self { _dir: Some(dir), ..fixture }
    }

    fn open(dir: &Path) -> Self {
        let options =
            Options { durability: Durability::Fast, map_bytes: 1 << 28, ..Options::default() };
        let (store, admitter, committer) = zeolite_store::open(dir, options).unwrap();
        let (index, indexer) = IndexOpener::new(4).open(&store, search_kinds(), Duration::MAX);
        let (viewer, now) = (Viewer::anonymous(private_kinds()).into(), Timestamp(TIME));
        Self { indexer, index, store, admitter, committer, viewer, now, _dir: None }
    }

    fn add(&mut self, events: &[Value]) {
        let events = events.iter().map(parse).map(Verified::trusted).collect();
        let admitted = self.admitter.admit(events, self.now).unwrap();
        self.committer.commit(vec![admitted.pending]).unwrap();
    }

    fn catch_up(&mut self) {
        while self.indexer.step(self.now).unwrap() {}
        assert_eq!(self.index.indexed_through(), self.store.snapshot().unwrap().ceiling());
    }

    fn before_and_after_indexing(&mut self, mut check: impl FnMut(&Self)) {
        check(self);
        self.catch_up();
        check(self);
    }

    fn login(&mut self, key: &str) {
        self.viewer = self.viewer.with_login(key.parse().unwrap()).into();
    }

    fn find(&self, text: &str) -> Vec<String> {
        self.search(&[json!({"search": text})])
    }

    fn search(&self, filters: &[Value]) -> Vec<String> {
        self.run(&request(filters))
    }

    /// Runs the request in the shortest possible time slices, and returns the ids of the results.
    fn run(&self, request: &Arc<SearchRequest>) -> Vec<String> {
        let mut scan = SearchScan::new(&self.index, request, ScanOptions::default(), &self.viewer);
        let (mut found, budget) =
            (Vec::new(), SliceBudget { events_max: 3, time_max: Duration::ZERO });
        loop {
            let state = scan.slice(self.now, budget, &mut |_, event| {
                found.push(event.id().to_string());
                true
            });
            if state.unwrap() != ScanState::More {
                return found;
            }
        }
    }
}
