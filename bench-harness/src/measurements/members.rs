//! `zeolite-bench members`: compares the cost of authenticating and of joining on a small and a
//! large private relay.
//!
//! Two relays run side by side with `auth.members_only` and `invites.enabled`, one with 100 members
//! and the other with 100,000. Every member has joined over a socket with a signed request. The
//! measurement begins once the relay has signed a notice (kind 8000) for each of them.
//!
//! In each of 20 rounds, a relay serves 200 logins and 50 joins, one at a time. The 50 new members
//! then leave, which is not measured, so the small relay never has more than 150 members.
//! Percentiles are taken over all rounds. CPU time is the total of all the relay's threads, divided
//! by the number of logins or joins.
//!
//! - **login**: A random member connects, signs the NIP-42 challenge and requests the newest note.
//!   The time runs from connecting to `EOSE`, and includes the client's signing.
//! - **join**: The time from a signed join request to its `OK`, on an open connection. It includes
//!   the fsync.
//! - **join and signing**: The CPU time from the first join until a member has read all 50 notices.
//!   It includes any member list that the relay has signed by then, a cost that the 50 joins share.
//!   The large relay's list is already full, so a join does not change it.
//! - **signed list**: The size of the `EVENT` message of kind 13534, compared with
//!   `max_message_length` in the relay information document (NIP-11).
//!
//! `just bench-members` writes `members.md`. It exits with 1 if a join or leave is rejected, a
//! member does not receive the note, a former member does receive it, or a notice is missing. It
//! also fails if a member list is too large, has an invalid signature or includes a non-member, or
//! if the small relay's list omits a member.

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use rand::seq::IndexedRandom;
use serde_json::Value;
use zeolite_loadgen::Target;
use zeolite_loadgen::corpus::{Author, SEED};
use zeolite_loadgen::cpu::CpuWatch;
use zeolite_loadgen::members::{self as clients, EventId, MemberList, Notice, PubKey};

use super::standalone_runner;
use crate::data::results::{number, out_dir_or_default};
use crate::data::table::{Row, Table, format_count};
use crate::testbed::bench::{Bench, progress_bar};
use crate::testbed::instance::Instance;
use crate::testbed::latency_probe::{STALL_TIMEOUT, percentile_ms};
use crate::testbed::process::Process;

/// The subcommand's name, also used for its result files and its template placeholder.
pub const NAME: &str = "members";

const SMALL_RELAY_MEMBERS: usize = 100;

const LOGINS_PER_ROUND: usize = 200;

const JOINS_PER_ROUND: usize = 50;

/// Number of joins per batch while populating a relay.
const JOIN_BATCH_SIZE: usize = 2_000;
const JOIN_CONNECTIONS: usize = 100;

/// Target for the large relay's cost divided by the small relay's.
const COST_RATIO_MAX: f64 = 2.0;

const LIST_POLL_PERIOD: Duration = Duration::from_millis(100);

const INVITE_CODE: &str = "code-of-the-benchmark";

/// Query limits are lifted so that one query can fetch the join notices of a whole batch.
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

const MEMBERS_EXAMPLES: &str = "\
Examples:
  zeolite-bench members                     about 2 minutes on two cores
  zeolite-bench members 5000 --rounds 4     a short trial

The exit code is 1 if an answer is wrong or a signed list is too large. A missed target of time only says MISSED.";

#[derive(Args, Debug)]
#[command(after_help = MEMBERS_EXAMPLES)]
pub struct MembersArgs {
    /// Members of the large relay; the small one has 100
    #[arg(value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    pub members: u32,
    /// Turns of each relay, with 200 logins and 50 joins in each
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Folder to write [default: results/DATE]
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

/// Latencies and relay CPU time for one request type, accumulated over all rounds.
#[derive(Default)]
struct Cost {
    times: Vec<Duration>,
    cpu: Duration,
}

/// Field order matters: the process must be dropped before its directory.
struct PrivateRelay<'a> {
    process: Process,
    _instance: Instance<'a>,
    /// The information document (NIP-11).
    document: Value,
    target: Target,
    members: &'a [Author],
    /// The id of the note that every member queries after authenticating.
    note: EventId,
    logins: Cost,
    joins: Cost,
    /// Relay CPU time for the joins, including signing the resulting membership events.
    signed_joins_cpu: Duration,
}

