//! Parses what people type into the web UI, with the same syntax as the command line.

use serde_json::{Value, json};
use zeolite_policy::encode_params;
use zeolite_settings::read;

use crate::system::clock;

/// Handles two query strings, returning the parsed value or an error as JSON:
///
/// - `filter=TEXT` is a NIP-01 filter for the console.
/// - `method=NAME&entry=TEXT` is the key, id, kind or IP range for an admin method. The admin UI
///   checks it before it asks for a confirmation or a signature.
pub(super) fn read_input(query: &str) -> Option<Value> {
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    let (name, text) = pairs.next()?;
    let parsed = match (&*name, pairs.next()) {
        ("filter", _) => read::filter(&text, Some(clock::now()))
            .map(|filter| json!({ "filter": filter }))
            .map_err(|error| error.to_string()),
        ("method", Some((name, entry))) if name == "entry" => {
            encode_params(&text, &[entry.into_owned()])
                .map(|params| json!({ "entry": params.first() }))
        }
        _ => return None,
    };
    Some(parsed.unwrap_or_else(|error| json!({ "error": error })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_filter_returns_nip01_filter_or_parse_error() {
        let read = read_input("filter=%7B%22until%22:%222026-01-01%22%7D");
        assert_eq!(read, Some(json!({ "filter": { "until": 1_767_225_600 } })));
        let refused = read_input("filter=%7B%22until%22:1600000000000%7D").unwrap();
        assert!(refused["error"].as_str().unwrap().contains("milliseconds"), "{refused}");
        assert_eq!(read_input("utm_source=a"), None);
    }

    #[test]
    fn admin_entry_is_normalised_or_rejected() {
        assert_eq!(read_input("method=allowkind&entry=7"), Some(json!({ "entry": 7 })));
        for query in ["method=banpubkey&entry=npub1abc", "method=blockip&entry=everyone"] {
            assert!(read_input(query).unwrap()["error"].is_string(), "{query}");
        }
    }
}
