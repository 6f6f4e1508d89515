//! The four guarantees, as checks of what clients and the operator can see.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use serde_json::{Value, json};

use super::Scenario;
use super::deployment::Frontend;
use super::people::{NON_MEMBER, OWNER};
use crate::id_of;
use crate::life::events::EventIndex;
use crate::life::setup::Purpose;
use crate::life::{DAY, HOUR};

/// Clock steps, ten minutes in total, within which eviction and indexing must finish.
const CLOCK_ADVANCES_S: [u64; 7] = [2, 61, 61, 61, 121, 291, 2];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Guarantee {
    Privacy,
    Unattended,
    History,
    Status,
}

impl Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Privacy => "guarantee 1 (a slip never exposes private data)",
            Self::Unattended => "guarantee 2 (a relay with a size limit runs unattended)",
            Self::History => {
                "guarantee 3 (neither spam nor its clean-up wipes out others' history)"
            }
            Self::Status => "guarantee 4 (status tells you when users are being hurt)",
        })
    }
}

impl Scenario {
    pub(super) fn record_violation(&mut self, guarantee: Guarantee, what: impl Display) {
        self.log_step(format_args!("  breach: {what}"));
        self.violations.entry(guarantee).or_insert_with(|| what.to_string());
    }

    pub(super) fn assert_no_violations(&self) {
        let lines =
            self.violations.iter().map(|(which, what)| format!("breach of {which}: {what}"));
        assert!(self.violations.is_empty(), "{}", Vec::from_iter(lines).join("\n"));
    }

    // Guarantee 1
    // -----------

    pub(super) fn check_privacy(&mut self) {
        let ids =
            Vec::from_iter(self.private_events.iter().map(|&it| self.people.events[it].id.clone()));
        let mut filters = vec![json!({"ids": ids}), json!({"kinds": [4, 1059], "limit": 5})];
        if self.plan.purpose == Purpose::Private {
            filters.push(json!({"kinds": [0, 1, 3], "limit": 5}));
        }
        for reader in [None, Some(NON_MEMBER)] {
            for filter in &filters {
                if let Some(event) = self.query(reader, filter).unwrap_or_default().first() {
                    let what = format!("an outsider reads an event of kind {}", event["kind"]);
                    return self.record_violation(Guarantee::Privacy, what);
                }
            }
        }
        let is_named = self.plan.front == Frontend::Proxy;
        let header = if is_named { "X-Forwarded-For: 203.0.113.9\r\n" } else { "" };
        if self.site.endpoint.get("/metrics", header).starts_with("HTTP/1.1 200") {
            self.record_violation(Guarantee::Privacy, "any client can read /metrics");
        }
    }

    // Guarantee 2
    // -----------

    /// Checks that the relay accepts a new note, finds it by search, and respects its size limit.
    pub(super) fn check_service(&mut self) {
        let note = self.people.short_note(self.writer(), self.now());
        self.publish(&[note]);
        if !self.await_search_index() {
            self.record_violation(Guarantee::Unattended, "search indexes nothing more");
            return self.expect_status_problem("search is stalled");
        }
        let note = self.people.events[note].json.clone();
        let filter = json!({"search": note["content"]});
        let found = self.query(self.honest_login(), &filter);
        if !found.as_ref().is_ok_and(|found| found.iter().any(|it| id_of(it) == id_of(&note))) {
            self.record_violation(Guarantee::Unattended, format!("{filter} finds {found:?}"));
        }
        self.settle();
    }

    /// Waits until every event stored so far is indexed; a collector may add more meanwhile.
    /// Searching wouldn't reveal a stall, as it also scans the log.
    pub(super) fn await_search_index(&mut self) -> bool {
        const STORED: &str = "zeolite_events_total{verdict=\"stored\"}";
        let stored_before = self.site.endpoint.metric(STORED);
        CLOCK_ADVANCES_S.into_iter().any(|wait_s| {
            self.skip(wait_s);
            let added = self.site.endpoint.metric(STORED) - stored_before;
            self.site.endpoint.metric("zeolite_search_lag_events") <= added
        })
    }

