//! Feeds, observers and consumers as streams. Most tests poll by hand, without a runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use futures_util::{Stream, StreamExt};
use tokio::time::timeout;
use zeolite_db::{Change, Error, Filter};
use zeolite_testkit::{Factory, PATIENCE};

use crate::{insert, notes, open, times};

/// Counts how often it is woken.
#[derive(Default)]
struct Task(AtomicUsize);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl Task {
    fn new() -> Arc<Self> {
        Arc::default()
    }

    fn poll<S: Stream + Unpin>(self: &Arc<Self>, stream: &mut S) -> Poll<Option<S::Item>> {
        stream.poll_next_unpin(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }

    #[track_caller]
    fn item<S: Stream + Unpin>(self: &Arc<Self>, stream: &mut S) -> S::Item {
        let Poll::Ready(Some(item)) = self.poll(stream) else { panic!("the stream has no item") };
        item
    }

    fn wakes(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

#[test]
fn feed_gives_its_rows_and_then_wakes_once_for_each_difference() {
    let (_dir, db) = open();
    insert(&db, &notes(0..3));
    let mut feed = db.live(Filter::new().limit(2)).unwrap();
    let task = Task::new();
    let mut rows = Vec::new();
    task.item(&mut feed).apply(&mut rows);
    assert_eq!(times(&rows), [2, 1]);
    for round in 1..4 {
        assert!(task.poll(&mut feed).is_pending());
        let time = 10 * round as u64;
        insert(&db, &notes(time..time + 1));
        insert(&db, &notes(time + 1..time + 2));
        assert_eq!(task.wakes(), round);
        task.item(&mut feed).apply(&mut rows);
        assert_eq!(times(&rows), [time + 1, time]);
    }
}

#[test]
fn only_the_task_that_polled_last_is_woken() {
    let (_dir, db) = open();
    let mut feed = db.live(Filter::new()).unwrap();
    let first = Task::new();
    let second = Task::new();
    assert!(first.poll(&mut feed).is_pending());
    assert!(second.poll(&mut feed).is_pending());
    insert(&db, &notes(0..1));
    assert_eq!((first.wakes(), second.wakes()), (0, 1));
}

#[test]
fn closing_wakes_and_ends_waiting_streams() {
    let (_dir, db) = open();
    let mut feed = db.live(Filter::new()).unwrap();
    let mut changes = db.observe(Filter::new()).unwrap().into_stream();
    let task = Task::new();
    assert!(task.poll(&mut feed).is_pending());
    assert!(task.poll(&mut changes).is_pending());
    drop(db);
    assert_eq!(task.wakes(), 2);
    assert_eq!(task.poll(&mut feed), Poll::Ready(None));
    assert!(matches!(task.poll(&mut changes), Poll::Ready(None)));
}

#[tokio::test]
async fn feed_follows_another_thread_up_to_its_last_write() {
    let (_dir, db) = open();
    let feed = db.live(Filter::new().limit(3)).unwrap();
    let writer = thread::spawn(move || {
        for note in notes(0..200) {
            db.insert(note.to_string()).unwrap();
        }
    });
    let mut rows = Vec::new();
    for diff in timeout(PATIENCE, feed.collect::<Vec<_>>()).await.unwrap() {
        diff.apply(&mut rows);
    }
    writer.join().unwrap();
    assert_eq!(times(&rows), [199, 198, 197]);
}

#[test]
fn observer_stream_continues_after_lagging_and_ends_after_its_last_change() {
    let (_dir, db) = open();
    let mut changes = db.observe(Filter::new()).unwrap().into_stream();
    let task = Task::new();
    assert!(task.poll(&mut changes).is_pending());
    let event = Factory::new(1).draft(0).kind(20_001).json();
    db.insert_all(std::iter::repeat_n(&event, 16_384 + 1)).unwrap();
    assert_eq!(task.wakes(), 1);
    drop(db);
    assert!(matches!(task.item(&mut changes), Err(Error::Lagged(1))));
    for _ in 0..16_384 {
        assert!(matches!(task.item(&mut changes), Ok(Change::Added(_))));
    }
    assert!(matches!(task.poll(&mut changes), Poll::Ready(None)));
}

#[test]
fn consumer_stream_waits_for_matches_and_records_what_is_done() {
    let (_dir, db) = open();
    let open_stream = || db.consumer("test", Filter::new().kinds([1])).unwrap().into_stream();
    let mut events = open_stream();
    let task = Task::new();
    assert!(task.poll(&mut events).is_pending());
    db.insert(Factory::new(1).draft(0).kind(7).json()).unwrap();
    assert!(task.poll(&mut events).is_pending());
    let wakes = task.wakes();
    insert(&db, &notes(1..3));
    assert_eq!(task.wakes(), wakes + 1);
    let first = task.item(&mut events).unwrap();
    events.done(&first).unwrap();
    let second = task.item(&mut events).unwrap();
    assert_eq!(times(&[first.event, second.event.clone()]), [1, 2]);
    drop(events);
    assert_eq!(task.item(&mut open_stream()).unwrap().event, second.event);
}

#[tokio::test]
async fn consumer_stream_ends_when_a_callback_has_panicked() {
    let (_dir, db) = open();
    let events = db.consumer("test", Filter::new().kinds([7])).unwrap().into_stream();
    let _observer = db.observe_with(|_| panic!("a bug of the application"));
    assert!(matches!(db.insert(notes(0..1)[0].to_string()), Err(Error::Closed)));
    assert_eq!(timeout(PATIENCE, events.count()).await.unwrap(), 0);
}
