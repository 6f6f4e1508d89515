//! Syncs with a relay that shares no code with this project.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use zeolite_db::{Db, Error, Filter, Options, PubKey, Timestamp};
use zeolite_testkit::{Factory, PATIENCE, WsClient, eventually};

use crate::relay::relay;
use crate::{deletion, insert, notes, open, open_with, options, times};

/// Starts a TCP proxy to the relay. Returns its URL and a counter of its open connections.
fn counting_proxy(runtime: &Runtime, url: &str) -> (String, Arc<AtomicUsize>) {
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let own_url = format!("ws://{}", listener.local_addr().unwrap());
    let relay = url.strip_prefix("ws://").unwrap().to_owned();
    let open = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&open);
    runtime.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut relay = TcpStream::connect(&relay).await.unwrap();
            let counter = Arc::clone(&counter);
            counter.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(async move {
                _ = copy_bidirectional(&mut client, &mut relay).await;
                counter.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    (own_url, open)
}

/// The relay advertises no subscription limit, so the default of nine filters per socket applies.
#[test]
fn filters_and_syncs_of_one_url_share_connections() {
    for (windows, connections) in [(8, 1), (20, 3)] {
        let (runtime, _relay, url) = relay();
        let (proxy, open) = counting_proxy(&runtime, &url);
        let (_dir, db) = open_with(options());
        let window = |at: u64| Filter {
            since: Some(Timestamp(100 + 5 * at)),
            until: Some(Timestamp(104 + 5 * at)),
            ..Filter::new()
        };
        let old = db.sync(&proxy, (0..windows).map(window).collect::<Vec<_>>()).unwrap();
        eventually("the first sync is live", || old.is_live());
        assert_eq!(db.count(Filter::new()).unwrap(), 5 * windows);
        let new = db.sync(&proxy, Filter::new().limit(1)).unwrap();
        eventually("the second sync is live", || new.is_live());
        eventually("they share", || open.load(Ordering::SeqCst) == connections);
        assert!(old.progress().iter().all(|progress| progress.counts.connections == 1));

        drop(old);
        WsClient::connect(&url).publish_all(&notes(300..301));
        eventually("the other follows", || times(&db.query(Filter::new()).unwrap())[0] == 300);
        drop(new);
        eventually("all are closed", || open.load(Ordering::SeqCst) == 0);
    }
}

#[test]
fn deletions_take_effect_although_they_fail_the_filter() {
    let (_runtime, _relay, url) = relay();
    let (_dir, db) = open();
    let filter = Filter::new().until(Timestamp(102));
    let sync = db.sync(&url, &filter).unwrap();
    eventually("the sync is live", || sync.is_live());
    let mut client = WsClient::connect(&url);
    client.publish_all(&[deletion(&notes(150..151)), deletion(&notes(102..103))]);
    eventually("a live deletion holds", || times(&db.query(&filter).unwrap()) == [101, 100]);

    drop(sync);
    client.publish(&deletion(&notes(101..102)));
    let _sync = db.sync(&url, &filter).unwrap();
    eventually("a missed deletion holds", || times(&db.query(&filter).unwrap()) == [100]);
    assert_eq!(db.count(Filter::new().kinds([5])).unwrap(), 2);
}

#[test]
fn event_that_several_relays_offer_is_downloaded_once() {
    let relays = [relay(), relay(), relay()];
    let (_dir, db) = open();
    let syncs = relays.each_ref().map(|(_, _, url)| db.sync(url, Filter::new()).unwrap());
    eventually("all are live", || syncs.iter().all(|sync| sync.is_live()));
    assert_eq!(db.count(Filter::new()).unwrap(), 100);
    let duplicates: u64 = syncs.iter().map(|sync| sync.progress()[0].counts.duplicate).sum();
    assert_eq!(duplicates, 0);
}

#[test]
fn synced_feed_fills_to_limit_then_follows_new_events_and_deletions() {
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
fn wait_until_live_returns_after_backfill() {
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
fn limit_applies_across_all_chunks_of_a_long_filter() {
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
fn removal_is_recorded_for_later_syncs() {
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
