//! Differential fuzzing of the event, filter and message parsers against `serde_json`.
//!
//! The input is a JSON text. Each parser must accept exactly what [`reference`] accepts, with the same
//! values. That module lists the intended differences from plain JSON.
#![no_main]

use serde_json::{Value, json};
use zeolite_proto::{
    ClientMsg, EoseHint, Event, EventParser, Filter, FromRelay, HllOffset, UnhashedEvent,
};
use zeolite_wire_fuzz::reference::{self, Fields, Object, decode, elements, sha256_hex};
use zeolite_wire_fuzz::seeds;

libfuzzer_sys::fuzz_target!(init: seeds::write(seed_inputs), |data: &[u8]| {
    // Callers validate UTF-8 before they parse.
    let Ok(text) = str::from_utf8(data) else { return };
    // Connections share a parser, so state that one text leaves behind must not affect the next.
    let mut parser = EventParser::new();
    check(text, &mut parser);
    for text in with_recomputed_ids(text).unwrap_or_default() {
        check(&text, &mut parser);
    }
});

fn check(text: &str, parser: &mut EventParser) {
    // Leading whitespace bypasses every fast path, and must change neither the result nor the error.
    let slow = format!(" {text}");

    let event = parser.parse(text);
    assert_eq!(event, parser.parse(&slow), "fast path for events");
    assert_eq!(event.as_ref().ok().map(fields), Fields::parse(text), "event");

    let filter = Filter::from_json(text).ok();
    assert_eq!(filter.map(|filter| json!(filter)), reference::filter(text), "filter");

    let message = ClientMsg::parse(text, parser);
    let slow_message = ClientMsg::parse(&slow, parser);
    assert_eq!(message, slow_message, "fast path for client messages");
    if let (Ok(fast), Ok(slow)) = (&message, &slow_message) {
        assert_eq!(hll_offsets(fast), hll_offsets(slow), "fast path for HyperLogLog offsets");
    }
    assert_eq!(message.ok().map(client_value), reference::client_message(text), "client message");

    let message = FromRelay::parse(text, parser);
    assert_eq!(message, FromRelay::parse(&slow, parser), "fast path for relay messages");
    assert_eq!(message.ok().map(relay_value), reference::relay_message(text), "relay message");

    check_unhashed(text, parser);
}

/// The `UnhashedEvent` parsers may decline any input, but must be correct on what they accept.
fn check_unhashed(text: &str, parser: &mut EventParser) {
    let element = |index: usize| elements(text).expect("a message is an array")[index];
    if UnhashedEvent::from_json(text, parser).is_some() {
        let expected = Fields::parse(text);
        // A single event is hashed by itself, and three are enough to use the vector lanes.
        for count in [1, 3] {
            let batch = (0..count).filter_map(|_| UnhashedEvent::from_json(text, parser)).collect();
            for checked in UnhashedEvent::check_ids(batch) {
                assert_eq!(checked.as_ref().ok().map(fields), expected, "batch of {count}");
            }
        }
    }
    if let Some(event) = UnhashedEvent::from_json(text, parser) {
        check_claims(event, text);
    }
    if let Some(event) = UnhashedEvent::from_message(text, parser) {
        check_claims(event, element(1));
    }
    if let Some((sub, event)) = UnhashedEvent::from_relay_message(text, parser) {
        assert_eq!(decode::<String>(element(1)).as_deref(), Some(sub), "subscription id");
        check_claims(event, element(2));
    }
}

fn check_claims(event: UnhashedEvent, json: &str) {
    let expected = Fields::parse_unhashed(json).expect("the fast path took a malformed event");
    assert_eq!(Fields::of_record(event.view()).as_ref(), Some(&expected), "unhashed event");
    assert_eq!(UnhashedEvent::check_ids(vec![event])[0].is_ok(), expected.has_correct_id(), "id");
}

/// A fuzzer cannot guess a hash, so this returns copies of `text` with each plausible event id: the
/// two valid ones, and the hash of the raw, non-canonical JSON values.
fn with_recomputed_ids(text: &str) -> Option<Vec<String>> {
    let event = match elements(text) {
        Some(elements) => elements.into_iter().find(|raw| raw.starts_with('{'))?,
        None => text,
    };
    let object: Object<'_> = decode(event)?;
    let mut values = Vec::new();
    for name in ["pubkey", "created_at", "kind", "tags", "content"] {
        values.push(object.field(name)?);
    }
    let mut ids = vec![sha256_hex(&format!("[0,{}]", values.join(",")))];
    if let Some(fields) = Fields::parse_unhashed(event) {
        ids.extend([fields.canonical_id(), fields.id_with_raw_controls()]);
    }
    ids.dedup();
    let claimed = object.field("id")?;
    Some(ids.iter().map(|id| text.replacen(claimed, &format!("\"{id}\""), 1)).collect())
}

/// Extracts an event's fields, and asserts that its serialised JSON matches them.
fn fields(event: &Event) -> Fields {
    let fields = Fields::of_record(event.view()).expect("a parsed event is UTF-8");
    assert_eq!(event.to_string(), fields.to_json(), "written event");
    fields
}

