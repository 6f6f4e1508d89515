//! Injects faults that last several steps, and checks that the relay reports them and recovers.

use std::fs;

use rustix::process::Signal;

use super::clients::has_prefix;
use crate::WsClient;
use crate::life::Simulation;
use crate::life::relay::Role;

/// The relay's longest backoff before it retries a full disk or a crashed plugin.
const RECOVERY_S_MAX: u64 = 60;

#[derive(Clone, Copy, Debug)]
enum Fault {
    DiskFills { free_blocks: i64 },
    ProgramCrashes,
    Down(Role),
}

impl Simulation {
    pub(super) fn begin_fault(&mut self) {
        // 700 blocks give the relay advance warning. Fewer simulate a disk that fills suddenly.
        let mut faults = vec![Fault::DiskFills { free_blocks: self.pick(&[0, 30, 700]) }];
        faults.extend(self.setup.has_program.then_some(Fault::ProgramCrashes));
        let others = self.setup.roles().into_iter().filter(|&role| role != Role::Main);
        faults.extend(others.map(Fault::Down));
        let fault = self.pick(&faults);
        self.log_step(format_args!("fault: {fault:?}"));
        match fault {
            Fault::DiskFills { free_blocks } => {
                self.machine.limit_free_blocks(Some(free_blocks));
            }
            Fault::ProgramCrashes => self.machine.dir.write("policy-crashes", ""),
            Fault::Down(role) => self.stop(role, Signal::KILL),
        }
        // Another relay being down doesn't justify any rejections.
        self.has_fault = !matches!(fault, Fault::Down(_));
    }

    /// Ends all faults, and starts the relays that they have stopped.
    pub(in crate::life) fn end_faults(&mut self) {
        if self.has_fault {
            if self.is_running(Role::Main) {
                self.check_outage_is_reported();
            }
            self.log_step("the fault ends");
            self.machine.limit_free_blocks(None);
            let _may_not_exist = fs::remove_file(self.machine.dir.path("policy-crashes"));
            self.await_recovery();
            self.has_fault = false;
        }
        for role in self.setup.roles() {
            if role != Role::Main && !self.is_running(role) {
                self.log_step(format_args!("{role:?} is back"));
                self.start(role);
            }
        }
    }

    /// Checks several times, because a relay briefly reports itself healthy while it retries.
    fn check_outage_is_reported(&mut self) {
        let mut client = self.connect(Role::Main, self.publisher_login());
        for _ in 0..5 {
            if self.probe(Role::Main, &mut client) {
                return;
            }
            if !self.relay(Role::Main).is_healthy() && self.run(Role::Main, "status").code == 3 {
                return;
            }
        }
        panic!("the relay refuses events, but /health or status say that it is healthy");
    }

    fn await_recovery(&mut self) {
        let start = self.machine.now();
        for role in self.nodes() {
            while self.is_running(role) {
                let is_overdue = self.machine.now() > start + RECOVERY_S_MAX;
                self.machine.skip(5);
                let mut client = self.connect(role, self.publisher_login());
                if self.probe(role, &mut client) {
                    break;
                }
                assert!(!is_overdue, "{role:?} still refuses events");
            }
        }
    }

    /// Publishes a note as the owner. Returns false if the relay responds with `error:`.
    pub(super) fn probe(&mut self, role: Role, client: &mut WsClient) -> bool {
        let note = self.authors.write_probe(self.machine.now());
        self.send_events(client, &[note]);
        let answer = client.answer();
        self.handle_response(role, note, &answer);
        !has_prefix(&answer, "error:")
    }
}
