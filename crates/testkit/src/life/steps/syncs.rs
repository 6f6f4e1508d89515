//! The operator syncs another relay into the running one, and something disturbs that sync.

use std::collections::HashSet;
use std::process::{Child, Stdio};

use rand::RngExt;
use rustix::process::Signal;

use crate::life::Simulation;
use crate::life::authors::Traffic;
use crate::life::machine::send_signal;
use crate::life::model::PublishOutcome;
use crate::life::relay::Role;
use crate::{CommandOutput, RelayProcess, eventually};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    Reload,
    Upgrade,
    RelayIsKilled,
    RelayStops,
    CommandIsKilled,
    /// The sync begins while the relay is stopped.
    RelayStarts,
}

impl Simulation {
    /// Must run at the start of a round.
    pub(in crate::life) fn operator_syncs(&mut self) {
        use Disturbance::{
            CommandIsKilled, RelayIsKilled, RelayStarts, RelayStops, Reload, Upgrade,
        };

        let mut written = self.authors.write(Traffic::History, self.machine.now());
        written.extend(self.authors.write(Traffic::Flood, self.machine.now()));
        self.write_events(&written);
        let imported =
            CommandOutput::of(&mut self.machine.command("import events.ndjson --db source"));
        assert_eq!(imported.code, 0, "{imported:?}");
        let source =
            RelayProcess::start(&mut self.machine.command("--db source --listen 127.0.0.1:0"));
        for &number in &written {
            self.model(Role::Main).record_replicated(number);
            self.record_replication_from(Role::Main, number);
        }

        let line = format!("mirror --from {} --once --timeout 3600", source.url);
        for _ in 0..2 {
            let disturbances =
                [Reload, Upgrade, RelayIsKilled, RelayStops, CommandIsKilled, RelayStarts];
            let disturbance = self.pick(&disturbances);
            self.run_disturbed_sync(&line, &source, disturbance);
        }
        // The run that the size limit stops fails, and the next one succeeds.
        let mut last = self.run(Role::Main, &line);
        if last.code != 0 {
            assert!(is_stopped_by_limit(&last.stderr), "{last:?}");
            self.log_step(format_args!("  the size limit stops the next run: {}", last.stderr));
            last = self.run_ok(Role::Main, &line);
        }
        assert!(last.stderr.contains("rules: the running relay's"), "{last:?}");

        // The model must find a reason for every event that is missing after this exit code.
        self.stop(Role::Main, Signal::KILL);
        let stored: HashSet<_> = self.export(Role::Main, "").into_iter().collect();
        for number in written {
            if stored.contains(&number) {
                self.record_arrival(Role::Main, number, PublishOutcome::Stored);
            } else if self.must_admit(&self.authors.events[number]) {
                self.record_arrival(Role::Main, number, PublishOutcome::Rejected);
            }
        }
        self.start(Role::Main);
    }

    /// The source is frozen until the sync has begun, and half of the time until it is disturbed.
    fn run_disturbed_sync(&mut self, line: &str, source: &RelayProcess, disturbance: Disturbance) {
        let may_finish_first = self.rng.random();
        self.log_step(format_args!("sync, {disturbance:?}; may finish first: {may_finish_first}"));
        send_signal(source.pid(), Signal::STOP);
        if disturbance == Disturbance::RelayStarts {
            self.stop(Role::Main, Signal::TERM);
        }
        let mut command = self.command(Role::Main, line);
        let sync = command.stderr(Stdio::piped()).spawn().expect("it runs");
        eventually("status lists the sync", || self.lists_process(sync.id()));
        if may_finish_first {
            send_signal(source.pid(), Signal::CONT);
        }
        let expected_code = self.disturb(&sync, disturbance);
        send_signal(source.pid(), Signal::CONT);

        let pid = sync.id();
        let ended = sync.wait_with_output().expect("it is ours");
        let (code, stderr) = (ended.status.code(), String::from_utf8_lossy(&ended.stderr));
        if code == Some(1) && is_stopped_by_limit(&stderr) {
            self.log_step("  the size limit stops it");
        } else {
            assert!(
                code == expected_code || (may_finish_first && code == Some(0)),
                "{code:?}: {stderr}"
            );
            assert!(code != Some(1) || stderr.contains("the relay stopped"), "{stderr}");
        }
        if !self.is_running(Role::Main) {
            self.start(Role::Main);
        }
        eventually("the job has ended", || !self.lists_process(pid));
    }

    /// Returns the exit code that the command must have.
    fn disturb(&mut self, sync: &Child, disturbance: Disturbance) -> Option<i32> {
        match disturbance {
            Disturbance::Reload => self.operator_changes_limits(),
            Disturbance::Upgrade => self.upgrade(Role::Main),
            Disturbance::RelayStarts => self.start(Role::Main),
            Disturbance::RelayIsKilled => self.stop(Role::Main, Signal::KILL),
            Disturbance::RelayStops => self.stop(Role::Main, Signal::TERM),
            Disturbance::CommandIsKilled => send_signal(sync.id(), Signal::KILL),
        }
        match disturbance {
            Disturbance::Reload | Disturbance::Upgrade | Disturbance::RelayStarts => Some(0),
            Disturbance::RelayIsKilled | Disturbance::RelayStops => Some(1),
            Disturbance::CommandIsKilled => None,
        }
    }

    fn lists_process(&self, pid: u32) -> bool {
        let status = self.run(Role::Main, "status").stdout;
        status
            .split("process ")
            .skip(1)
            .any(|rest| rest.split(|c: char| !c.is_ascii_digit()).next() == Some(&pid.to_string()))
    }
}

fn is_stopped_by_limit(stderr: &str) -> bool {
    stderr.contains("the size limit left out")
}
