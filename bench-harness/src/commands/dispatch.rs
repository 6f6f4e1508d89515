//! Entry point: parses the command line and dispatches to a subcommand.

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};

use super::cli::{Cli, Command};
use super::run;
use crate::data::{results, scenario};
use crate::measurements::{collect, members};
use crate::reports::{cmp, figures, report};
use crate::testbed::{engine, generator, process};

pub fn main() -> ExitCode {
    let matches = Cli::command().get_matches();
    execute(&matches).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn execute(matches: &ArgMatches) -> anyhow::Result<ExitCode> {
    match Cli::from_arg_matches(matches)?.command {
        Command::Sync(args) => {
            let flags =
                matches.subcommand_matches("sync").expect("the sync subcommand was matched");
            let has_mechanism = flags.value_source("mechanism") == Some(ValueSource::CommandLine);
            return run::run_sync(&args, has_mechanism);
        }
        Command::Collect(args) => return collect::run(&args),
        Command::SimulateCollect(args) => return collect::run_simulated(&args),
        Command::Run(args) => return run::run_sets(&args),
        Command::Figures(args) => return figures::run(&args),
        Command::Aging(args) => return crate::measurements::aging::run(&args),
        Command::Members(args) => return members::run(&args),
        Command::List { engine_file } => {
            println!("Relays (`--engine`):");
            for engine in engine::load(&engine_file)? {
                match engine::find_program(&engine.program) {
                    Ok(_) => println!("  {:16} {}", engine.name, engine.about),
                    Err(reason) => println!("  {:16} {reason}", engine.name),
                }
            }
            println!("\nScenarios, with the sets that they belong to:");
            for scenario in scenario::load(&[])? {
                let sets = scenario.sets.join(", ");
                println!("  {:16} {sets:14} {}", scenario.name, scenario.title);
            }
        }
        Command::Report { dir, scenario_file } => {
            print!("{}", report::rewrite(&dir, &scenario::load(&scenario_file)?)?);
        }
        Command::Cmp { old, new } => {
            let (old, new) = (results::Results::read(&old)?, results::Results::read(&new)?);
            print!("{}", cmp::compare(&old, &new));
        }
        Command::Guarded { parent, join, command } => {
            process::run_guarded(parent, join.as_deref(), &command)?;
        }
        Command::Load { args } => return Ok(generator::main(args)),
    }
    Ok(ExitCode::SUCCESS)
}
