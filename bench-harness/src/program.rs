//! The commands of the program. This is a module of `main.rs`, not of the library.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

use std::process::ExitCode;

use clap::Parser;
use zeolite_bench::cli::{Cli, Command};
use zeolite_bench::{
    cmp, collect, engine, figures, generator, members, process, report, results, run, scenario,
};

pub(crate) fn main() -> ExitCode {
    execute(Cli::parse()).unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

fn execute(cli: Cli) -> anyhow::Result<ExitCode> {
    match cli.command {
        Command::Sync(args) => return run::run_sync(&args),
        Command::Collect(args) => return collect::run(&args),
        Command::SimulateCollect(args) => return collect::run_simulated(&args),
        Command::Run(args) => return run::run_sets(&args),
        Command::Figures(args) => return figures::run(&args),
        Command::CollectClients(args) => return zeolite_bench::collect_clients::run(&args),
        Command::Aging(args) => return zeolite_bench::aging::run(&args),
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
