//! The `zeolite-mirror` binary.

use std::process::ExitCode;

use zeolite_relay::cli::crash::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    zeolite_cli::mirror::main()
}
