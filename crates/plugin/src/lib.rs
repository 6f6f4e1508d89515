//! Runs the write policy plugins that `policy.plugin`, `down_plugin` and `up_plugin` name. The protocol and the
//! rules for restarts are in `zeolite_policy`, without IO. The items here are only for the relay and the mirror.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod check;
mod child;
mod process;
mod runner;

pub use check::{check_command, try_command};
pub use process::{Process, close_descriptors_on_exec};
pub use runner::{Decision, Runner};

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// With the shell a command may have arguments and variables, as in strfry.
const SHELL: &str = "/bin/sh";

/// How often the program's file is checked for changes at most.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Skipped lines that are logged in one period, and the bytes that are logged of each: 30 kB a minute.
const LOGGED_LINES_MAX: u32 = 100;
const LOGGED_BYTES_MAX: usize = 300;
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// The program's file, if the command is nothing but its path. An edit restarts the program.
pub struct ProgramFile {
    path: PathBuf,
    modified: SystemTime,
    checked: Instant,
}

impl ProgramFile {
    pub fn of(command: &str) -> Option<Self> {
        let path = zeolite_settings::read::path(command).ok()?;
        let modified = modified(&path)?;
        Some(Self { path, modified, checked: Instant::now() })
    }

    pub fn has_changed(&mut self) -> bool {
        if self.checked.elapsed() < CHECK_EVERY {
            return false;
        }
        self.checked = Instant::now();
        // A file that is missing for a moment is being replaced.
        let Some(modified) = modified(&self.path) else { return false };
        std::mem::replace(&mut self.modified, modified) != modified
    }
}

/// A text that changes with a plugin's command, and with every file that the command names.
pub fn revision(command: &str) -> String {
    let words = command.split([' ', '=', '"', '\'']).filter_map(ProgramFile::of);
    let times: Vec<_> = words.filter(|it| it.path.is_file()).map(|it| it.modified).collect();
    format!("{command} {times:?}")
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}

/// Logs the lines of a program that are no answers. A program may print one for each event.
#[derive(Default)]
pub struct SkippedLines {
    period_start: Option<Instant>,
    logged: u32,
}

impl SkippedLines {
    pub fn log(&mut self, line: &[u8]) {
        if self.period_start.is_none_or(|start| start.elapsed() >= LOG_PERIOD) {
            *self = Self { period_start: Some(Instant::now()), logged: 0 };
        }
        if self.logged < LOGGED_LINES_MAX {
            self.logged += 1;
            let line = String::from_utf8_lossy(&line[..line.len().min(LOGGED_BYTES_MAX)]);
            let what = "the write policy plugin wrote a line that is not a valid response";
            tracing::warn!(line = ?line.trim_end(), "{what}");
        }
    }
}