impl<'a> PrivateRelay<'a> {
    /// Starts a relay and has all `members` join it.
    fn start_with_members(bench: &Bench<'_>, members: &'a [Author]) -> anyhow::Result<Self> {
        let instance = bench.zeolite()?;
        instance.configure(CONFIG)?;
        let process = instance.start()?;
        instance
            .command(&format!("admin createclaim {INVITE_CODE}"), Stdio::null())?
            .wait_for_success()?;

        let target = Target::new(&instance.url(), None, STALL_TIMEOUT)?;
        let steps = members.chunks(JOIN_BATCH_SIZE);
        let progress = progress_bar(2 * steps.len())?;
        for step in progress.wrap_iter(steps.clone()) {
            ensure!(!bench.launcher.is_interrupted(), "interrupted");
            clients::join(&target, step, INVITE_CODE, JOIN_CONNECTIONS)?;
        }
        for step in progress.wrap_iter(steps) {
            ensure!(!bench.launcher.is_interrupted(), "interrupted");
            clients::await_notices(&target, &members[0], Notice::Joined, step)?;
        }
        progress.finish_and_clear();
        Ok(Self {
            note: clients::post(&target, &members[0])?,
            document: serde_json::from_str(&instance.get("/", "application/nostr+json")?)?,
            process,
            _instance: instance,
            target,
            members,
            logins: Cost::default(),
            joins: Cost::default(),
            signed_joins_cpu: Duration::ZERO,
        })
    }

    /// Times one round of logins and joins, then removes `guests` and waits for signing to finish.
    fn measure_round(&mut self, guests: &[Author]) -> anyhow::Result<()> {
        let mut rng = rand::rng();
        let readers: Vec<&Author> =
            (0..LOGINS_PER_ROUND).filter_map(|_| self.members.choose(&mut rng)).collect();
        let watch = CpuWatch::start(self.process.id())?;
        self.logins.times.extend(clients::read(&self.target, &readers, self.note)?);
        self.logins.cpu += watch.elapsed()?;

        let watch = CpuWatch::start(self.process.id())?;
        self.joins.times.extend(clients::join(&self.target, guests, INVITE_CODE, 1)?);
        self.joins.cpu += watch.elapsed()?;
        clients::await_notices(&self.target, &self.members[0], Notice::Joined, guests)?;
        self.signed_joins_cpu += watch.elapsed()?;

        clients::leave(&self.target, guests)?;
        clients::await_notices(&self.target, &self.members[0], Notice::Removed, guests)?;
        self.await_member_list().map(drop)
    }

    /// Waits until the member list has no ex-members and at least `SMALL_RELAY_MEMBERS` keys.
    fn await_member_list(&self) -> anyhow::Result<MemberList> {
        let own_key = self.document["self"].as_str().context("the relay has no key")?;
        let own_key = PubKey::from_hex(own_key)?;
        let members: HashSet<PubKey> = self.members.iter().map(|it| it.pubkey).collect();
        let start = Instant::now();
        loop {
            let list = clients::member_list(&self.target, &self.members[0], own_key)?;
            let others = list.keys.difference(&members).count();
            if others == 0 && list.keys.len() >= SMALL_RELAY_MEMBERS {
                return Ok(list);
            }
            let keys = list.keys.len();
            ensure!(
                start.elapsed() < STALL_TIMEOUT,
                "the list has {keys} keys, {others} of non-members"
            );
            thread::sleep(LIST_POLL_PERIOD);
        }
    }

    /// Fetches the member list, and builds a row checking that it fits the message size limit.
    fn member_list_row(&self) -> anyhow::Result<(Row, MemberList)> {
        let limit = self.document["limitation"]["max_message_length"].as_u64();
        let limit = usize::try_from(limit.context("NIP-11 has no max_message_length")?)?;
        let list = self.await_member_list()?;
        let row = Row::new(
            format!("signed list of {} members", format_count(self.members.len())),
            format!(
                "{} bytes, with {} members",
                format_count(list.bytes),
                format_count(list.keys.len())
            ),
        );
        Ok((
            row.with_requirement(
                format!("at most {} bytes", format_count(limit)),
                list.bytes <= limit,
            ),
            list,
        ))
    }
}

