//! The `zeolite-relay` binary.

use std::process::ExitCode;

use zeolite_cli::commands;
use zeolite_relay::cli::crash::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    commands::main()
}
