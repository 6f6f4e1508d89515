//! Deletion and vanish requests take effect in a copy whose filter admits kind 5 but does not match them.

use serde_json::{Value, json};
use zeolite_testkit::{Factory, RelayProcess, WsClient, eventually, id_of, ids_of, now};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, People};
use crate::collector::upstream::{Fault, Upstream};
use crate::support::{BASE, Ids, Mirror, Relay, finding, ids_at, mirror_between, publish};

const TEA: &str = r##"{"kinds":[1,5,30023],"#t":["tea"]}"##;

/// Events that match [`TEA`], and requests that remove all but the first.
struct Story {
    events: Vec<Value>,
    requests: Vec<Value>,
    /// Requests that remove none of the events, including one for another author's event.
    others: Vec<Value>,
}

impl Story {
    fn new(requested_at: u64) -> Self {
        Self::with_tags(requested_at, 3, &json!([["t", "tea"], ["d", "green"]]))
    }

    fn with_tags(requested_at: u64, seed: u64, tags: &Value) -> Self {
        let mut factory = Factory::new(seed);
        let mut event =
            |author, kind, at, tags| factory.draft(author).kind(kind).at(at).tags(tags).build();
        let events = [(0, 1), (1, 1), (2, 30_023), (3, 1)]
            .map(|(author, kind)| event(author, kind, BASE, tags.clone()));
        let address = format!("30023:{}:green", events[2]["pubkey"].as_str().expect("a key"));
        let everywhere = json!([["relay", "ALL_RELAYS"]]);
        let requests = vec![
            event(1, 5, requested_at, json!([["e", events[1]["id"]]])),
            event(2, 5, requested_at, json!([["a", address]])),
            event(3, 62, requested_at, everywhere.clone()),
        ];
        let others = vec![
            event(4, 5, requested_at, json!([["e", events[0]["id"]]])),
            event(0, 5, requested_at, json!([["e", "ab".repeat(32)]])),
            event(5, 62, requested_at, everywhere),
        ];
        Self { events: events.into(), requests, others }
    }

    fn all_requests(&self) -> Vec<Value> {
        [&self.others[..], &self.requests].concat()
    }

    fn final_copy(&self) -> Ids {
        ids_of(self.requests.iter().chain([&self.events[0]]))
    }
}

#[test]
fn download_applies_the_requests_for_its_events_and_stores_no_others() {
    let ids = json!({"ids": ids_of(&Story::new(0).events)});
    for (flags, requested_at) in [
        (format!("--filter {TEA}"), BASE + 1),
        (format!("--filter {TEA} --mode req"), now()),
        (format!("--filter {ids}"), now()),
        (format!("--until {BASE}"), BASE + 1),
    ] {
        let (story, relay, mirror) = (Story::new(requested_at), Relay::start(""), Mirror::new());
        publish(&relay.url, &story.events);
        mirror.ok(&relay.url, &format!("--once {flags}"));
        publish(&relay.url, &story.all_requests());
        let summary = mirror.ok(&relay.url, &format!("--once {flags}"));
        assert_eq!(mirror.ids(), story.final_copy(), "{flags}: {summary}");
    }
}

#[test]
fn request_to_vanish_takes_effect_if_the_kinds_list_only_deletions() {
    let author = Factory::new(3).pubkey(3);
    for filter in [json!({"kinds": [1, 5]}), json!({"kinds": [1, 5], "authors": [author]})] {
        let (story, relay, mirror) = (Story::new(BASE + 1), Relay::start(""), Mirror::new());
        publish(&relay.url, &story.events[3..]);
        mirror.ok(&relay.url, &format!("--once --filter {filter}"));
        publish(&relay.url, &[story.requests[2].clone(), story.others[2].clone()]);
        mirror.ok(&relay.url, &format!("--once --filter {filter}"));
        assert_eq!(mirror.ids(), ids_of([&story.requests[2]]), "{filter}");
    }
}

