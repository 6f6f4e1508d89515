//! Accounts for the members of archives: each is read, with its count, or skipped, with the reason.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Members of one input that are listed by name. An archive may have a file for each event.
const LISTED_MAX: usize = 1_000;

/// A file in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    /// With the names of the archives around it, and safe for a terminal.
    pub(crate) name: Arc<str>,
    /// Its position among the members of its input, from 0.
    pub(crate) number: usize,
}

/// What became of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    Read,
    /// The member is an archive, whose own members follow.
    Unpacked,
    /// A finding tells the cause.
    Failed,
    /// With the reason.
    Skipped(&'static str),
}

/// Its size does not depend on the content of the inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// By input and number.
    listed: BTreeMap<(usize, usize), (Arc<str>, Fate)>,
    /// The number of further members, by input and fate.
    unlisted: BTreeMap<(usize, Fate), u64>,
    /// Finished lines by input and number. Unlisted members share the number [`LISTED_MAX`].
    lines: BTreeMap<(usize, usize), u64>,
}

impl Members {
    pub(crate) fn add(&mut self, file: usize, member: &Member, fate: Fate) {
        if member.number < LISTED_MAX {
            self.listed.insert((file, member.number), (Arc::clone(&member.name), fate));
        } else {
            *self.unlisted.entry((file, fate)).or_default() += 1;
        }
    }

    pub(crate) fn count_line(&mut self, file: usize, member: &Member) {
        *self.lines.entry((file, member.number.min(LISTED_MAX))).or_default() += 1;
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.listed.extend(other.listed);
        for (key, count) in other.unlisted {
            *self.unlisted.entry(key).or_default() += count;
        }
        for (key, count) in other.lines {
            *self.lines.entry(key).or_default() += count;
        }
    }

    /// Lines for each archive among the inputs with these names.
    pub(crate) fn summary(&self, names: &[String]) -> Vec<String> {
        let mut summary = Vec::new();
        for (file, input) in names.iter().enumerate() {
            let lines = |number| self.lines.get(&(file, number)).copied().unwrap_or(0);
            let mut listed = self.listed.range((file, 0)..(file + 1, 0)).peekable();
            if listed.peek().is_some() {
                summary.push(format!("in {input}:"));
            }
            for ((_, number), (name, fate)) in listed {
                let lines = lines(*number);
                summary.push(match fate {
                    Fate::Read => format!("  {name}: {lines} read"),
                    Fate::Failed => format!("  {name}: {lines} read, and then {}", fate.words()),
                    _ => format!("  {name}: {}", fate.words()),
                });
            }
            for ((_, fate), count) in self.unlisted.iter().filter(|((of, _), _)| *of == file) {
                summary.push(format!("  {count} more files: {}", fate.words()));
            }
            if lines(LISTED_MAX) > 0 {
                summary.push(format!("  these further files together: {} read", lines(LISTED_MAX)));
            }
        }
        summary
    }
}

impl Fate {
    fn words(self) -> String {
        match self {
            Self::Read => "read".to_owned(),
            Self::Unpacked => "unpacked".to_owned(),
            Self::Failed => "failed, see below".to_owned(),
            Self::Skipped(reason) => format!("skipped, {reason}"),
        }
    }
}
