//! Runs the guide on feeding other systems.

use zeolite_testkit::{CommandOutput, Factory, id_of, ids_of, now, skips_without};

use super::runner::{Guide, section};
use crate::support::publish;

const PAGE: &str = include_str!("../../../../docs/feed.md");

#[test]
fn sqlite_recipe_follows_replacements_and_deletions() {
    if skips_without("sqlite3") {
        return;
    }
    let mut guide = Guide::new(PAGE, &[]).after_installation();
    let (mut factory, now) = (Factory::new(1), now());
    let kept = factory.note(0, now, "\"quoted\", with\ttabs|\n\u{1f}é\\");
    let deleted = factory.note(0, now, "regretted");
    let [old, new] = [now - 1, now].map(|at| factory.draft(0).kind(0).at(at).build());
    let articles = [("a", now - 1), ("b", now - 1), ("a", now)]
        .map(|(name, at)| factory.draft(0).kind(30_023).at(at).tag(&["d", name]).build());
    let [own, foreign] = [(0, &deleted), (1, &kept)].map(|(author, target)| {
        factory.draft(author).kind(5).at(now).tag(&["e", &id_of(target)]).build()
    });
    let [old_article, other_article, new_article] = articles;
    let late = [new, new_article, own, foreign];

    publish(
        &guide.servers[0].url,
        &[kept.clone(), deleted, old, old_article, other_article.clone()],
    );
    guide.run_remaining();
    for events in [&late[..], &[]] {
        publish(&guide.servers[0].url, events);
        guide.load_page(section(PAGE, "Feed SQLite"), &[]);
        guide.run_remaining();
    }
    let mut query = guide.dir.command_of("sqlite3", "var/lib/zeolite/events.db");
    let rows = CommandOutput::of(query.arg("SELECT json FROM events")).json_lines();
    assert_eq!(ids_of(&rows), ids_of(late.iter().chain([&kept, &other_article])));
    assert!(rows.contains(&kept));
}