#[test]
fn large_copy_gets_a_new_deletion_without_the_history_of_deletions() {
    let (mut factory, mirror) = (Factory::new(3), Mirror::new());
    let mut events = Vec::new();
    for nth in 0..400 {
        events.push(factory.draft(0).at(BASE + nth).tag(&["t", "tea"]).build());
        let deletion = factory.draft(1).kind(5).at(BASE + nth).tag(&["e", &format!("{nth:064}")]);
        events.push(deletion.build());
    }
    let relay = Upstream::with_events(&events);
    mirror.ok(&relay.url, &format!("--once --filter {TEA}"));
    let deletion = factory.draft(0).kind(5).at(now()).tag(&["e", &id_of(&events[0])]).build();
    relay.add_events([&deletion]);
    mirror.ok(&relay.url, &format!("--once --filter {TEA}"));
    assert_eq!((mirror.ids().len(), mirror.ids().contains(&id_of(&events[0]))), (400, false));
    let served = relay.take_served();
    let old_deletions = ids_of(events.iter().filter(|event| event["kind"] == 5));
    assert_eq!(served.iter().filter(|id| old_deletions.contains(*id)).count(), 0);
}

#[test]
fn upload_forwards_the_requests_for_its_events_and_no_others() {
    let (story, relay, mirror) = (Story::new(BASE + 1), Relay::start(""), Mirror::new());
    for events in [&story.events, &story.all_requests()] {
        mirror.0.write_lines("new.jsonl", events);
        mirror.relay("import new.jsonl --db db");
        mirror.ok(&relay.url, &format!("--once --dir up --filter {TEA}"));
    }
    assert_eq!(ids_at(&relay.url), story.final_copy());
}

#[test]
fn mirror_between_relays_forwards_requests_in_both_directions() {
    for source in 0..2 {
        let (story, relays) = (Story::new(BASE + 1), [Relay::start(""), Relay::start("")]);
        for events in [&story.events, &story.all_requests()] {
            publish(&relays[source].url, events);
            let flags = format!("--once --dir both --filter {TEA}");
            let ran = mirror_between(&relays[0].url, &relays[1].url, &flags);
            assert_eq!(ran.code, 0, "{ran:?}");
        }
        assert_eq!(ids_at(&relays[1 - source].url), story.final_copy(), "{source}");
    }
}

#[test]
fn live_requests_are_forwarded_in_both_directions() {
    for (is_into, source) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        let (story, upstream, mirror) = (Story::new(BASE + 1), Relay::start(""), Mirror::new());
        let table = format!("[[mirror]]\nurl = '{}'\ndir = 'both'\nfilter = '{TEA}'", upstream.url);
        let relays = [upstream, Relay::start(if is_into { "" } else { &table })];
        let _process = is_into.then(|| {
            let (from, into) = (&relays[0].url, &relays[1].url);
            let flags = "--dir both --listen 127.0.0.1:0 --set log=warn,zeolite_cli=info";
            let line = format!("--from {from} --into {into} --filter {TEA} {flags}");
            RelayProcess::start(&mut mirror.0.command(&line))
        });
        let copy = || ids_at(&relays[1 - source].url);
        publish(&relays[source].url, &story.events);
        eventually("the events are copied", || copy() == ids_of(&story.events));
        publish(&relays[source].url, &story.all_requests());
        eventually("the requests take effect", || copy() == story.final_copy());
    }
}

/// A [`Story`] whose events are replies to Alice, and the flags that collect them from `relay`.
fn story_of_replies(requested_at: u64, relay: &Upstream) -> (Story, String) {
    let mut people = People::new();
    relay.add_events([&people.relay_list(ALICE, &[relay])]);
    let tags = json!([["p", people.key(ALICE)], ["d", "green"]]);
    (Story::with_tags(requested_at, 4, &tags), people.alice_flags(&relay.url))
}

