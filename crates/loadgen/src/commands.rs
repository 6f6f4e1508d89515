//! Implements the `zeolite-load` subcommands.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use indicatif::ProgressBar;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cli::{Cli, Command, CorpusCommand, Scenario};
use crate::corpus;
use crate::drivers::{
    apps, block_on, bulk, crash, ingest, live, messenger, now, query, search, sync,
};
use crate::null_server;
use crate::report::{Report, Status};
use crate::socket::Target;

/// Exit code when at least one result row did not pass.
const EXIT_ROW_FAILED: u8 = 3;

/// Runs the parsed command, printing any error to standard error.
#[allow(clippy::print_stderr, reason = "the program's own report")]
pub fn main(cli: Cli) -> ExitCode {
    let result = match cli.command {
        Command::Corpus(command) => run_corpus(command).map(|()| ExitCode::SUCCESS),
        Command::Run { url, pid, silence_s, compression, scenario } => {
            let target = Target::new(&url, pid, Duration::from_secs(silence_s));
            target.and_then(|target| run(&target.with_compression(compression), &scenario))
        }
        Command::NullServer { listen } => {
            raise_descriptor_limit();
            let listening = |url: String| print_line(url.as_bytes()).unwrap_or_default();
            block_on(null_server::serve(listen, listening)).map(|()| ExitCode::SUCCESS)
        }
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn run_corpus(command: CorpusCommand) -> anyhow::Result<()> {
    let manifest = match command {
        CorpusCommand::Generate { corpus: shape, events, seed, out } => {
            let bar = ProgressBar::new(events.into());
            corpus::generate(&out, shape, events as usize, seed, |done| bar.set_position(done))?
        }
        CorpusCommand::Import { file, out } => {
            let lines: Box<dyn BufRead> = if file == Path::new("-") {
                Box::new(io::stdin().lock())
            } else {
                let file = File::open(&file).with_context(|| file.display().to_string())?;
                Box::new(BufReader::new(file))
            };
            corpus::import(lines, &out, now().0)?
        }
        CorpusCommand::Verify { file } => corpus::verify(&file)?,
    };
    print_line(&serde_json::to_vec_pretty(&manifest)?)
}

fn run(target: &Target, scenario: &Scenario) -> anyhow::Result<ExitCode> {
    raise_descriptor_limit();
    let (mut all_passed, mut printed) = (true, Ok(()));
    run_scenario(target, scenario, &mut |report| {
        all_passed &= report.status == Status::Passed;
        let line = serde_json::to_vec(&report).map_err(anyhow::Error::from);
        let line = line.and_then(|line| print_line(&line));
        if printed.is_ok() {
            printed = line;
        }
    });
    printed.map(|()| if all_passed { ExitCode::SUCCESS } else { ExitCode::from(EXIT_ROW_FAILED) })
}

/// Runs a load scenario against `target`, passing each result row to `emit` when it is complete.
pub fn run_scenario(target: &Target, scenario: &Scenario, emit: &mut dyn FnMut(Report)) {
    match scenario {
        Scenario::Live(args) => live::run(target, args, emit),
        Scenario::Ingest(args) => ingest::run(target, args, emit),
        Scenario::Query(args) => query::run(target, args, emit),
        Scenario::Messenger(args) => messenger::run(target, args, emit),
        Scenario::Search(args) => search::run(target, args, emit),
        Scenario::Sync(args) => sync::run(target, args, emit),
        Scenario::Crash(args) => crash::run(target, args, emit),
        Scenario::Apps(args) => apps::run(target, args, emit),
        Scenario::Bulk(args) => bulk::run(target, args, emit),
    }
}

/// Prints a line with a single write, so that killing the process leaves no partial line in a pipe.
fn print_line(line: &[u8]) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(&[line, b"\n"].concat())?;
    Ok(out.flush()?)
}

/// Raises the open file limit to the hard limit. A failure surfaces later, when opening a socket.
pub(crate) fn raise_descriptor_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}