pub fn run(args: &MembersArgs) -> anyhow::Result<ExitCode> {
    standalone_runner::run(NAME, &out_dir_or_default(args.out.as_deref()), |bench| {
        measure(bench, args)
    })
}

fn measure(bench: &Bench<'_>, args: &MembersArgs) -> anyhow::Result<Table> {
    let many = args.members as usize;
    let rounds = args.rounds as usize;
    let people = Author::many(SEED, many + rounds * JOINS_PER_ROUND);
    let (members, guests) = people.split_at(many);
    let mut relays = [
        PrivateRelay::start_with_members(bench, &members[..SMALL_RELAY_MEMBERS])?,
        PrivateRelay::start_with_members(bench, members)?,
    ];

    let progress = progress_bar(rounds)?;
    for (round, guests) in progress.wrap_iter(guests.chunks(JOINS_PER_ROUND)).enumerate() {
        ensure!(!bench.launcher.is_interrupted(), "interrupted");
        for relay in [round % 2, (round + 1) % 2] {
            relays[relay].measure_round(guests)?;
        }
    }
    progress.finish_and_clear();

    let mut table = Table::new(format!("just bench-members {many} --rounds {rounds}"));
    table.about = format!(
        "The ratio is the cost with {} members divided by the cost with {SMALL_RELAY_MEMBERS}, over {} logins and {} joins on each relay. {}",
        format_count(many),
        format_count(rounds * LOGINS_PER_ROUND),
        format_count(guests.len()),
        bench.provenance()?,
    );
    table.rows = cost_rows(&relays);
    table.rows.extend(member_list_rows(&relays)?);
    table.page_columns = vec![
        format!("{SMALL_RELAY_MEMBERS} members"),
        format!("{} members", format_count(many)),
        "ratio".to_owned(),
    ];
    Ok(table)
}

fn member_list_rows([small, large]: &[PrivateRelay<'_>; 2]) -> anyhow::Result<[Row; 2]> {
    let (small_row, small_list) = small.member_list_row()?;
    let (large_row, large_list) = large.member_list_row()?;
    let bytes = [format_count(small_list.bytes), format_count(large_list.bytes), "-".to_owned()];
    let keys =
        [format_count(small_list.keys.len()), format_count(large_list.keys.len()), "-".to_owned()];
    Ok([
        small_row.with_page_values("signed list, bytes", bytes),
        large_row.with_page_values("signed list, members in it", keys),
    ])
}

fn cost_rows(relays: &[PrivateRelay<'_>; 2]) -> Vec<Row> {
    let row = |measure: &str, cost_ms: &dyn Fn(&PrivateRelay<'_>) -> f64| {
        let [few_ms, many_ms] = relays.each_ref().map(cost_ms);
        let ratio = many_ms / few_ms;
        let result = format!("{ratio:.2}: {} ms to {} ms", number(many_ms, 3), number(few_ms, 3));
        let cells = [number(few_ms, 3), number(many_ms, 3), number(ratio, 2)];
        Row::new(measure, result)
            .with_target(format!("at most {COST_RATIO_MAX}"), ratio <= COST_RATIO_MAX)
            .with_page_values(format!("{measure}, ms"), cells)
    };
    let each_ms = |cpu: Duration, cost: &Cost| cpu.as_secs_f64() * 1e3 / cost.times.len() as f64;
    vec![
        row("login, median", &|relay| percentile_ms(&relay.logins.times, 50)),
        row("login, p99", &|relay| percentile_ms(&relay.logins.times, 99)),
        row("login, relay CPU", &|relay| each_ms(relay.logins.cpu, &relay.logins)),
        row("join, median", &|relay| percentile_ms(&relay.joins.times, 50)),
        row("join, p99", &|relay| percentile_ms(&relay.joins.times, 99)),
        row("join, relay CPU", &|relay| each_ms(relay.joins.cpu, &relay.joins)),
        row("join and signing, relay CPU", &|relay| each_ms(relay.signed_joins_cpu, &relay.joins)),
    ]
}
