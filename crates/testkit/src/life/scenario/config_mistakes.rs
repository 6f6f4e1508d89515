//! The operator makes a configuration mistake, and then follows the relay's advice to fix it.

use rand::RngExt;
use serde_json::{Value, json};

use super::Scenario;
use super::deployment::STORE;
use super::guarantees::Guarantee;
use super::people::{OWNER, REGULAR_USERS};
use crate::RelayProcess;
use crate::life::setup::Purpose;

#[derive(Clone, Copy, Debug)]
enum ConfigMistake {
    /// The operator means to add private kinds, but overwrites the default list instead.
    ReplacesPrivateKinds(&'static [u16]),
    /// The operator adds two private kinds, and later drops one by accident.
    DropsAddedKind,
    DropsMembersOnly,
    MisspellsMembersOnly,
    LosesFile,
}

impl Scenario {
    pub(super) fn operator_sets_up(&mut self) {
        let owner = self.people.factory.pubkey(OWNER);
        if self.plan.purpose == Purpose::Private && self.rng.random_ratio(1, 3) {
            self.operator_reloads_relay_without_file(&owner);
        } else {
            self.site.init(&owner);
        }
        self.site.restart();
        if self.plan.purpose == Purpose::Private {
            let members = Vec::from_iter(REGULAR_USERS.map(|key| self.people.factory.pubkey(key)));
            self.site.run_ok(&format!("admin allowpubkey {}", members.join(" ")));
        }
    }

    fn operator_reloads_relay_without_file(&mut self, owner: &str) {
        self.log_step("the relay starts without a file; then come init private and reload");
        let line = format!("serve --db {STORE} --listen {}", self.site.endpoint.addr);
        self.site.process = Some(RelayProcess::start(&mut self.site.bare_command(&line)));
        self.site.init(owner);
        if self.site.run("reload").code == 0 && self.query(None, &json!({"kinds": [1]})).is_ok() {
            self.record_violation(
                Guarantee::Privacy,
                "reload succeeds, and the private relay stays open",
            );
        }
    }

    pub(super) fn operator_misconfigures(&mut self) {
        let lists: [&[u16]; 4] = [&[30_024, 30_403], &[4], &[1059, 21_059], &[4, 30_024]];
        let mut config_mistakes = vec![
            ConfigMistake::ReplacesPrivateKinds(self.pick(&lists)),
            ConfigMistake::DropsAddedKind,
        ];
        if self.plan.purpose == Purpose::Private {
            config_mistakes.extend([
                ConfigMistake::DropsMembersOnly,
                ConfigMistake::MisspellsMembersOnly,
                ConfigMistake::LosesFile,
            ]);
        }
        let mistake = self.pick(&config_mistakes);
        let restarts = self.rng.random();
        self.log_step(format_args!("slip: {mistake:?}, with a restart: {restarts}"));
        self.user_stores_secret(4);
        self.user_stores_secret(1059);
        if matches!(mistake, ConfigMistake::DropsAddedKind) {
            let mut config = self.site.read_config();
            config["auth"]["private_kinds"] = default_kinds_and(&[30_024, 30_403]);
            self.site.write_config(&config);
            self.site.run_ok("reload");
            self.user_stores_secret(30_024);
        }

        let mut config = self.site.read_config();
        self.site.write_config(&mistake.applied_to(config.clone()));
        let Err(refusal) = self.apply_config(restarts) else { return self.check_privacy() };
        self.log_step(format_args!("  refused: {:.500}", refusal.trim()));
        if !restarts {
            self.check_privacy();
        }
        if let Some(kinds) = advised_private_kinds(&refusal) {
            config["auth"]["private_kinds"] = kinds;
        }
        self.site.write_config(&config);
        assert_eq!(self.apply_config(restarts), Ok(()), "the relay's advice does not work");
        self.check_privacy();
    }

    fn user_stores_secret(&mut self, kind: u16) {
        let author = if kind == 1059 { self.people.fresh_key() } else { self.writer() };
        let now = self.now();
        let tags =
            json!([self.people.mention(OWNER), ["d", self.private_events.len().to_string()]]);
        let secret = self.people.write(author, kind, now, tags, "secret");
        self.publish(&[secret]);
        self.private_events.push(secret);
    }

    /// Restarts or reloads the relay. Returns its error output if it rejects the configuration.
    fn apply_config(&mut self, restarts: bool) -> Result<(), String> {
        if restarts {
            return self.site.try_restart();
        }
        let output = self.site.run("reload");
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    }
}

impl ConfigMistake {
    fn applied_to(self, mut config: Value) -> Value {
        match self {
            Self::ReplacesPrivateKinds(kinds) => config["auth"]["private_kinds"] = json!(kinds),
            Self::DropsAddedKind => config["auth"]["private_kinds"] = default_kinds_and(&[30_403]),
            Self::DropsMembersOnly => config["auth"] = json!({}),
            Self::MisspellsMembersOnly => config["auth"] = json!({"member_only": true}),
            Self::LosesFile => return json!({"db": config["db"], "listen": config["listen"]}),
        }
        config
    }
}

fn default_kinds_and(added: &[u16]) -> Value {
    json!([&[4, 1059, 1234, 21_059, 31_234][..], added].concat())
}

/// Extracts the list from an error message that suggests `auth.private_kinds = [..]`.
fn advised_private_kinds(message: &str) -> Option<Value> {
    let (_, rest) = message.split_once("auth.private_kinds = ")?;
    serde_json::from_str(rest.split_inclusive(']').next()?).ok()
}