#[test]
fn collector_applies_the_requests_for_replies_and_stores_no_others() {
    let starts = [Upstream::start, Upstream::without_negentropy];
    for (start, requested_at, more) in
        [(0, now(), ""), (0, BASE + 1, "--full"), (1, BASE + 1, "--filter {\"kinds\":[1,30023]}")]
    {
        let (relay, collector) = (starts[start](), Collector::new());
        let (story, flags) = story_of_replies(requested_at, &relay);
        let list = relay.ids();
        relay.add_events(&story.events);
        collector.collect(&format!("{flags} {more}"));
        assert!(collector.ids().is_superset(&ids_of(&story.events)));
        relay.add_events(&story.all_requests());
        let summary = collector.collect(&format!("{flags} {more}"));
        assert_eq!(&collector.ids() - &list, story.final_copy(), "{more}: {summary}");
    }
}

#[test]
fn personal_relay_applies_the_requests_for_replies_as_they_arrive() {
    let upstream = Upstream::start();
    let (story, _) = story_of_replies(now(), &upstream);
    let (list, alice) = (upstream.ids(), People::new().key(ALICE));
    upstream.add_events(&story.events);
    let relay = Relay::start(&format!(
        "[policy]\nauthors_only = true\nauthors = ['{alice}']\n[[mirror]]\nurl = '{}'\n\
         people = ['{alice}']\nallow_private = true\nall_authors = true",
        upstream.url
    ));
    eventually("the replies are there", || ids_at(&relay.url).is_superset(&ids_of(&story.events)));
    upstream.add_events(&story.all_requests());
    eventually("the requests take effect", || &ids_at(&relay.url) - &list == story.final_copy());
}

#[test]
fn long_or_rejected_event_address_does_not_stop_the_search_for_other_requests() {
    for fault in [Fault::RejectsLongValues, Fault::RejectsAddresses] {
        let (story, relay, mirror) =
            (Story::new(BASE + 1), Upstream::with(fault, ""), Mirror::new());
        let (mut factory, name) = (Factory::new(4), "d".repeat(200));
        let article =
            factory.draft(0).kind(30_023).at(BASE).tag(&["t", "tea"]).tag(&["d", &name]).build();
        let address = format!("30023:{}:{name}", factory.pubkey(0));
        let deletion = factory.draft(0).kind(5).at(BASE + 1).tag(&["a", &address]).build();
        relay.add_events(story.events.iter().chain([&article]));
        mirror.ok(&relay.url, &format!("--once --filter {TEA}"));
        relay.add_events(story.all_requests().iter().chain([&deletion]));
        let summary = mirror.ok(&relay.url, &format!("--once --filter {TEA}"));
        let is_rejected = fault == Fault::RejectsAddresses;
        let kept =
            story.events.iter().chain([&article]).map(|it| mirror.ids().contains(&id_of(it)));
        assert_eq!(Vec::from_iter(kept), [true, false, is_rejected, false, false], "{summary}");
        assert_eq!(finding(&summary, "no_deletions").is_some(), is_rejected, "{summary}");
    }
}

#[test]
fn backdated_requests_take_effect_without_nip_77() {
    let authors = Vec::from_iter((0..6).map(|author| Factory::new(3).pubkey(author)));
    for filter in [json!({}), json!({"kinds": [1, 5, 62, 30_023]}), json!({"authors": authors})] {
        let (story, relay, mirror) =
            (Story::new(BASE + 1), Upstream::without_negentropy(), Mirror::new());
        let mut factory = Factory::new(3);
        let newer = Vec::from_iter((1..60).map(|day| factory.note(0, BASE + day * 86_400, "")));
        relay.add_events(story.events.iter().chain(&newer));
        mirror.ok(&relay.url, &format!("--once --filter {filter}"));
        relay.add_events(&story.requests);
        mirror.ok(&relay.url, &format!("--once --filter {filter}"));
        assert_eq!(&mirror.ids() - &ids_of(&newer), story.final_copy(), "{filter}");
    }
}

