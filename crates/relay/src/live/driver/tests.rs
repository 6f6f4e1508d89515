//! Which of the admitter's messages are delivered on its thread. The fan-out's thread is played by
//! the tests.

use std::time::Duration;

use zeolite_proto::{EventParser, Filter, SubId};
use zeolite_session::SubKey;
use zeolite_testkit::Factory;

use super::*;
use crate::conn::Conn;
use crate::limits::{INLINE_EVENTS_MAX, PRIORITY_RECIPIENTS_MAX};
use crate::live::fanout::FanoutLimits;
use crate::live::subscription::Subscription;

struct Fixture {
    stage: Stage<FanoutStage>,
    output: AdmitterOutput,
    inbox: Inbox,
    waiting: Arc<DeferredChanges>,
    factory: Factory,
    last: u64,
}

impl Fixture {
    fn new() -> Self {
        let limits = FanoutLimits {
            recent_bytes_max: 1 << 20,
            lag_events_max: 1_000,
            lag_max: Duration::MAX,
            direct_writes_max: 4,
            steps_max: 1_000,
        };
        let fanout = Fanout::new(limits, Arc::default(), Seq::ZERO);
        let (waiting, newest) = (Arc::default(), watch::Sender::new(Seq::ZERO));
        let stage = FanoutStage::new(fanout, Arc::clone(&waiting), newest, |_| {}, Arc::default());
        let stage = Stage::new(stage);
        let (sender, receiver) = mpsc::channel(100);
        let output = AdmitterOutput::new(sender, &stage);
        let (inbox, factory) = (Inbox::new(receiver), Factory::unsigned(1));
        Self { stage, output, inbox, waiting, factory, last: 0 }
    }

    /// Adds a subscriber, whose attach waits for the fan-out's next message.
    fn subscribe(&self, id: u64, kind: u16) -> Arc<Conn> {
        let filter = Filter::from_json(&format!(r#"{{"kinds":[{kind}]}}"#)).expect("a filter");
        let (conn, sub) = (Conn::for_tests(id), SubId::new("s").expect("a name"));
        let subscription =
            Subscription::new(Arc::clone(&conn), SubKey(id), sub, [filter].into(), &Arc::default());
        let attach =
            FanoutInput::Attach { subscription, stored_seq: Seq(self.last), ephemeral_seq: 0 };
        assert!(self.waiting.try_defer(attach).is_none());
        conn
    }

    /// Admits a batch of events, whose contents are their seqs.
    fn admit(&mut self, kind: u16, events: usize) {
        let event = |_| {
            self.last += 1;
            let json = self.factory.draft(0).kind(kind).content(&self.last.to_string()).json();
            (Seq(self.last), EventParser::new().parse(&json).expect("an event"))
        };
        let batch = (0..events).map(event).collect();
        self.output.send(FanoutInput::Admitted(batch, Vec::new()));
    }

    fn run_thread(&mut self) {
        let message = self.inbox.try_next().expect("a message was queued");
        self.stage.lock().run_until_idle(message, &mut self.inbox);
    }
}

fn received(conn: &Conn) -> Vec<u64> {
    let messages = conn.read_messages();
    messages.iter().filter_map(|message| message[2]["content"].as_str()?.parse().ok()).collect()
}

#[test]
fn lone_event_reaches_subscriber_whose_attach_was_deferred() {
    let mut fixture = Fixture::new();
    let first = fixture.subscribe(1, 1);
    fixture.admit(1, 1);
    let second = fixture.subscribe(2, 1);
    fixture.admit(1, 1);
    assert_eq!((received(&first), received(&second)), (vec![1, 2], vec![2]));
    assert!(fixture.inbox.try_next().is_none());
}

#[test]
fn broadcast_is_left_to_the_thread_and_not_overtaken() {
    let mut fixture = Fixture::new();
    let ids = 1..=PRIORITY_RECIPIENTS_MAX as u64 + 1;
    let audience: Vec<_> = ids.map(|id| fixture.subscribe(id, 1)).collect();
    let single = fixture.subscribe(100, 7);
    fixture.admit(7, 1);
    assert_eq!(received(&single), [1]);

    fixture.admit(1, 1);
    fixture.admit(7, 1);
    assert_eq!((received(&audience[0]), received(&single)), (vec![], vec![]));
    fixture.run_thread();
    assert_eq!((received(&audience[0]), received(&single)), (vec![2], vec![3]));

    fixture.admit(7, 1);
    assert_eq!(received(&single), [4]);
}

#[test]
fn large_batch_is_left_to_the_thread() {
    let mut fixture = Fixture::new();
    let conn = fixture.subscribe(1, 1);
    fixture.admit(1, INLINE_EVENTS_MAX + 1);
    assert!(received(&conn).is_empty());
    fixture.run_thread();
    assert_eq!(received(&conn).len(), INLINE_EVENTS_MAX + 1);
}

#[test]
fn event_is_not_delivered_ahead_of_one_that_the_thread_has_just_received() {
    let mut fixture = Fixture::new();
    let conn = fixture.subscribe(1, 1);
    fixture.admit(7, INLINE_EVENTS_MAX + 1);
    let in_hand = fixture.inbox.wait().unwrap();
    fixture.admit(1, 1);
    assert!(received(&conn).is_empty());
    fixture.stage.lock().run_until_idle(in_hand, &mut fixture.inbox);
    assert_eq!(received(&conn), [fixture.last]);
}