/// Extracts the HyperLogLog offsets, which `Filter`'s `==` ignores.
fn hll_offsets(message: &ClientMsg) -> Vec<Option<HllOffset>> {
    match message {
        ClientMsg::Req(_, filters) | ClientMsg::Count(_, filters) => {
            filters.iter().map(Filter::hll_offset).collect()
        }
        _ => Vec::new(),
    }
}

fn client_value(message: ClientMsg) -> Value {
    match message {
        ClientMsg::Event(event) => json!(["EVENT", fields(&event).to_json()]),
        ClientMsg::Auth(event) => json!(["AUTH", fields(&event).to_json()]),
        ClientMsg::Req(sub, filters) => json!(["REQ", sub.as_str(), filters]),
        ClientMsg::Count(sub, filters) => json!(["COUNT", sub.as_str(), filters]),
        ClientMsg::Close(sub) => json!(["CLOSE", sub.as_str()]),
        ClientMsg::NegOpen(sub, filter, hex) => json!(["NEG-OPEN", sub.as_str(), filter, hex]),
        ClientMsg::NegMsg(sub, hex) => json!(["NEG-MSG", sub.as_str(), hex]),
        ClientMsg::NegClose(sub) => json!(["NEG-CLOSE", sub.as_str()]),
    }
}

fn relay_value(message: FromRelay) -> Value {
    match message {
        FromRelay::Event { sub, event } => json!(["EVENT", sub, fields(&event).to_json()]),
        FromRelay::Ok { id, accepted, text } => json!(["OK", id, accepted, text]),
        FromRelay::Eose { sub, hint: EoseHint::None } => json!(["EOSE", sub, null]),
        FromRelay::Eose { sub, hint: EoseHint::Finish } => json!(["EOSE", sub, "finish"]),
        FromRelay::Eose { sub, hint: EoseHint::More } => json!(["EOSE", sub, "more"]),
        FromRelay::Closed { sub, text } => json!(["CLOSED", sub, text]),
        FromRelay::Notice { text } => json!(["NOTICE", text]),
        FromRelay::Auth { challenge } => json!(["AUTH", challenge]),
        FromRelay::Count { sub, count } => json!(["COUNT", sub, count]),
        FromRelay::NegMsg { sub, hex } => json!(["NEG-MSG", sub, hex]),
        FromRelay::NegErr { sub, text, cap } => json!(["NEG-ERR", sub, text, cap]),
    }
}

fn seed_inputs() -> Vec<Vec<u8>> {
    let mut texts = seeds::events();
    let first = Fields::parse(&texts[0]).expect("the sample is valid");
    let Fields { id, pubkey, .. } = first.clone();
    for event in seeds::events().iter().step_by(4) {
        texts.push(format!(r#"["EVENT",{event}]"#));
        texts.push(format!(r#"["AUTH",{event}]"#));
        texts.push(format!(r#"["EVENT","sub",{event}]"#));
    }
    // Add non-canonical escapes, which must fall back to the general parser.
    let short = Fields { tags: vec![vec!["t".into(), "/".into()]], content: "/".into(), ..first };
    let short = short.to_json();
    for spelling in ["/", r"\/", r"\u002f", r"\u000a", r"\u0001", r"\ud83d\ude00"] {
        texts.push(short.replace('/', spelling));
    }
    texts.push(short.replace(',', ", "));
    texts.push(short.replace('}', r#","other":[{"id":null}]}"#));
    let filters = [
        json!({"ids": [id, pubkey], "authors": [pubkey, pubkey], "kinds": [1, 0, 65_535]}),
        json!({"#e": [id], "#t": ["bread", id], "since": 1, "until": 1_099_511_627_775_u64}),
        json!({"#t": ["a", "b"], "&t": ["a"], "search": "tomato", "since": -1, "limit": 10}),
    ];
    let mut messages = vec![
        json!(["CLOSE", "s".repeat(64)]),
        json!(["NEG-MSG", "sub", "61"]),
        json!(["NEG-CLOSE", "sub"]),
        json!(["NEG-ERR", "sub", "blocked: too many", {"max": "1000"}]),
        json!(["OK", id, true, "duplicate: have it"]),
        json!(["ok", "", "False"]),
        json!(["OK", id, false, "rate-limited: slow down", 1_500]),
        json!(["CLOSED", "sub", "rate-limited: slow down", "250"]),
        json!(["EOSE", "sub", ["more", "finish"]]),
        json!(["CLOSED", "sub", "auth-required: members only"]),
        json!(["NOTICE", "n".repeat(4096)]),
        json!(["AUTH", "challenge"]),
        json!(["COUNT", "sub", {"count": 7.0}]),
    ];
    for filter in filters {
        messages.push(json!(["REQ", "sub", filter, {"limit": 1}]));
        messages.push(json!(["COUNT", "sub", filter]));
        messages.push(json!(["NEG-OPEN", "sub", filter, "61"]));
        messages.push(filter);
    }
    texts.extend(messages.iter().map(Value::to_string));
    texts.push(format!(r#"["REQ","sub"{}]"#, ",{}".repeat(1_000)));
    texts.push(r#"["CLOSE","\u0061\/\ud83d\ude00","\ud800",1e999]"#.to_owned());
    texts.into_iter().map(String::into_bytes).collect()
}
