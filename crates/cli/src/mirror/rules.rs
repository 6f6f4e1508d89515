//! Says whose limits, write policy and retention a run has applied to the store.

use std::fmt;
use std::path::PathBuf;

use zeolite_relay::config::Resolved;

use super::args::CommandLine;

pub(super) struct Rules {
    pub(super) source: RulesSource,
    /// Whether the store is a relay's. For a plain copy, only `--verbose` mentions the rules.
    pub(super) is_for_relay: bool,
}

pub(super) enum RulesSource {
    RunningRelay,
    File(PathBuf),
    Flags,
    Defaults,
}

impl RulesSource {
    /// The rules of a run that opens the store itself.
    pub(super) fn of_command(cli: &CommandLine, resolved: &Resolved) -> Self {
        match resolved.file() {
            Some(file) => Self::File(file.to_owned()),
            None if cli.store_flags.is_empty() => Self::Defaults,
            None => Self::Flags,
        }
    }

    /// The label in `--json`.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::RunningRelay => "relay",
            Self::File(_) => "config",
            Self::Flags | Self::Defaults => "defaults",
        }
    }
}

impl fmt::Display for RulesSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RunningRelay => f.write_str("the running relay's"),
            Self::File(file) => write!(f, "from {}", file.display()),
            Self::Flags => f.write_str("the defaults, with this command's flags"),
            Self::Defaults => f.write_str("the defaults; pass --config to apply a relay's"),
        }
    }
}