    /// Returns the stored events once the notes and gift wraps among them fit into the size limit.
    pub(super) fn settle(&mut self) -> BTreeSet<EventIndex> {
        let mut bytes = 0;
        for &wait_s in &CLOCK_ADVANCES_S[1..] {
            self.skip(wait_s);
            let stored = self.stored();
            bytes = self.people.bytes(stored.iter().filter(|&&number| {
                let event = &self.people.events[number];
                matches!(event.kind, 1 | 1059) && event.author != Some(OWNER)
            }));
            // Allow 2 % slack, because the simulation's event sizes are approximate.
            if bytes <= self.site.bytes_max / 50 * 51 {
                return stored;
            }
        }
        self.record_violation(
            Guarantee::Unattended,
            format!("{bytes} bytes stay, above the size limit"),
        );
        self.stored()
    }

    pub(super) fn check_deletion_holds(&mut self) {
        let note = self.people.deleted.expect("a regular has deleted a note");
        self.send_from_many_ips(&[note], self.honest_login());
        let filter = json!({"ids": [self.people.events[note].id]});
        if self.query(self.honest_login(), &filter) != Ok(Vec::new()) {
            self.record_violation(Guarantee::Unattended, "a deleted note is back");
        }
    }

    /// Checks that users who still have a note also have their profile, sets, settings and tokens.
    pub(super) fn check_profiles(&mut self, stored: &BTreeSet<EventIndex>) {
        let events = &self.people.events;
        let notes = stored.iter().map(|&number| &events[number]).filter(|event| event.kind == 1);
        let active: BTreeSet<_> = notes.filter_map(|event| event.author).collect();
        let mut profiles = self.people.profiles.iter();
        let lost =
            profiles.find(|(key, profile)| active.contains(key) && !stored.contains(profile));
        if let Some((key, _)) = lost {
            self.record_violation(
                Guarantee::Unattended,
                format!("the active user {key} has lost a profile"),
            );
        }
        let missing = self.people.user_data.iter().filter(|number| !stored.contains(number));
        let lost = missing.map(|&number| &self.people.events[number]).find(|event| {
            event.author != self.spammer && event.author.is_some_and(|key| active.contains(&key))
        });
        if let Some(event) = lost {
            let what = format!("an active user has lost {event}");
            self.record_violation(Guarantee::Unattended, what);
        }
    }

    // Guarantee 3
    // -----------

    /// Checks that events were evicted oldest first, and that the store is still half full if so.
    pub(super) fn check_eviction_order(&mut self) -> BTreeSet<EventIndex> {
        let stored = self.settle();
        let bytes = self.people.bytes(&stored);
        if self.prune_history(&stored) > 0.0 && bytes < self.site.bytes_max / 2 {
            let what = format!("events are gone, and only {bytes} bytes are stored");
            self.record_violation(Guarantee::History, what);
        }
        self.assert_no_violations();
        stored
    }

    /// Finds an event that is gone, while an older one stays. All must be of the same rank.
    fn find_misordered(
        &self,
        rank: &BTreeMap<EventIndex, u64>,
        stored: &BTreeSet<EventIndex>,
    ) -> Option<String> {
        let events = &self.people.events;
        let (kept, lost): (Vec<_>, Vec<_>) =
            rank.iter().map(|(&it, &at)| (it, at)).partition(|(it, _)| stored.contains(it));
        // After an hour, a gift wrap's effective time is anywhere up to two days past `created_at`.
        let now = self.now();
        let earliest = |&(number, at): &(EventIndex, u64)| {
            if now < at + HOUR { at } else { events[number].created_at }
        };
        let latest = |&(number, at): &(EventIndex, u64)| match events[number].kind {
            1059 => at.max(events[number].created_at + 2 * DAY),
            _ => at,
        };
        let kept = kept.into_iter().min_by_key(latest)?;
        let lost = lost.into_iter().max_by_key(earliest)?;
        (latest(&kept) + HOUR < earliest(&lost)).then(|| {
            format!(
                "{} of {} is gone, while the older {} of {} stays",
                events[lost.0], lost.1, events[kept.0], kept.1
            )
        })
    }

