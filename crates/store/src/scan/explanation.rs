//! What a scan tells about its plan.

use std::fmt;

/// An index that can serve a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dimension {
    /// No event can match, so nothing is read.
    Nothing,
    Ids,
    /// One group for each author, of which only the filter's kinds are read.
    AuthorKinds,
    Authors,
    /// `all` is true for `&x`, of which a single value is walked.
    Tag {
        letter: char,
        all: bool,
    },
    Kinds,
    /// All events by time.
    Timeline,
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::Ids => f.write_str("ids"),
            Self::AuthorKinds => f.write_str("author and kind"),
            Self::Authors => f.write_str("authors"),
            Self::Tag { letter, all: false } => write!(f, "#{letter}"),
            Self::Tag { letter, all: true } => write!(f, "&{letter}"),
            Self::Kinds => f.write_str("kinds"),
            Self::Timeline => f.write_str("timeline"),
        }
    }
}

/// The plan for one filter, and its cost so far.
#[derive(Clone, Debug)]
pub struct Explanation {
    pub chosen: Dimension,
    /// How often another index was taken on the way, because the walk met far more entries than
    /// expected.
    pub replans: u32,
    /// The candidates of the last plan.
    pub considered: Vec<Considered>,
    /// Entries looked at.
    pub looked: u64,
    /// Those of them that a second index ruled out, so that their events were not read.
    pub ruled_out: u64,
    /// Matches given.
    pub matched: u64,
}

/// The planner's knowledge about one index.
#[derive(Clone, Copy, Debug)]
pub struct Considered {
    pub dimension: Dimension,
    pub groups: usize,
    /// `None` if there was no choice.
    pub estimate: Option<Estimate>,
}

#[derive(Clone, Copy, Debug)]
pub struct Estimate {
    /// Entries that will be looked at.
    pub looks: u64,
    pub is_exact: bool,
    pub cost_us: u64,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by {}: {} looked at, {} matched", self.chosen, self.looked, self.matched)?;
        if self.ruled_out > 0 {
            write!(f, ", {} ruled out by a second index", self.ruled_out)?;
        }
        if self.replans > 0 {
            write!(f, ", planned again {} times", self.replans)?;
        }
        for one in &self.considered {
            write!(f, "\n  {}: {} groups", one.dimension, one.groups)?;
            match one.estimate {
                None => f.write_str(", not estimated")?,
                Some(estimate) => {
                    let about = if estimate.is_exact { "exactly" } else { "about" };
                    write!(f, ", {about} {} looks, {} us", estimate.looks, estimate.cost_us)?;
                }
            }
        }
        Ok(())
    }
}
