//! The trait of nostr-sdk 0.45. The tests of 0.44 cover the behaviour that both share.

use nostr_database_0_45::prelude::{
    DatabaseEventStatus, Event, Filter, IntoNostrDatabase, Kind, RejectedReason, SaveEventStatus,
};
use serde_json::Value;
use zeolite_testkit::Factory;

use crate::{deletion, notes, open};

fn to_sdk(event: &Value) -> Event {
    Event::from_json(event.to_string()).unwrap()
}

#[tokio::test]
async fn events_are_saved_read_and_deleted() {
    let ((_dir, db), mut factory, notes) = (open(), Factory::new(1), notes(0..4));
    let db = db.into_nostr_database();
    let tagged = factory.draft(1).at(9).tag(&["t", "tea"]).content("Green tea").build();
    for (event, rejected) in [
        (&notes[0], None),
        (&notes[1], None),
        (&notes[2], None),
        (&tagged, None),
        (&notes[0], Some(RejectedReason::Duplicate)),
        (&deletion(&notes[2..]), None),
        (&notes[3], Some(RejectedReason::Deleted)),
        (&factory.draft(2).kind(62).tag(&["relay", "ALL_RELAYS"]).build(), None),
        (&factory.draft(2).at(1).build(), Some(RejectedReason::Vanished)),
    ] {
        let expected = rejected.map_or(SaveEventStatus::Success, SaveEventStatus::Rejected);
        assert_eq!(db.save_event(&to_sdk(event)).await.unwrap(), expected, "{event}");
    }
    assert_eq!(db.check_id(&to_sdk(&notes[2]).id).await.unwrap(), DatabaseEventStatus::Deleted);

    let all_notes = Filter::new().kind(Kind::TextNote);
    let newest = db.query(all_notes.clone().limit(2)).await.unwrap();
    assert!(newest.iter().eq(&[to_sdk(&tagged), to_sdk(&notes[1])]), "{newest:?}");
    assert!(newest.iter().all(|event| event.verify().is_ok()));
    assert_eq!(db.event_by_id(&to_sdk(&tagged).id).await.unwrap(), Some(to_sdk(&tagged)));
    assert_eq!(db.negentropy_items(all_notes.clone()).await.unwrap().len(), 3);
    assert_eq!(db.count(Filter::new().hashtag("tea").search("green")).await.unwrap(), 1);

    db.delete(Filter::new().hashtag("tea")).await.unwrap();
    assert_eq!(db.count(all_notes).await.unwrap(), 2);
    db.wipe().await.unwrap();
    assert_eq!(db.count(Filter::new()).await.unwrap(), 0);
}
