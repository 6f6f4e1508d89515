//! Test fixture: a private relay with one user for each type of membership.

use serde_json::{Value, json};
use zeolite_testkit::{CommandOutput, Factory, RelayProcess, TestDir, WsClient, eventually, now};

use crate::support::{PUBKEY, TIME, test_dir};

pub(super) const LISTED: usize = 1;
/// The web-of-trust root, listed in `policy.follows_of`.
pub(super) const TRUST_ROOT: usize = 2;
pub(super) const FOLLOWED: usize = 3;
pub(super) const ALLOWED: usize = 4;
pub(super) const INVITED: usize = 5;
pub(super) const DENIED: usize = 6;
pub(super) const NON_MEMBER: usize = 7;
pub(super) const PRIVILEGED: usize = 8;

pub(super) const CODE: &str = "the-code-of-the-club";

pub(super) fn key(person: usize) -> String {
    Factory::new(1).pubkey(person)
}

pub(super) struct PrivateRelay {
    relay: Option<RelayProcess>,
    pub(super) dir: TestDir,
}

impl PrivateRelay {
    pub(super) fn start() -> Self {
        let dir = test_dir();
        let [listed, root, denied, privileged] = [LISTED, TRUST_ROOT, DENIED, PRIVILEGED].map(key);
        dir.write(
            "a.toml",
            format!(
                "admin.pubkeys = ['{PUBKEY}']\nauth.members_only = true\nauth.hold_ms_max = 0\n\
                 auth.privileged_pubkeys = ['{privileged}']\n\
                 invites.enabled = true\n[policy]\nauthors_only = true\nauthors = ['{listed}']\n\
                 follows_of = ['{root}']\nauthors_denied = ['{denied}']\nkinds_denied = [6]"
            ),
        );
        let contacts =
            Factory::new(1).draft(TRUST_ROOT).kind(3).at(TIME).tag(&["p", &key(FOLLOWED)]).build();
        dir.write_lines("contacts.jsonl", &[contacts]);
        dir.ok("import contacts.jsonl --db db");
        let mut fixture = Self { relay: None, dir };
        fixture.serve();
        fixture.ok(&format!("allowpubkey {}", key(ALLOWED)));
        fixture.ok(&format!("createclaim {CODE}"));
        fixture.join(INVITED);
        fixture
    }

    pub(super) fn relay(&self) -> &RelayProcess {
        self.relay.as_ref().expect("the relay runs")
    }

    #[track_caller]
    pub(super) fn serve(&mut self) {
        self.relay = Some(self.dir.serve("db --config a.toml"));
    }

    pub(super) fn kill(&mut self) {
        self.relay = None;
    }

    /// Sends a request over the control socket.
    pub(super) fn run(&self, words: &str) -> CommandOutput {
        self.dir.run(&format!("admin --db db {words}"))
    }

    #[track_caller]
    pub(super) fn ok(&self, words: &str) -> CommandOutput {
        self.dir.ok(&format!("admin --db db {words}"))
    }

    #[track_caller]
    pub(super) fn join(&self, person: usize) {
        self.join_with(person, CODE);
    }

    #[track_caller]
    pub(super) fn join_with(&self, person: usize, code: &str) {
        let request =
            Factory::new(1).draft(person).kind(28_934).at(now()).tag(&["claim", code]).build();
        let (_, text) = self.connect_with_challenge().0.try_publish(&request).expect("an answer");
        assert!(text.starts_with("info: welcome"), "{text}");
    }

    pub(super) fn can_read(&self, person: usize) -> bool {
        let mut client = self.client_as(person);
        client.send(&json!(["REQ", "nothing", {"ids": []}]));
        client.recv()[0] == "EOSE"
    }

    /// Waits until the relay-signed member list satisfies `holds`, and returns it.
    #[track_caller]
    pub(super) fn await_member_list(&self, holds: impl Fn(&Value) -> bool) -> Value {
        let mut list = None;
        eventually("the list of members is as expected", || {
            let mut lists = self.client_as(TRUST_ROOT).query("list", &json!({"kinds": [13_534]}));
            list = lists.pop().filter(&holds);
            list.is_some()
        });
        list.expect("it was awaited")
    }

    fn client_as(&self, person: usize) -> WsClient {
        let (mut client, challenge) = self.connect_with_challenge();
        client.login(&mut Factory::new(1), person, &challenge);
        client
    }

    fn connect_with_challenge(&self) -> (WsClient, String) {
        let mut client = self.relay().client();
        let challenge = client.recv()[1].as_str().expect("a challenge").to_owned();
        (client, challenge)
    }
}
