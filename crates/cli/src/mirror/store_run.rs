//! Runs mirrors that write to a store: in the relay that is running on it, or else in this process.
//! If a relay starts in the meantime, this process closes the store, and the relay continues.

use tokio::runtime::Runtime;
use tokio::sync::watch;
use zeolite_mirror::{Progress, Settings, Target};
use zeolite_relay::cli::data_dir::{check_served_rules, has_read_restrictions, is_for_members};
use zeolite_relay::cli::forwarding::{self, OtherTables};
use zeolite_relay::cli::service::{JobRequest, StoreLoan, UploadView};
use zeolite_relay::config::Config;
use zeolite_relay::mirrors::{MirrorStatus, MirroredStore, size_limit_warnings};
use zeolite_relay::server::{Core, Role};

use super::in_relay::{self, Writer};
use super::outcome::RunOutcome;
use super::rules::{Rules, RulesSource};
use super::selection::Selection;
use super::{FinishedRun, RunContext, UsageError, warn_of_uploads};
use crate::commands::{in_use, terminal};

const STORE_LOCKED_MESSAGE: &str = "the store is locked by another process, such as a second \
    zeolite-mirror or a relay that is stopping; run the command again when that has ended";

impl RunContext<'_> {
    pub(super) fn run_on_store(
        &self,
        selection: &Selection,
        runtime: &Runtime,
    ) -> anyhow::Result<FinishedRun> {
        let (cli, config) = (self.cli, &self.resolved.config);
        // A permanent mirror that a relay could not continue keeps its store.
        let yields = cli.once || (config.mirror.is_empty() && cli.store_flags.is_empty());
        let mut earlier: Option<RunOutcome> = None;
        loop {
            let (mut ended, is_final) = match in_relay::find_writer(&config.db, yields)? {
                Writer::Relay(relay) => match in_relay::select(cli, &config.mirror, &relay) {
                    Ok((mirror, notes)) => {
                        notes.iter().for_each(|note| self.note(note));
                        (self.run_in_relay(mirror, runtime)?, true)
                    }
                    Err(error) if earlier.is_some() => {
                        return Err(error.context("the sync was cut short by a starting relay"));
                    }
                    Err(error) => return Err(anyhow::Error::msg(UsageError(format!("{error:#}")))),
                },
                Writer::ThisProcess(loan) => {
                    let run = || self.run_here(self.announce(selection), loan);
                    // A full pipe or a paused terminal must not keep the store open.
                    let ended = terminal::without_blocking(run)?;
                    let has_yielded =
                        ended.outcome.has_stopped_mirror() && !self.stop.is_cancelled();
                    (ended, !has_yielded)
                }
            };
            earlier.iter().for_each(|earlier| ended.outcome.add_earlier(earlier));
            if is_final {
                ended.outcome.report_left_out();
                return Ok(ended);
            }
            self.note("a relay is starting on the store; the sync will continue in that relay");
            earlier = Some(ended.outcome);
        }
    }

    fn note(&self, text: &str) {
        if !self.cli.quiet {
            terminal::say(text);
        }
    }

    /// Opens the store and runs the mirrors. With a loan, they stop when a relay starts.
    fn run_here(
        &self,
        mirrors: Vec<Settings>,
        loan: Option<StoreLoan>,
    ) -> anyhow::Result<FinishedRun> {
        let tables = self.resolved.config.mirror.iter().chain(&self.cli.mirror);
        let config = &Config { mirror: tables.cloned().collect(), ..self.resolved.config.clone() };
        // `zeolitectl mirror` has the relay's current configuration, which may have dropped a rule.
        if !self.cli.is_relay_command || self.resolved.file().is_none() {
            check_served_rules(config, &mirrors)?;
        }
        let core = Core::start(config, Role::Mirror)
            .map_err(|error| in_use(error, STORE_LOCKED_MESSAGE))?;
        if !config.auth.members_only && is_for_members(core.store())? {
            let mut private = config.clone();
            private.auth.members_only = true;
            warn_of_uploads(&private, &mirrors);
        }
        let earlier_warnings = size_limit_warnings(&core);
        forwarding::resume(core.store(), &mirrors, OtherTables::Keep);
        let stop = self.stop.child_token();
        if loan.is_some() {
            let (db, stop) = (config.db.clone(), stop.clone());
            core.spawn(async move {
                in_relay::relay_starts(&db).await;
                stop.cancel();
            });
        }
        let target = |mirror: &Settings| {
            UploadView::standalone(config, core.store(), mirror).check(mirror)?;
            Ok(Target::Store(MirroredStore::new(&core, mirror)))
        };
        let ended = self.run_to_completion(mirrors, target, core.runtime(), Some(&core), &stop);
        let ended = ended.and_then(|ended| ended.with_held_back(config, core.store()));
        let rules = Rules {
            source: RulesSource::of_command(self.cli, self.resolved),
            is_for_relay: self.cli.is_relay_command || has_read_restrictions(core.store()),
        };
        let size_warnings = size_limit_warnings(&core);
        // Dropping the core commits pending writes, which must precede the summary.
        drop(core);
        drop(loan);
        size_warnings.iter().filter(|it| !earlier_warnings.contains(it)).for_each(terminal::warn);
        Ok(FinishedRun { rules: Some(rules), ..ended? })
    }

    fn run_in_relay(&self, settings: Settings, runtime: &Runtime) -> anyhow::Result<FinishedRun> {
        let values = self.cli.mirror_values.clone();
        let request = JobRequest::new(values, &settings, self.cli.ca.as_deref())?;
        let (sender, progress) = watch::channel(Progress::default());
        let statuses = vec![MirrorStatus { settings, progress }];
        let ended = self.report_while(statuses, runtime, None, async |_| {
            Ok(vec![in_relay::run(&self.resolved.config.db, &request, sender, &self.stop).await?])
        })?;
        let rules = Rules { source: RulesSource::RunningRelay, is_for_relay: true };
        Ok(FinishedRun { rules: Some(rules), ..ended })
    }
}
