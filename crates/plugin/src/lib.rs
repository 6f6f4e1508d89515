//! Runs write policy plugins (`policy.plugin`, `down_plugin`, `up_plugin`) as child processes.
//! Internal to the relay and mirror. The sans-IO protocol and restart logic is in `state`.

#![forbid(unsafe_code)]

mod check;
mod child;
mod process;
mod runner;
mod state;

pub use check::try_command;
pub use process::close_descriptors_on_exec;
pub use runner::{Decision, Runner};
pub use state::{
    PluginEffect, PluginFault, PluginSource, PluginState, PluginVerdict, push_question,
    push_stored_question,
};

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use zeolite_settings::named_path::at_named_path;

/// Commands run through the shell, so that they can have arguments and variables, as in strfry.
const SHELL: &str = "/bin/sh";

/// Minimum interval between checks of the plugin file's modification time.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Watches the plugin's file so that an edit restarts it. Only for a command that is a bare path.
pub struct ProgramFile {
    path: PathBuf,
    modified: SystemTime,
    checked_at: Instant,
}

impl ProgramFile {
    pub fn of(command: &str) -> Option<Self> {
        let path = zeolite_settings::read::path(command).ok()?;
        let modified = modification_time(&path)?;
        Some(Self { path, modified, checked_at: Instant::now() })
    }

    pub fn has_changed(&mut self) -> bool {
        if self.checked_at.elapsed() < FILE_CHECK_INTERVAL {
            return false;
        }
        self.checked_at = Instant::now();
        // The file may be briefly missing while it is being replaced.
        let Some(modified) = modification_time(&self.path) else { return false };
        std::mem::replace(&mut self.modified, modified) != modified
    }
}

/// A version string that changes when the command changes, or any file that it names is modified.
pub fn revision(command: &str) -> String {
    let words = command.split([' ', '=', '"', '\'']).filter_map(ProgramFile::of);
    let times: Vec<_> =
        words.filter(|it| as_invoking_user(|| it.path.is_file())).map(|it| it.modified).collect();
    format!("{command} {times:?}")
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    as_invoking_user(|| path.metadata()).and_then(|file| file.modified()).ok()
}

/// Runs `action` as the user who started this process, even if that is root acting as a store's owner.
/// Plugins run as that user, since a command may need any of that user's files.
fn as_invoking_user<T>(action: impl FnOnce() -> T) -> T {
    at_named_path(Path::new("/"), action)
}