#[test]
fn private_upload_forwards_the_requests_for_its_private_events_once_and_no_others() {
    let mut factory = Factory::new(3);
    let recipient = factory.pubkey(2);
    let mut event =
        |author, kind, tags| factory.draft(author).kind(kind).at(BASE).tags(tags).build();
    let events = [(0, 4), (1, 1059), (3, 4), (4, 4)]
        .map(|(author, kind)| event(author, kind, json!([["p", recipient]])));
    let requests = [
        event(0, 5, json!([["e", events[0]["id"]]])),
        event(2, 5, json!([["e", events[1]["id"]], ["k", "1059"]])),
        event(3, 62, json!([["relay", "ALL_RELAYS"]])),
    ];
    let others = [
        event(5, 5, json!([["e", "ab".repeat(32)], ["k", "4"]])),
        event(4, 5, json!([["e", "cd".repeat(32)], ["k", "1"]])),
    ];
    let (relay, mirror) = (Mirror::new(), Mirror::new());
    let line = "serve --db db --listen 127.0.0.1:0";
    let process =
        RelayProcess::start(&mut relay.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line));
    let filter = json!({"kinds": [4, 5, 1059], "#p": [recipient]});
    let flags = format!("--once --dir up --private --filter {filter}");
    for new in [&events[..], &[&requests[..], &others].concat()] {
        mirror.0.write_lines("new.jsonl", new);
        mirror.relay("import new.jsonl --db db");
        mirror.ok(&process.url, &flags);
    }
    assert_eq!(relay.ids(), ids_of(requests.iter().chain([&events[3]])));
    let repeat = mirror.ok(&process.url, &flags);
    assert!(repeat["sent"].as_u64() <= Some(1), "only the hidden message is tried again: {repeat}");
}

#[test]
fn request_to_vanish_from_an_unknown_url_takes_effect_once_the_url_is_set() {
    let mut factory = Factory::new(3);
    let notes = [factory.note(0, BASE, "erased"), factory.note(1, BASE, "kept")];
    let mut request = |author, url: &str| {
        factory.draft(author).kind(62).at(BASE + 1).tag(&["relay", url]).build()
    };
    let [here, elsewhere] = [request(0, "wss://relay.example"), request(1, "wss://other.example")];
    let relay = Relay::start("");
    let send = |event: &Value| WsClient::connect(&relay.url).try_publish(event).unwrap();
    publish(&relay.url, &notes);
    for _ in 0..2 {
        let (is_accepted, reason) = send(&here);
        assert!(!is_accepted && reason.contains("relay.urls"), "{reason}");
    }
    assert!(!send(&request(1, &relay.url)).0, "the listen address proves nothing");
    assert!(ids_at(&relay.url).is_superset(&ids_of(&notes)));

    relay.reload_with("[relay]\nurls = ['wss://relay.example']");
    assert!(send(&here).0 && !send(&notes[0]).0 && !send(&elsewhere).0);
    let ids = ids_at(&relay.url);
    assert_eq!(
        [&notes[0], &notes[1], &elsewhere].map(|it| ids.contains(&id_of(it))),
        [false, true, false]
    );
}

#[test]
fn moved_relay_applies_the_request_to_vanish_that_its_mirror_stored() {
    let mut factory = Factory::new(3);
    let (old, mirror) = (Relay::start("[relay]\nurls = ['wss://relay.example']"), Mirror::new());
    let request =
        factory.draft(0).kind(62).at(BASE + 1).tag(&["relay", "wss://relay.example"]).build();
    for event in [factory.note(0, BASE, "erased"), request.clone()] {
        publish(&old.url, &[event]);
        mirror.ok(&old.url, "--once");
    }
    let line = "serve --db db --listen 127.0.0.1:0 --set relay.urls=wss://relay.example";
    let new =
        RelayProcess::start(&mut mirror.0.command_of(env!("CARGO_BIN_EXE_zeolite-relay"), line));
    assert_eq!(ids_at(&new.url), ids_of([&request]));
}
