//! The warning about a relay that strangers can use without limits, or whose metrics they can read.

use std::net::SocketAddr;

use zeolite_mirror::RelayAddress;

use crate::config::Config;

const PUBLIC_METRICS: &str = "clients of Tor or I2P seem to be on this machine, so they can read \
    /metrics and share the limits of one address; set metrics.listen, and see docs/tls.md#tor";

pub(super) fn warning(config: &Config, addr: SocketAddr) -> Option<String> {
    let urls = &config.relay.urls;
    let anonymous = urls.iter().filter(|url| is_anonymous(url)).count();
    match anonymous {
        1.. if config.metrics.listen.is_none() => Some(PUBLIC_METRICS.to_owned()),
        // Limits for each address would hold for all clients together.
        1.. if anonymous == urls.len() => None,
        _ => missing_limits(config, addr),
    }
}

fn is_anonymous(url: &str) -> bool {
    RelayAddress::parse(url).is_ok_and(|address| address.is_anonymous())
}

/// Names the missing limits with the values of `docs/tuning.md`. `None` if all are set, or if only
/// this machine can connect.
fn missing_limits(config: &Config, addr: SocketAddr) -> Option<String> {
    let clients = &config.clients;
    let limits = [
        (clients.connections_max.is_some(), "clients.connections_max = 100"),
        (clients.events_per_s.is_some(), "clients.events_per_s = 20"),
        (clients.queries_per_s.is_some(), "clients.queries_per_s = 200"),
        (clients.bytes_per_s.is_some(), "clients.bytes_per_s = 1000000"),
        (clients.sent_bytes_per_s.is_some(), "clients.sent_bytes_per_s = 5000000"),
    ];
    let missing: Vec<_> =
        limits.into_iter().filter(|(is_set, _)| !is_set).map(|(_, setting)| setting).collect();
    if missing.is_empty() || addr.ip().to_canonical().is_loopback() {
        return None;
    }
    let mut text = format!(
        "the relay has a public address and lacks limits, so one client can use it up; set {}",
        missing.join(", ")
    );
    if config.store.events_bytes_max.is_none() {
        text += ". The store has no size limit either: docs/tuning.md explains the choice";
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::load;

    fn repository_file(path: &str) -> String {
        std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    fn config(toml: &str) -> Config {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, toml).unwrap();
        load(Some(file.path()), &[], &[]).unwrap().config
    }

    #[test]
    fn only_a_public_address_is_warned_of() {
        for (addr, is_public) in [
            ("0.0.0.0:1", true),
            ("[::]:1", true),
            ("192.0.2.1:1", true),
            ("127.0.0.1:1", false),
            ("[::1]:1", false),
        ] {
            assert_eq!(warning(&Config::default(), addr.parse().unwrap()).is_some(), is_public);
        }
    }

    #[test]
    fn onion_address_needs_a_separate_one_for_metrics() {
        let warning_of = |toml: &str| warning(&config(toml), "0.0.0.0:1".parse().unwrap());
        assert_eq!(warning_of("relay.urls = ['a.example', 'a.onion']").unwrap(), PUBLIC_METRICS);
        assert_eq!(warning_of("relay.urls = ['a.onion']\nmetrics.listen = '127.0.0.1:2'"), None);
    }

    #[test]
    fn packaged_configuration_limits_sent_bytes() {
        let config = config(&repository_file("scripts/deploy/relay.toml"));
        assert!(config.clients.sent_bytes_per_s.is_some_and(|rate| rate <= 10_000_000));
        let text = warning(&config, "0.0.0.0:1".parse().unwrap()).unwrap();
        assert!(text.contains("clients.events_per_s") && !text.contains("sent_bytes"), "{text}");
    }
}
