//! Feeds and observers: waking, threads, large removals and failures.

use std::sync::mpsc;
use std::thread;

use tokio::time::timeout;
use zeolite_db::{Change, Error, Filter};
use zeolite_testkit::{Factory, PATIENCE};

use crate::{deletion, insert, notes, open, open_at, times};

#[test]
fn sleeping_reader_is_woken_once_and_gets_one_difference() {
    let (_dir, db) = open();
    let feed = db.live(Filter::new().limit(2)).unwrap();
    let (mut rows, (wake, woken)) = (feed.events(), mpsc::channel());
    feed.on_change(move || wake.send(()).unwrap());
    for round in [0..10, 10..20] {
        notes(round.clone()).chunks(1).for_each(|note| _ = insert(&db, note));
        assert_eq!(woken.try_iter().count(), 1);
        feed.poll().unwrap().apply(&mut rows);
        assert_eq!((times(&rows), feed.poll()), (vec![round.end - 1, round.end - 2], None));
    }
}

#[tokio::test]
async fn timer_removes_expired_row_and_closing_ends_the_feed() {
    let (_dir, db, set_clock) = open_at(10);
    insert(&db, &notes(1..2));
    db.insert(Factory::new(1).draft(0).at(2).tag(&["expiration", "11"]).json()).unwrap();
    let feed = db.live(Filter::new().limit(1)).unwrap();
    let mut rows = feed.events();
    set_clock(11);
    timeout(PATIENCE, feed.changed()).await.unwrap().unwrap().apply(&mut rows);
    assert_eq!(times(&rows), [1]);
    let waiting = tokio::spawn(async move { feed.changed().await });
    tokio::task::yield_now().await;
    drop(db);
    assert_eq!(timeout(PATIENCE, waiting).await.unwrap().unwrap(), None);
}

#[test]
fn feeds_opened_during_writes_miss_nothing() {
    let (_dir, db) = open();
    let filters = [20, 1000].map(|limit| Filter::new().kinds([1]).limit(limit));
    let write = |first: u64| {
        let mut feeds = Vec::new();
        for pair in notes(first..first + 100).chunks(2) {
            assert_eq!(insert(&db, pair), ["stored"; 2]);
            assert_eq!(
                insert(&db, &[deletion(&pair[1..]), pair[0].clone()]),
                ["stored", "duplicate"]
            );
            feeds.extend(filters.iter().map(|filter| db.live(filter).unwrap()));
        }
        feeds
    };
    let feeds = thread::scope(|scope| {
        let threads = [0, 100, 200, 300].map(|first| scope.spawn(move || write(first)));
        threads.map(|thread| thread.join().unwrap())
    });
    for feed in feeds.iter().flatten() {
        assert_eq!(times(&feed.events()), times(&db.query(feed.filters()).unwrap()));
    }
}

#[test]
fn large_deletion_is_fully_applied_when_insert_returns() {
    let (_dir, db) = open();
    let notes = notes(0..1600);
    insert(&db, &notes);
    let feed = db.live(Filter::new().kinds([1]).limit(2)).unwrap();
    let all = db.live(Filter::new().kinds([1])).unwrap();
    assert_eq!(insert(&db, &[deletion(&notes[800..])]), ["stored"]);
    assert_eq!((times(&feed.events()), all.events().len()), (vec![799, 798], 800));
    db.insert(Factory::new(1).draft(0).kind(62).tag(&["relay", "ALL_RELAYS"]).json()).unwrap();
    assert_eq!((feed.events(), all.events()), (vec![], vec![]));
}

#[tokio::test]
async fn observer_gets_each_change_with_its_cause() {
    let (_dir, db, set_clock) = open_at(10);
    let observer = db.observe_with(|event| event.created_at().0 < 10);
    let (mut factory, notes) = (Factory::new(1), notes(1..3));
    insert(&db, &notes);
    insert(&db, &[deletion(&notes[..1])]);
    assert_eq!(db.remove(Filter::new().kinds([1])).unwrap(), 1);
    for (kind, time) in [(0, 3), (0, 4), (20_001, 5)] {
        db.insert(factory.draft(0).kind(kind).at(time).json()).unwrap();
    }
    db.insert(factory.draft(0).kind(62).tag(&["relay", "ALL_RELAYS"]).json()).unwrap();
    db.insert(factory.draft(1).at(6).tag(&["expiration", "11"]).json()).unwrap();
    set_clock(11);
    db.expire().unwrap();
    drop(db);
    let mut seen = Vec::new();
    while let Some(change) = observer.next().await.unwrap() {
        seen.push(match change {
            Change::Added(new) => format!("+{}", new.created_at()),
            Change::Replaced { old, new } => format!("{}>{}", old.created_at(), new.created_at()),
            Change::Removed { event, cause } => format!("{cause:?} {}", event.created_at()),
        });
    }
    assert_eq!(
        seen.join(", "),
        "+1, +2, Deleted 1, Evicted 2, +3, 3>4, +5, Vanished 4, +6, Expired 6"
    );
}

#[test]
fn unread_observer_reports_what_it_missed_and_continues() {
    let (_dir, db) = open();
    let observer = db.observe(Filter::new()).unwrap();
    let event = Factory::new(1).draft(0).kind(20_001).json();
    db.insert_all(std::iter::repeat_n(&event, 16_384 + 3)).unwrap();
    assert!(matches!(observer.poll(), Err(Error::Lagged(3))));
    assert_eq!(std::iter::from_fn(|| observer.poll().unwrap()).count(), 16_384);
}

#[test]
fn callback_can_read_but_not_write() {
    let (_dir, db) = open();
    let (feed, inner, (report, reported)) =
        (db.live(Filter::new()).unwrap(), db.clone(), mpsc::channel());
    feed.events();
    feed.on_change(move || {
        report.send((inner.live(Filter::new()).unwrap().events().len(), inner.expire())).unwrap();
    });
    insert(&db, &notes(0..1));
    assert!(matches!(reported.try_recv(), Ok((1, Err(Error::WriteInCallback)))));
}

#[tokio::test]
async fn panic_in_callback_leaves_nobody_waiting() {
    let (_dir, db) = open();
    let observer = db.observe_with(|_| panic!("a bug of the application"));
    assert!(matches!(db.insert(notes(0..1)[0].to_string()), Err(Error::Closed)));
    assert_eq!(observer.next().await.unwrap(), None);
    assert!(matches!(db.expire(), Err(Error::Closed)));
}
