//! Who gets in and what they see, with no setting beyond those that `init` writes.

use serde_json::json;

use super::Scenario;
use super::deployment::STORE;
use super::guarantees::Guarantee;
use super::people::NON_MEMBER;
use crate::RelayProcess;
use crate::life::setup::Purpose;

/// The last one stops the relay.
pub(super) const CHECKS: [fn(&mut Scenario); 3] = [
    Scenario::user_stores_app_data,
    Scenario::removed_member_tries_to_return,
    Scenario::personal_relay_loses_its_configuration,
];

impl Scenario {
    /// Only the author may read drafts, even if they mention someone. Any reader gets application data.
    fn user_stores_app_data(&mut self) {
        self.log_step("a user stores application data and drafts");
        let (author, now) = (self.writer(), self.now());
        let tags = json!([["d", "settings"], self.people.mention(NON_MEMBER)]);
        let events = [1234, 31_234, 78, 30_078]
            .map(|kind| self.people.write(author, kind, now, tags.clone(), "secret"));
        self.publish(&events);
        self.private_events.extend(&events[..2]);
        self.check_privacy();
        let ids = events.map(|number| self.people.events[number].id.clone());
        let found = self.query(Some(author), &json!({"ids": ids})).map(|found| found.len());
        if found != Ok(events.len()) {
            let what = format!("the author asks for its application data, and gets {found:?}");
            self.record_violation(Guarantee::Unattended, what);
        }
        let found = self.query(None, &json!({"ids": ids[2..]})).map(|found| found.len());
        if self.plan.purpose != Purpose::Private && found != Ok(2) {
            let what = format!("an app loads its data without logging in, and gets {found:?}");
            self.record_violation(Guarantee::Unattended, what);
        }
    }

    fn removed_member_tries_to_return(&mut self) {
        if self.plan.purpose != Purpose::Private {
            return;
        }
        let method = self.pick(&["unallowpubkey", "banpubkey"]);
        self.log_step(format_args!("a guest joins, and then comes {method}"));
        let code = self.site.run_ok("admin createclaim").stdout.trim().to_owned();
        let (guest, second_key) = (self.people.fresh_key(), self.people.fresh_key());
        assert!(self.joins(guest, &code), "a new invitation admits nobody");
        let pubkey = self.people.factory.pubkey(guest);
        self.site.run_ok(&format!("admin {method} {pubkey}"));
        if self.pick(&[true, false]) {
            self.site.restart();
        }
        if self.joins(guest, &code) || self.joins(second_key, &code) {
            self.record_violation(Guarantee::Privacy, "a removed member's code still admits");
        }
    }

    fn joins(&mut self, key: usize, code: &str) -> bool {
        let request = self.people.write(key, 28_934, self.now(), json!([["claim", code]]), "");
        let ip = self.site.new_ip();
        let mut client = self.connect(ip, None);
        self.send(&mut client, &[request]).is_empty()
    }

    fn personal_relay_loses_its_configuration(&mut self) {
        if self.plan.purpose != Purpose::Personal {
            return;
        }
        if self.site.endpoint.get("/?activity", "").contains("Connections") {
            self.record_violation(Guarantee::Privacy, "visitors see when the owner is online");
        }
        self.log_step("the relay starts without its configuration");
        self.site.stop();
        let line = format!("serve --db {STORE} --listen {}", self.site.endpoint.addr);
        match RelayProcess::try_start(&mut self.site.machine.command(&line)) {
            Ok(_) => self.record_violation(Guarantee::Privacy, "strangers can write to it"),
            Err(log) => {
                // The relay names private kinds first, if the lost configuration had added some.
                let advice = ["policy.authors_only = true", "auth.private_kinds = "];
                assert!(advice.iter().any(|setting| log.contains(setting)), "{log}");
            }
        }
    }
}
