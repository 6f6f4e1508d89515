//! Feeds the main relay's events to another system with `export --cursor`, which must miss none.

use std::collections::HashSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rand::{RngExt, SeedableRng};

use super::Simulation;
use super::events::EventIndex;
use super::relay::Role;
use crate::{CommandOutput, TestRng};

const CURSOR: &str = "feed.cursor";

pub(super) struct Feed {
    /// Apart from the simulation's generator, so that the feed does not change a seed's steps.
    rng: TestRng,
    /// What the other system has received with the current cursor.
    received: HashSet<EventIndex>,
    /// Whether the store has ever lost events, so that a backup may be ahead of it.
    has_branched: bool,
    /// Whether the store may have left the cursor's history since the last run.
    may_be_refused: bool,
}

impl Feed {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: TestRng::seed_from_u64(seed),
            received: HashSet::new(),
            has_branched: false,
            may_be_refused: false,
        }
    }

    /// The command `line` has replaced the store.
    pub(super) fn on_store_replaced(&mut self, line: &str, was_intact: bool) {
        self.has_branched |= !was_intact;
        self.may_be_refused |= !was_intact || (self.has_branched && line.starts_with("restore"));
    }
}

impl Simulation {
    /// Some rounds go without a run, so that a restored store can grow past the cursor, and eviction
    /// can remove the events around it.
    pub(super) fn check_feed(&mut self) {
        if self.feed.rng.random_ratio(1, 4) {
            return;
        }
        if self.feed.rng.random() {
            self.interrupt_feed();
        }
        let before: HashSet<_> = self.export(Role::Main, "").into_iter().collect();
        let mut output = self.run_feed();
        if output.code == 1 && self.feed.may_be_refused {
            assert!(output.stderr.contains("remove the cursor"), "{output:?}");
            self.log_step(format_args!("  the feed starts over: {:.100}", output.stderr));
            fs::remove_file(self.machine.dir.path(CURSOR)).expect("our file");
            self.feed.received.clear();
            output = self.run_feed();
        }
        assert_eq!(output.code, 0, "the feed fails: {}", output.stderr);
        self.feed.may_be_refused = false;
        output.stdout.lines().for_each(|line| self.receive(line));
        self.log_step(format_args!("  the feed has {} events", output.stdout.lines().count()));

        let after = self.export(Role::Main, "");
        let is_missed = |it: &&EventIndex| before.contains(it) && !self.feed.received.contains(it);
        if let Some(&missed) = after.iter().find(is_missed) {
            panic!("the feed has missed {}", self.authors.events[missed]);
        }
    }

    fn run_feed(&self) -> CommandOutput {
        CommandOutput::of(&mut self.machine.command(&format!("export --db main --cursor {CURSOR}")))
    }

    /// Kills a run after some lines, or at one of its fsyncs.
    fn interrupt_feed(&mut self) {
        let lines_max = self.feed.rng.random_range(0..100);
        let fsyncs = self.feed.rng.random_range(0..4);
        self.log_step(format_args!(
            "  a feed is killed after {lines_max} lines or {fsyncs} fsyncs"
        ));
        let mut command = self.machine.command(&format!("export --db main --cursor {CURSOR}"));
        command.env("LIFE_FSYNCS_LEFT", fsyncs.to_string());
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it runs");
        let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
        for nth in 0.. {
            if nth == lines_max {
                child.kill().expect("our child");
            }
            let mut line = Vec::new();
            output.read_until(b'\n', &mut line).expect("a pipe");
            let Some(line) = line.strip_suffix(b"\n") else { break };
            self.receive(&String::from_utf8_lossy(line));
        }
        child.wait().expect("our child");
    }

    fn receive(&mut self, line: &str) {
        let event = self.identify_event(line);
        self.feed.received.insert(event);
    }
}
