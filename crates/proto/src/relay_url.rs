//! Relay URL normalisation.

/// Normalises a relay URL for comparison (NIP-42, NIP-62): lower-case scheme and host, no default
/// port, no trailing slash. `http` becomes `ws` and `https` becomes `wss`, since operators write
/// either. Returns `None` for anything that is not a relay URL.
pub fn normalise_relay_url(url: &str) -> Option<String> {
    let (scheme, rest) = url.trim().split_once("://")?;
    let (scheme, default_port) = match scheme.to_ascii_lowercase().as_str() {
        "ws" | "http" => ("ws", ":80"),
        "wss" | "https" => ("wss", ":443"),
        _ => return None,
    };
    let (authority, path) = rest.find(['/', '?', '#']).map_or((rest, ""), |at| rest.split_at(at));
    let host = authority.to_ascii_lowercase();
    let host = host.strip_suffix(default_port).unwrap_or(&host);
    let is_plain = !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c == '@');
    is_plain.then(|| format!("{scheme}://{host}{}", path.trim_end_matches('/')))
}

/// Like [`normalise_relay_url`], but also drops the query and fragment. They don't identify the
/// relay, yet clients may include them in the URL that they sign for NIP-42 or NIP-98.
pub fn relay_url_without_query(url: &str) -> Option<String> {
    normalise_relay_url(url.split(['?', '#']).next()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_and_fragment_are_left_out() {
        for (url, expected) in [
            ("wss://relay.example?a=/b", Some("wss://relay.example")),
            ("https://Relay.example/inbox/?a=b#c", Some("wss://relay.example/inbox")),
            ("wss://other.example#@relay.example", Some("wss://other.example")),
            ("?wss://relay.example", None),
        ] {
            assert_eq!(relay_url_without_query(url).as_deref(), expected, "{url}");
        }
    }

    /// A WHATWG parser would rewrite these, and so rename the state files of their mirrors.
    #[test]
    fn path_and_host_keep_their_spelling() {
        for url in [
            "wss://relay.example/a/../b",
            "wss://relay.example/bücher?a='b'",
            "wss://bücher.example",
            "ws://127.1:7447",
            "ws://[0:0::1]",
        ] {
            assert_eq!(normalise_relay_url(url).as_deref(), Some(url));
        }
    }

    /// NIP-42: case, default port and trailing slash do not matter; all else does.
    #[test]
    fn equivalent_urls_normalise_identically() {
        for (url, normal) in [
            ("wss://relay.example", Some("wss://relay.example")),
            ("WSS://Relay.Example:443/", Some("wss://relay.example")),
            ("https://relay.example/", Some("wss://relay.example")),
            ("ws://relay.example:80", Some("ws://relay.example")),
            ("ws://relay.example:7447/", Some("ws://relay.example:7447")),
            ("wss://relay.example/Path/", Some("wss://relay.example/Path")),
            ("wss://[::1]:443", Some("wss://[::1]")),
            ("relay.example", None),
            ("ftp://relay.example", None),
            ("wss://", None),
            ("ALL_RELAYS", None),
        ] {
            assert_eq!(normalise_relay_url(url).as_deref(), normal, "{url}");
        }
    }
}
