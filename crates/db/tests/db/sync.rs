//! Syncs with a relay that shares no code with this project.

use tokio::time::timeout;
use zeolite_db::{Db, Error, Filter, Options, PubKey};
use zeolite_testkit::{Factory, PATIENCE, WsClient, eventually};

use crate::relay::relay;
use crate::{deletion, insert, notes, open, open_with, options, times};

#[test]
fn feed_gets_its_limit_then_new_events_and_deletions() {
    let ((_runtime, _relay, url), (dir, db)) = (relay(), open());
    let author: PubKey = Factory::new(1).pubkey(0).parse().unwrap();
    let feed = db.live(Filter::new().kinds([1]).authors([author]).limit(3)).unwrap();
    let sync = db.sync(&url, feed.filters()).unwrap();
    eventually("the sync is live", || sync.is_live());
    assert_eq!(times(&db.query(Filter::new()).unwrap()), [199, 198, 197]);
    WsClient::connect(&url).publish_all(&[notes(200..201).remove(0), deletion(&notes(199..200))]);
    eventually("the feed follows", || times(&feed.events()) == [200, 198, 197]);
    drop((sync, db));
    Db::open(&dir).expect("the sync has released the store");
}

#[test]
fn only_missing_events_are_downloaded_and_none_is_uploaded() {
    let ((_runtime, _relay, url), (_dir, db)) = (relay(), open());
    insert(&db, &notes(90..160));
    let sync = db.sync(&url, [Filter::new(), Filter::new().kinds([])]).unwrap();
    eventually("the sync is live", || sync.is_live());
    let progress = sync.progress().remove(0);
    assert_eq!((progress.method, progress.counts.need), (Some("negentropy"), 40));
    assert_eq!((db.count(Filter::new()).unwrap(), progress.counts.sent), (110, 0));
}

#[test]
fn waiting_until_live_ends_when_the_stored_events_are_here() {
    let (runtime, _relay, url) = relay();
    let (_dir, db) = open();
    let sync = db.sync(&url, [Filter::new().kinds([]), Filter::new()]).unwrap();
    runtime.block_on(async { timeout(PATIENCE, sync.wait_until_live()).await }).unwrap().unwrap();
    assert_eq!(db.count(Filter::new()).unwrap(), 100);
}

#[test]
fn waiting_until_live_fails_when_the_database_stops() {
    let (runtime, _relay, url) = relay();
    let (_dir, db) = open();
    let _observer = db.observe_with(|_| panic!("a bug of the application"));
    let sync = db.sync(&url, Filter::new()).unwrap();
    let waited = runtime.block_on(async { timeout(PATIENCE, sync.wait_until_live()).await });
    assert!(matches!(waited, Ok(Err(Error::Closed | Error::Sync { .. }))), "{waited:?}");
}

#[test]
fn filter_of_many_authors_is_copied_and_followed() {
    let ((_runtime, _relay, url), (_dir, db)) = (relay(), open());
    let mut factory = Factory::new(1);
    let authors: Vec<PubKey> = (0..1000).map(|at| factory.pubkey(at).parse().unwrap()).collect();
    let sync = db.sync(&url, Filter::new().kinds([1]).authors(authors)).unwrap();
    eventually("the sync is live", || sync.is_live());
    WsClient::connect(&url).publish_all(&notes(200..201));
    eventually("the sync follows", || db.count(Filter::new()).unwrap() == 101);
    assert!(!sync.progress()[0].is_incomplete());
}

#[test]
fn limit_holds_for_all_pieces_of_a_long_filter_together() {
    let ((_runtime, _relay, url), (_dir, db)) = (relay(), open());
    let mut factory = Factory::new(1);
    let others: Vec<_> = (1..400).map(|at| factory.note(at, 1000 + at as u64, "")).collect();
    WsClient::connect(&url).publish_all(&others);
    let authors: Vec<PubKey> = (0..3000).map(|at| factory.pubkey(at).parse().unwrap()).collect();
    let sync = db.sync(&url, Filter::new().kinds([1]).authors(authors).limit(3)).unwrap();
    eventually("the sync is live", || sync.is_live());
    assert_eq!(times(&db.query(Filter::new()).unwrap()), [1399, 1398, 1397]);
}

#[test]
fn removal_is_noted_for_later_syncs() {
    let ((_runtime, _relay, url), (dir, db)) = (relay(), open());
    let sync = db.sync(&url, Filter::new()).unwrap();
    eventually("the sync is live", || sync.is_live());
    assert_eq!(db.remove(Filter::new().limit(1)).unwrap(), 1);
    assert_eq!(std::fs::read_to_string(dir.path().join("mirrors/removed")).unwrap(), "199 199\n");
}

#[test]
fn sync_into_too_small_database_becomes_live() {
    let (_runtime, _relay, url) = relay();
    let (_dir, db) = open_with(Options { bytes_max: Some(5000), ..options() });
    let sync = db.sync(&url, Filter::new()).unwrap();
    eventually("the sync is live", || sync.is_live());
    let kept = times(&db.query(Filter::new()).unwrap());
    assert!(kept.len() < 30 && kept[0] == 199, "{kept:?}");
}

#[test]
fn bad_url_and_unreachable_relay_are_reported() {
    let (_dir, db) = open();
    assert!(matches!(db.sync("ftp://relay", Filter::new()), Err(Error::Sync { .. })));
    let sync = db.sync("ws://127.0.0.1:1", [Filter::new(), Filter::new().limit(1)]).unwrap();
    eventually("both report", || sync.progress().iter().all(|one| one.trouble.is_some()));
}
