//! What the store says about the people, for the verdict and the report.

use std::collections::HashMap;

use serde_json::Value;
use zeolite_proto::{Filter, PubKey};
use zeolite_store::ReadError;

use super::history::ShrunkList;
use super::lists::{CONTACTS, PROFILE};
use super::own_events::OwnEvents;

/// Characters of a name that reports show.
const NAME_CHARS_MAX: usize = 32;

/// Whom the facts are about.
pub(super) struct Subjects {
    pub named: Vec<PubKey>,
    pub everybody: Vec<PubKey>,
    pub without_list: Vec<PubKey>,
}

#[derive(Debug, Default)]
pub(super) struct Facts {
    pub names: HashMap<PubKey, String>,
    /// The stored events of each named person.
    pub events: HashMap<PubKey, u64>,
    /// For each person without a relay list, whether a relay has had events of theirs.
    pub is_found: HashMap<PubKey, bool>,
    pub shrunk_lists: Vec<ShrunkList>,
}

impl Facts {
    /// Blocks.
    pub(super) fn read(own: &OwnEvents, subjects: &Subjects) -> Result<Self, ReadError> {
        let mut facts = Self::default();
        let profiles = Filter::new().authors(&subjects.everybody).kinds([PROFILE]);
        own.scan(&[profiles], |profile| {
            facts.names.extend(read_name(&profile.content()).map(|name| (profile.pubkey(), name)));
        })?;
        facts.events = subjects.named.iter().map(|person| (*person, 0)).collect();
        own.scan(&[Filter::new().authors(&subjects.named)], |event| {
            *facts.events.entry(event.pubkey()).or_default() += 1;
            facts.shrunk_lists.extend(own.history.shrunk(event));
        })?;
        for person in &subjects.without_list {
            // An indexer has everybody's profile and lists. With a filter, there may be nothing else to find.
            let is_found = own.has_match(Filter::new().authors([person]), |event| {
                own.is_filtered() || !matches!(event.kind().0, PROFILE | CONTACTS | 10_000..20_000)
            })?;
            facts.is_found.insert(*person, is_found);
        }
        Ok(facts)
    }
}

/// The name in a profile (NIP-01, NIP-24), fit to stand in a line of a report.
fn read_name(profile: &[u8]) -> Option<String> {
    let profile: Value = serde_json::from_slice(profile).ok()?;
    ["display_name", "name"].into_iter().find_map(|member| {
        let words: Vec<&str> =
            profile[member].as_str()?.split(is_separator).filter(|word| !word.is_empty()).collect();
        let name: String = words.join(" ").chars().take(NAME_CHARS_MAX).collect();
        (!name.is_empty()).then_some(name)
    })
}

/// Blanks, control characters, and the marks that change the direction of the text after them.
fn is_separator(c: char) -> bool {
    c.is_whitespace()
        || c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn name_is_one_short_line_of_text() {
        for (profile, expected) in [
            (json!({"name": "bob", "display_name": "Bob B."}), Some("Bob B.".to_owned())),
            (json!({"name": "bob", "display_name": " "}), Some("bob".to_owned())),
            (json!({"name": "a\n\u{1b}[2J\u{202e}b"}), Some("a [2J b".to_owned())),
            (json!({"name": "é".repeat(99)}), Some("é".repeat(NAME_CHARS_MAX))),
            (json!({"name": 7}), None),
            (json!([]), None),
        ] {
            assert_eq!(read_name(profile.to_string().as_bytes()), expected, "{profile}");
        }
    }
}
