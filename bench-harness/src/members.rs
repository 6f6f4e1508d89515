//! `zeolite-bench members`: the cost of a login and of a join on two private relays, one with few
//! members and one with many. `docs/benchmarks/method.md` describes the rows.

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::seq::IndexedRandom;
use serde_json::Value;
use zeolite_loadgen::Target;
use zeolite_loadgen::corpus::{Author, SEED};
use zeolite_loadgen::cpu::CpuWatch;
use zeolite_loadgen::members::{self as clients, EventId, MemberList, Notice, PubKey};

use crate::bench::progress_bar;
use crate::cli::MembersArgs;
use crate::instance::Instance;
use crate::process::{Launcher, Process};
use crate::results::number;
use crate::rig::{Rig, finish};
use crate::table::{Row, Table, count};

/// The name of the command, of its files in a results folder, and of its place on the page.
pub const NAME: &str = "members";

/// The members of the small relay.
const FEW: usize = 100;

const LOGINS_PER_TURN: usize = 200;

/// The small relay grows by so many members in its turn.
const JOINS_PER_TURN: usize = 50;

/// A relay is filled in steps of so many joins, over so many sockets.
const FILL_STEP: usize = 2_000;
const FILL_SOCKETS: usize = 100;

/// The cost with many members may be so many times that with few.
const RATIO_MAX: f64 = 2.0;

const SILENCE: Duration = Duration::from_secs(120);

const LIST_POLL_PERIOD: Duration = Duration::from_millis(100);

const CODE: &str = "code-of-the-benchmark";

/// The limits on queries are lifted for those that wait for the notices of one step.
const CONFIG: &str = r#"
listen = "127.0.0.1:{port}"
db = "{dir}"
log = "warn"
relay.urls = ["ws://127.0.0.1:{port}"]
policy.authors_only = true
auth.members_only = true
invites.enabled = true
query.default_limit = "unlimited"
query.max_limit = "unlimited"
"#;

/// What one kind of request has cost in all turns.
#[derive(Default)]
struct Cost {
    times: Vec<Duration>,
    cpu: Duration,
}

impl Cost {
    fn add(&mut self, times: Vec<Duration>, cpu: Duration) {
        self.times.extend(times);
        self.times.sort();
        self.cpu += cpu;
    }

    fn percentile(&self, percent: usize) -> Duration {
        self.times[self.times.len() * percent / 100]
    }

    fn cpu_each(&self) -> Duration {
        self.cpu.div_f64(self.times.len() as f64)
    }
}

/// The process comes before its directory, so that it is dropped first.
struct PrivateRelay<'a> {
    process: Process,
    instance: Instance<'a>,
    target: Target,
    members: &'a [Author],
    /// The id of the one note that all members ask for.
    note: EventId,
    logins: Cost,
    joins: Cost,
    /// The CPU time of the joins, and of all that the relay has signed because of them.
    signed_joins_cpu: Duration,
}

impl<'a> PrivateRelay<'a> {
    /// Starts a relay, and lets the members join.
    fn fill(rig: &'a Rig, members: &'a [Author]) -> anyhow::Result<Self> {
        let mut instance = rig.instance(&rig.zeolite)?;
        instance.configure(instance.address().port(), CONFIG)?;
        let process = instance.start()?;
        let invite = ["{bin}", "--config", "{config}", "admin", "createclaim", CODE];
        let invite = invite.map(str::to_owned);
        let mut command = instance.spawn("admin", &invite, &[], Stdio::null(), Stdio::null())?;
        command.finish(Instant::now(), SILENCE, || {})?;

        let target = Target::new(&instance.url(), None, SILENCE)?;
        let steps = members.chunks(FILL_STEP);
        let progress = progress_bar(2 * steps.len())?;
        for step in progress.wrap_iter(steps.clone()) {
            ensure!(!rig.launcher.is_interrupted(), "interrupted");
            clients::join(&target, step, CODE, FILL_SOCKETS)?;
        }
        for step in progress.wrap_iter(steps) {
            ensure!(!rig.launcher.is_interrupted(), "interrupted");
            clients::await_notices(&target, &members[0], Notice::Joined, step)?;
        }
        progress.finish_and_clear();
        Ok(Self {
            note: clients::post(&target, &members[0])?,
            process,
            instance,
            target,
            members,
            logins: Cost::default(),
            joins: Cost::default(),
            signed_joins_cpu: Duration::ZERO,
        })
    }

    /// Ends with the same members, and with nothing left to sign.
    fn take_turn(&mut self, guests: &[Author]) -> anyhow::Result<()> {
        let mut rng = rand::rng();
        let readers: Vec<&Author> =
            (0..LOGINS_PER_TURN).filter_map(|_| self.members.choose(&mut rng)).collect();
        let watch = CpuWatch::start(self.process.id())?;
        let times = clients::read(&self.target, &readers, self.note)?;
        self.logins.add(times, watch.elapsed()?);

        let watch = CpuWatch::start(self.process.id())?;
        let times = clients::join(&self.target, guests, CODE, 1)?;
        self.joins.add(times, watch.elapsed()?);
        clients::await_notices(&self.target, &self.members[0], Notice::Joined, guests)?;
        self.signed_joins_cpu += watch.elapsed()?;

        clients::leave(&self.target, guests)?;
        clients::await_notices(&self.target, &self.members[0], Notice::Removed, guests)?;
        self.await_list().map(drop)
    }

