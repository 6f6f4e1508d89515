//! Fuzzes the record decoder with arbitrary bytes, such as a corrupt database could hold.
//!
//! Bytes that [`EventRef::new`] accepts must be safe in every accessor and writer. If their strings
//! are UTF-8, the JSON must equal what `serde_json` writes, and must parse back to the same event.
#![no_main]

use std::hint::black_box;
use std::sync::Arc;

use zeolite_proto::{
    Address, Event, EventRef, Filter, Matcher, PrivateKinds, PubKey, Recipients, TagFilter, TagStr,
    TagValue, Timestamp, Viewer,
};
use zeolite_wire_fuzz::reference::{CREATED_AT_END, Fields};
use zeolite_wire_fuzz::seeds;

libfuzzer_sys::fuzz_target!(init: seeds::write(seed_inputs), |data: &[u8]| {
    let Ok(record) = EventRef::new(data) else { return };
    call_accessors(record);
    check_matchers(record);
    let event = Event::from_stored(record);
    black_box((event.content(), event.tags(), event.tag_values("p").count(), event.to_string()));
    black_box(event.message());

    let is_consistent = record.check().is_ok();
    let Some(fields) = Fields::of_record(record) else { return };
    assert_eq!(str::from_utf8(event.json()), Ok(&*fields.to_json()), "written event");
    assert!(!is_consistent || fields.has_correct_id(), "the check accepts a wrong id");
    check_round_trip(fields);
});

fn call_accessors(record: EventRef<'_>) {
    let now = Timestamp(1_800_000_000);
    black_box((record.has_signature(), record.address(), record.is_expired(now)));
    black_box((record.is_older(60, now), record.tag_value(b"d")));
    assert_eq!(record.content_bytes(), record.content().len(), "content length");
    for tag in record.tags() {
        assert_eq!(tag.name(), tag.strings().next(), "tag name");
        black_box(tag.value().and_then(Address::parse));
    }
    let private_kinds = PrivateKinds::new([record.kind()], []);
    let viewer = Viewer::anonymous(Arc::new(private_kinds)).with_login(PubKey([7; 32]));
    black_box(viewer.may_read(record));
    black_box(viewer.logins_needed(record, Some(&Recipients::new(record))));
}

/// Both matchers must find the event by its last indexed tag.
fn check_matchers(record: EventRef<'_>) {
    let Some((letter, value)) = record.letter_tags().last() else { return };
    let value = match value {
        TagStr::Hex(bytes) => TagValue::Hex(*bytes),
        TagStr::Text(text) => TagValue::Text(text.into()),
    };
    for all in [false, true] {
        let tags = [TagFilter { letter, all, values: [value.clone()].into() }].into();
        let filter = Filter { tags, ..Filter::new().ids([record.id()]) };
        assert!(filter.matches(record) && Matcher::new(record).satisfies(&filter), "matchers");
    }
}

/// Encodes the fields as a new record, which must decode to the same fields.
fn check_round_trip(mut fields: Fields) {
    fields.created_at %= CREATED_AT_END;
    fields.id = fields.canonical_id();
    let json = fields.to_json();
    let event = Event::from_json(&json).expect("a valid event");
    let record = event.view();
    assert_eq!(record.check(), Ok(()));
    assert_eq!(Fields::of_record(record).as_ref(), Some(&fields), "round trip");
    assert_eq!((event.content(), event.tags()), (&*fields.content, &*fields.tags));
    assert_eq!(event.to_string(), json, "rewritten event");

    let mut indexed = Vec::new();
    for tag in &fields.tags {
        if let [name, value, ..] = &tag[..]
            && let [letter @ (b'a'..=b'z' | b'A'..=b'Z')] = name.as_bytes()
        {
            indexed.push((*letter, TagValue::new(value)));
        }
    }
    let expected = indexed.iter().map(|(letter, value)| (*letter, value.view()));
    assert!(record.letter_tags().eq(expected), "indexed tags");
}

fn seed_inputs() -> Vec<Vec<u8>> {
    let events = seeds::events().into_iter();
    let events = events.map(|json| Event::from_json(&json).expect("the seeds are valid"));
    events.map(|event| event.view().record().to_vec()).collect()
}