    /// Checks the order in which non-members' events were evicted, and forgets those events. Call
    /// it before more arrive: this rank has no watermark, so it accepts older events afterwards.
    pub(super) fn prune_non_member_events(&mut self) {
        let stored = self.stored();
        if let Some(what) = self.find_misordered(&self.acknowledged, &stored) {
            self.record_violation(Guarantee::History, what);
        }
        self.acknowledged.retain(|number, _| stored.contains(number));
    }

    /// Checks the order of the evictions since the last call, and forgets the evicted events. Returns
    /// the fraction of the bytes in `history` that was lost.
    pub(super) fn prune_history(&mut self, stored: &BTreeSet<EventIndex>) -> f64 {
        let misordered = if self.plan.purpose == Purpose::Public {
            let mut all = self.history.clone();
            all.extend(&self.acknowledged);
            self.find_misordered(&all, stored)
        } else {
            self.find_misordered(&self.history, stored)
                .or_else(|| self.find_misordered(&self.acknowledged, stored))
        };
        if let Some(what) = misordered {
            self.record_violation(Guarantee::History, what);
        }
        self.acknowledged.retain(|number, _| stored.contains(number));
        let before = self.people.bytes(self.history.keys());
        self.history.retain(|number, _| stored.contains(number));
        let after = self.people.bytes(self.history.keys());
        self.log_step(format_args!("  {after} of {before} bytes of history are left"));
        (before - after) as f64 / before.max(1) as f64
    }

    // Guarantee 4
    // -----------

    /// Checks that `status` reports a problem within two minutes. `harm` describes the user impact.
    pub(super) fn expect_status_problem(&mut self, harm: &str) {
        for wait_s in [2, 61, 61] {
            self.skip(wait_s);
            if self.is_problem_reported() {
                return;
            }
        }
        self.record_violation(
            Guarantee::Status,
            format!("status reports nothing, although {harm}"),
        );
    }

    /// Whether `status` shows a fault, or a problem that the relay did not have from the start.
    pub(super) fn is_problem_reported(&mut self) -> bool {
        let status = self.site.run("status --json").json();
        let is_new = |name: &String| !self.baseline_problems.contains(name);
        if status["healthy"] == true && !conditions(&status).iter().any(is_new) {
            return false;
        }
        self.log_step(format_args!("  status: {} {:?}", status["fault"], conditions(&status)));
        let is_explained = |problem: &Value| {
            ["cause", "remedy"].iter().all(|field| problem[field].as_str() > Some(""))
        };
        if !problems(&status).iter().all(is_explained) {
            self.record_violation(
                Guarantee::Status,
                format!("a problem lacks a cause or remedy: {status}"),
            );
        }
        let text = self.site.run("status").stdout;
        let is_ok = text.lines().any(|line| line.split_whitespace().eq(["health", "ok"]));
        // These are only warnings, so the health line may still say `ok`.
        let warnings = ["history_shrinking", "write_budget_spent", "size_limit_too_low"];
        !is_ok || warnings.iter().any(|warning| text.contains(warning))
    }

    pub(super) fn record_baseline_problems(&mut self) {
        self.skip(61);
        self.baseline_problems = conditions(&self.site.run("status --json").json());
    }

    /// Checks that `status` reports no error while no user is affected.
    pub(super) fn check_no_false_alarm(&mut self) {
        let output = self.site.run("status --json");
        let status = output.json();
        if output.code != 0 || problems(&status).iter().any(|it| it["severity"] == "error") {
            let what = format!("nobody is hurt, but: {} {}", status["fault"], status["problems"]);
            self.record_violation(Guarantee::Status, what);
        }
    }
}

fn problems(status: &Value) -> &[Value] {
    status["problems"].as_array().map_or(&[], Vec::as_slice)
}

fn conditions(status: &Value) -> Vec<String> {
    problems(status).iter().map(|problem| problem["condition"].to_string()).collect()
}