    /// Waits for a signed list that names only members, and at least as many as the small relay has.
    fn await_list(&self) -> anyhow::Result<MemberList> {
        let document = self.document()?;
        let own_key = PubKey::from_hex(document["self"].as_str().context("the relay has no key")?)?;
        let members: HashSet<PubKey> = self.members.iter().map(|it| it.pubkey).collect();
        let start = Instant::now();
        loop {
            let list = clients::member_list(&self.target, &self.members[0], own_key)?;
            let others = list.keys.difference(&members).count();
            if others == 0 && list.keys.len() >= FEW {
                return Ok(list);
            }
            let keys = list.keys.len();
            ensure!(start.elapsed() < SILENCE, "the list has {keys} keys, {others} of non-members");
            thread::sleep(LIST_POLL_PERIOD);
        }
    }

    /// The information document (NIP-11).
    fn document(&self) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.instance.get("/", "application/nostr+json")?)?)
    }

    /// Gives the row, and the list that it describes.
    fn list_row(&self) -> anyhow::Result<(Row, MemberList)> {
        let limit = self.document()?["limitation"]["max_message_length"].as_u64();
        let limit = usize::try_from(limit.context("the relay names no limit for messages")?)?;
        let list = self.await_list()?;
        let row = Row::new(
            format!("signed list of {} members", count(self.members.len())),
            format!("{} bytes, with {} members", count(list.bytes), count(list.keys.len())),
        );
        Ok((row.requiring(format!("at most {} bytes", count(limit)), list.bytes <= limit), list))
    }
}

pub fn run(args: &MembersArgs) -> anyhow::Result<ExitCode> {
    let launcher = Launcher::new()?;
    finish(&launcher, measure(&launcher, args))
}

/// Gives the table, and the path of its report.
pub(crate) fn measure(launcher: &Launcher, args: &MembersArgs) -> anyhow::Result<(Table, PathBuf)> {
    let rig = Rig::new(launcher, &[], args.out.as_deref())?;
    let many = args.members as usize;
    let rounds = args.rounds as usize;
    let people = Author::many(SEED, many + rounds * JOINS_PER_TURN);
    let (members, guests) = people.split_at(many);
    let mut relays =
        [PrivateRelay::fill(&rig, &members[..FEW])?, PrivateRelay::fill(&rig, members)?];

    let progress = progress_bar(rounds)?;
    for (round, guests) in progress.wrap_iter(guests.chunks(JOINS_PER_TURN)).enumerate() {
        ensure!(!launcher.is_interrupted(), "interrupted");
        for relay in [round % 2, (round + 1) % 2] {
            relays[relay].take_turn(guests)?;
        }
    }
    progress.finish_and_clear();

    let mut table = Table::new(format!("just bench-members {many} --rounds {rounds}"));
    table.about = format!(
        "The ratio is the cost with {} members divided by the cost with {FEW}, over {} logins and {} joins on each relay. {}",
        count(many),
        count(rounds * LOGINS_PER_TURN),
        count(guests.len()),
        rig.circumstances()?,
    );
    table.rows = cost_rows(&relays);
    table.rows.extend(list_rows(&relays)?);
    table.page_columns =
        vec![format!("{FEW} members"), format!("{} members", count(many)), "ratio".to_owned()];
    let report = table.write(&rig.out, NAME)?;
    Ok((table, report))
}

fn list_rows([small, large]: &[PrivateRelay<'_>; 2]) -> anyhow::Result<[Row; 2]> {
    let (small_row, small_list) = small.list_row()?;
    let (large_row, large_list) = large.list_row()?;
    let bytes = [count(small_list.bytes), count(large_list.bytes), "-".to_owned()];
    let keys = [count(small_list.keys.len()), count(large_list.keys.len()), "-".to_owned()];
    Ok([
        small_row.shown_in_columns("signed list, bytes", bytes),
        large_row.shown_in_columns("signed list, members in it", keys),
    ])
}

fn cost_rows(relays: &[PrivateRelay<'_>; 2]) -> Vec<Row> {
    let row = |measure: &str, cost: fn(&PrivateRelay<'_>) -> Duration| {
        let [few_ms, many_ms] = relays.each_ref().map(|relay| cost(relay).as_secs_f64() * 1e3);
        let ratio = many_ms / few_ms;
        let result = format!("{ratio:.2}: {} ms to {} ms", number(many_ms, 3), number(few_ms, 3));
        let cells = [number(few_ms, 3), number(many_ms, 3), number(ratio, 2)];
        Row::new(measure, result)
            .aiming_at(format!("at most {RATIO_MAX}"), ratio <= RATIO_MAX)
            .shown_in_columns(format!("{measure}, ms"), cells)
    };
    vec![
        row("login, median", |relay| relay.logins.percentile(50)),
        row("login, p99", |relay| relay.logins.percentile(99)),
        row("login, relay CPU", |relay| relay.logins.cpu_each()),
        row("join, median", |relay| relay.joins.percentile(50)),
        row("join, p99", |relay| relay.joins.percentile(99)),
        row("join, relay CPU", |relay| relay.joins.cpu_each()),
        row("join and signing, relay CPU", |relay| {
            relay.signed_joins_cpu.div_f64(relay.joins.times.len() as f64)
        }),
    ]
}
