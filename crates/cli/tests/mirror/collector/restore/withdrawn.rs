//! A restore holds back a version whose successor came and went between two runs.

use serde_json::{Value, json};
use zeolite_testkit::{id_of, ids_of, now};

use crate::collector::harness::Collector;
use crate::collector::people::{ALICE, People};
use crate::collector::upstream::Upstream;
use crate::support::finding;

fn article(people: &mut People, name: &str) -> Value {
    people.event(ALICE, 30_023, json!([["d", name]]))
}

fn deletion(people: &mut People, target: &Value, names_kind: bool) -> Value {
    let mut tags = vec![json!(["e", id_of(target)])];
    tags.extend(names_kind.then(|| json!(["k", target["kind"].to_string()])));
    people.event(ALICE, 5, tags.into())
}

#[test]
fn first_version_of_an_edited_and_deleted_article_is_held_back() {
    for (names_kind, start) in
        [(true, Upstream::start as fn() -> Upstream), (false, Upstream::without_negentropy)]
    {
        let mut people = People::new();
        let (home, added) = (start(), start());
        let [first, other] = ["essay", "other"].map(|name| article(&mut people, name));
        home.add_events([&people.relay_list(ALICE, &[&home]), &first, &other]);
        let (collector, flags) = (Collector::new(), people.alice_flags(&home.url));
        collector.collect(&flags);
        let second = article(&mut people, "essay");
        let request = deletion(&mut people, &second, names_kind);
        let list = people.relay_list(ALICE, &[&home, &added]);
        home.add_events([&second, &request, &list]);

        let summary = collector.collect(&format!("{flags} --restore --full"));
        assert_eq!(added.ids(), ids_of([&other, &request, &list]), "{summary}");
        assert_eq!(summary["held_back"], 1);
        let note = finding(&summary, "maybe_withdrawn").expect("a note").to_string();
        assert!(note.contains(&id_of(&first)) && note.contains("--restore-anyway=withdrawn"));

        collector.collect(&format!("{flags} --restore --restore-anyway=withdrawn"));
        assert!(added.ids().contains(&id_of(&first)));
    }
}

#[test]
fn expiring_version_is_restored_only_while_a_relay_serves_it() {
    let mut people = People::new();
    let (mut home, mut added) = (Upstream::start(), Upstream::start());
    let expiration = json!(["expiration", (now() + 3_600).to_string()]);
    let order = people.event(ALICE, 38_383, json!([["d", "order"], expiration]));
    let kept = [
        people.relay_list(ALICE, &[&home, &added]),
        people.event(ALICE, 0, json!([expiration])),
        people.event(ALICE, 1, json!([expiration])),
    ];
    home.add_events(kept.iter().chain([&order]));
    let collector = Collector::new();
    let flags = format!("{} --restore", people.alice_flags(&home.url));
    collector.collect(&flags);
    assert_eq!(added.ids(), home.ids());

    home.wipe();
    added.wipe();
    assert_eq!(collector.collect(&flags)["held_back"], 1);
    assert_eq!((home.ids(), added.ids()), (ids_of(&kept), ids_of(&kept)));
}

#[test]
fn restore_after_a_wipe_is_complete_despite_other_deletions() {
    let mut people = People::new();
    let mut home = Upstream::start();
    let mut kept = vec![
        people.relay_list(ALICE, &[&home]),
        people.profile(ALICE, "Alice"),
        people.event(ALICE, 10_000, json!([])),
        article(&mut people, "essay"),
    ];
    let known = article(&mut people, "known");
    let [early, late, named] = [(); 3].map(|()| people.note(ALICE));
    let profile = people.profile(ALICE, "never seen");
    kept.extend([deletion(&mut people, &early, false), deletion(&mut people, &profile, true)]);
    home.add_events(kept.iter().chain([&known]));
    let (collector, flags) = (Collector::new(), people.alice_flags(&home.url));
    collector.collect(&flags);
    let later = [(&late, false), (&named, true), (&known, true)]
        .map(|(target, names_kind)| deletion(&mut people, target, names_kind));
    home.add_events(&later);
    collector.collect(&flags);

    home.wipe();
    let summary = collector.collect(&format!("{flags} --restore"));
    assert_eq!(home.ids(), ids_of(kept.iter().chain(&later)), "{summary}");
}
