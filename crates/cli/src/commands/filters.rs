//! Filters on the command line: one JSON object per argument.

use anyhow::Context;
use zeolite_proto::{Filter, npubs_to_hex};

/// Parses every argument. A filter that is wrong stops the command, since leaving it out could
/// widen or empty the answer.
pub(crate) fn parse(arguments: &[String]) -> anyhow::Result<Vec<Filter>> {
    let one = |text: &String| {
        Filter::from_json(&npubs_to_hex(text))
            .with_context(|| format!("the filter {text} is not usable"))
    };
    arguments.iter().map(one).collect()
}

pub(crate) fn selects_all(filter: &Filter) -> bool {
    let since = filter.since.filter(|since| since.0 > 0);
    Filter { since, limit: None, ..filter.clone() } == Filter::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconditional_filters_are_recognised() {
        for (text, all) in [
            ("{}", true),
            (r#"{"limit":5}"#, true),
            (r#"{"since":0}"#, true),
            (r#"{"since":1}"#, false),
            (r#"{"until":1}"#, false),
            (r#"{"kinds":[]}"#, false),
            (r##"{"#t":["a"]}"##, false),
        ] {
            let filter = Filter::from_json(text).expect(text);
            assert_eq!(selects_all(&filter), all, "{text}");
        }
    }

    #[test]
    fn wrong_filters_are_refused() {
        for text in ["", "[]", "{", r#"{"kind":[1]}"#, r#"{"ids":["abc"]}"#] {
            assert!(parse(&[text.to_owned()]).is_err(), "{text}");
        }
    }
}
