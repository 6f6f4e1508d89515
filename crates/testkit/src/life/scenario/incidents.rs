//! Short incidents that can follow any workload. One that doesn't apply to the plan does nothing.

use serde_json::json;

use super::Scenario;
use super::deployment::Frontend;
use super::guarantees::Guarantee;
use super::people::{OWNER, REGULAR_USERS};
use crate::life::DAY;
use crate::life::setup::Purpose;

pub(super) const ALL: [fn(&mut Scenario); 6] = [
    Scenario::operator_misconfigures,
    Scenario::user_edits_list,
    Scenario::neighbours_share_ip,
    Scenario::crowd_connects,
    Scenario::operator_cleans_up_shared_ip,
    Scenario::operator_bans_reposted_note,
];

/// More connections than the `init` configuration allows from one IP address.
const CROWD_CONNECTIONS: usize = 120;
const USERS_BEHIND_NAT: usize = 40;

impl Scenario {
    /// The list's versions total a tenth of the size limit, but each replaces the previous one.
    fn user_edits_list(&mut self) {
        self.log_step("a user edits a long list 40 times");
        let entry = |nth: u64| json!(["p", format!("{nth:064x}")]);
        let mut entries = Vec::from_iter((0..self.site.bytes_max / 400 / 55).map(entry));
        let ip = self.site.new_ip();
        let mut client = self.connect(ip, self.honest_login());
        let start = self.now();
        for edit in 0..40 {
            entries[0] = entry(u64::MAX - edit);
            let list = self.people.write(self.writer(), 10_000, start + edit, json!(entries), "");
            let rejections = self.send(&mut client, &[list]);
            self.expect_no_rejection(&rejections);
        }
    }

    /// Established users post from behind one NAT. If many are rejected, `status` must report it.
    fn neighbours_share_ip(&mut self) {
        if self.plan.purpose != Purpose::Public {
            return;
        }
        self.log_step("many users share an IP address");
        let keys = Vec::from_iter((0..USERS_BEHIND_NAT).map(|_| self.people.fresh_key()));
        let now = self.now();
        let first_notes = Vec::from_iter(keys.iter().map(|&key| self.people.short_note(key, now)));
        self.publish(&first_notes);
        // Let the relay record these arrivals before the simulated clock jumps by days.
        self.skip(1);
        self.skip(2 * DAY);
        let ip = self.site.new_ip();
        let mut rejections = Vec::new();
        for key in keys {
            let note = self.long_note(key, self.now());
            let mut client = self.connect(ip, None);
            rejections.extend(self.send(&mut client, &[note]));
        }
        if self.plan.front != Frontend::Proxy {
            self.expect_no_rejection(&rejections);
        } else if rejections.len() >= USERS_BEHIND_NAT / 2 {
            self.expect_status_problem(&format!(
                "{} of {USERS_BEHIND_NAT} users are rejected",
                rejections.len()
            ));
        }
    }

    fn crowd_connects(&mut self) {
        self.log_step("a crowd connects");
        let mut clients = Vec::new();
        while clients.len() < CROWD_CONNECTIONS {
            let ip = self.site.new_ip();
            let Ok(client) = self.site.try_connect(ip) else { break };
            clients.push(client);
        }
        if clients.len() < CROWD_CONNECTIONS {
            let harm = format!("only {} of {CROWD_CONNECTIONS} users can connect", clients.len());
            self.record_violation(Guarantee::History, &harm);
            self.expect_status_problem(&harm);
        }
    }

    /// A spammer shares an IP address with honest users, and the operator follows `docs/moderation.md`.
    fn operator_cleans_up_shared_ip(&mut self) {
        if self.plan.purpose == Purpose::Personal {
            return;
        }
        self.log_step("deleteeventsfrom at a shared IP address");
        let now = self.now();
        let earlier = [self.people.short_note(self.writer(), now)];
        let profile = [self.people.update_profile(self.writer(), now + 1)];
        self.publish(&earlier);
        self.publish(&profile);
        self.skip(3 * DAY);

        let now = self.now();
        let mut spared = vec![
            self.people.update_profile(self.writer(), now),
            self.people.short_note(OWNER, now),
        ];
        if self.plan.purpose == Purpose::Private {
            spared.push(self.people.short_note(REGULAR_USERS.end - 1, now));
        }
        let ip = self.site.new_ip();
        let mut client = self.connect(ip, self.honest_login());
        let rejections = self.send(&mut client, &spared);
        self.expect_no_rejection(&rejections);
        let spammer = self.people.fresh_key();
        let tags = json!([self.people.mention(OWNER)]);
        let spam = self.people.write(spammer, 1059, now, tags, "");
        let mut client = self.connect(ip, self.honest_login().map(|_| spammer));
        self.send(&mut client, &[spam]);

        let before = self.settle();
        self.prune_history(&before);
        let output = self.site.run(&format!("admin deleteeventsfrom {}", self.site.visible_ip(ip)));
        self.log_step(format_args!("  {:.300}", output.stderr.trim()));
        let stored = self.settle();
        let mut others = spared.iter().chain(&earlier).chain(self.history.keys());
        if let Some(&lost) = others.find(|it| before.contains(it) && !stored.contains(it)) {
            let what = format!("deleteeventsfrom has removed {}", self.people.events[lost]);
            self.record_violation(Guarantee::History, what);
        }
        if self.plan.front == Frontend::Proxy && stored.contains(&spam) {
            self.record_violation(Guarantee::History, "deleteeventsfrom has left the spam");
        }
    }

    fn operator_bans_reposted_note(&mut self) {
        self.log_step("the operator bans a note that has a repost");
        let now = self.now();
        let author = self.writer();
        let note = self.people.write(author, 1, now, json!([]), "slander");
        let note_id = self.people.events[note].id.clone();
        let tags = json!([["e", note_id], self.people.mention(author)]);
        let draft = self.people.factory.draft(author).kind(6).at(now).tags(tags);
        let repost = draft.content(&self.people.events[note].text).build();
        let repost = self.people.events.add(Some(author), repost);
        self.publish(&[note, repost]);
        self.site.run_ok(&format!("admin banevent {note_id}"));
        self.skip(61);
        let filter = json!({"ids": [note_id, self.people.events[repost].id]});
        let found = self.query(self.honest_login(), &filter).expect("a user may read");
        if found.iter().any(|event| event.to_string().contains("slander")) {
            self.record_violation(
                Guarantee::History,
                "a banned note is still served inside its repost",
            );
        }
    }
}
