//! The `[[retention]]` rules in force, in a form that can be sent over the control socket.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use zeolite_policy::RetentionRule;

/// A [`RetentionRule`], with its kinds and authors as strings.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReportedRule {
    kinds: Vec<String>,
    authors: Vec<String>,
    except_kinds: Vec<String>,
    except_authors: Vec<String>,
    age_s_max: Option<u64>,
}

impl ReportedRule {
    pub(super) fn new(rule: &RetentionRule) -> Self {
        Self {
            kinds: to_strings(&rule.kinds),
            authors: to_strings(&rule.authors),
            except_kinds: to_strings(&rule.except_kinds),
            except_authors: to_strings(&rule.except_authors),
            age_s_max: rule.age_s_max,
        }
    }

    pub(super) fn parse(&self) -> Option<RetentionRule> {
        Some(RetentionRule {
            kinds: parse_all(&self.kinds)?,
            authors: parse_all(&self.authors)?,
            except_kinds: parse_all(&self.except_kinds)?,
            except_authors: parse_all(&self.except_authors)?,
            age_s_max: self.age_s_max,
        })
    }
}

fn to_strings(values: impl IntoIterator<Item: ToString>) -> Vec<String> {
    values.into_iter().map(|value| value.to_string()).collect()
}

fn parse_all<T: FromStr, C: FromIterator<T>>(strings: &[String]) -> Option<C> {
    strings.iter().map(|string| string.parse().ok()).collect()
}
