//! Filters on the command line: each argument is a JSON object, or an array of them.

use anyhow::{Context, ensure};
use serde_json::value::RawValue;
use zeolite_proto::{Filter, Timestamp};
use zeolite_relay::cli::clock;
use zeolite_settings::read;
use zeolite_settings::secrets::hide_secrets;

/// September 2020, before the first events of Nostr.
const NOSTR_EPOCH: Timestamp = Timestamp(1_600_000_000);

/// An `until` within this many seconds of the current time counts as "now".
const NOW_TOLERANCE_S: u64 = 60;

/// Parses each argument as a filter or an array of filters. Any invalid filter is an error, because
/// skipping it could widen or empty the result.
pub(crate) fn parse(arguments: &[String]) -> anyhow::Result<Vec<Filter>> {
    let mut filters = Vec::new();
    for argument in arguments {
        for text in split_array(argument)? {
            let filter = read::filter(text, Some(clock::now()))
                .with_context(|| format!("the filter {} is not usable", hide_secrets(text)))?;
            filters.push(filter);
        }
    }
    Ok(filters)
}

/// Returns the elements of a JSON array, or else the argument itself.
fn split_array(argument: &str) -> anyhow::Result<Vec<&str>> {
    if !argument.trim_start().starts_with('[') {
        return Ok(vec![argument]);
    }
    let elements: Vec<&RawValue> = serde_json::from_str(argument)
        .with_context(|| format!("{} is not a JSON array of filters", hide_secrets(argument)))?;
    // For `export`, having no filters would mean every event.
    ensure!(!elements.is_empty(), "the array of filters is empty; {{}} matches every event");
    Ok(elements.into_iter().map(RawValue::get).collect())
}

/// Whether the filter matches everything, ignoring time bounds that exclude only misdated events.
pub(crate) fn selects_all(filter: &Filter) -> bool {
    let since = filter.since.filter(|since| *since > NOSTR_EPOCH);
    let until = filter.until.filter(|until| until.saturating_add(NOW_TOLERANCE_S) < clock::now());
    Filter { since, until, limit: None, ..filter.clone() } == Filter::default()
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
            (r#"{"since":86400}"#, true),
            (r#"{"until":9999999999}"#, true),
            (r#"{"since":1,"until":"0s"}"#, true),
            (r#"{"since":1700000000}"#, false),
            (r#"{"until":"1h"}"#, false),
            (r#"{"until":1}"#, false),
            (r#"{"kinds":[]}"#, false),
            (r##"{"#t":["a"]}"##, false),
        ] {
            let filter = parse(&[text.to_owned()]).expect(text).remove(0);
            assert_eq!(selects_all(&filter), all, "{text}");
        }
    }

    #[test]
    fn array_is_equivalent_to_separate_arguments() {
        let (first, second) = (r#"{"kinds":[1]}"#, r##"{"#t":["a],[b"],"limit":2}"##);
        let separate = parse(&[first, second, "{}"].map(str::to_owned)).unwrap();
        let array = parse(&[format!(" [{first},\n {second}]"), "[{}]".to_owned()]).unwrap();
        assert_eq!(array, separate);
    }

    #[test]
    fn invalid_filters_are_rejected() {
        for text in [
            "",
            "[]",
            "[{}",
            "[{},1]",
            "[[{}]]",
            r#"[{},{"kind":[1]}]"#,
            "{",
            r#"{"kind":[1]}"#,
            r#"{"ids":["abc"]}"#,
        ] {
            assert!(parse(&[text.to_owned()]).is_err(), "{text}");
        }
    }
}
