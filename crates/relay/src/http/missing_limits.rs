//! Warns if a public relay has no rate limits.

use std::net::SocketAddr;

use zeolite_mirror::RelayAddress;

use crate::config::Config;
use crate::metrics::problems::{Condition, Problems};

pub(super) fn report(problems: &Problems, config: &Config, addr: SocketAddr) {
    let urls = &config.relay.urls;
    // All Tor and I2P clients share one IP address, so don't recommend per-IP limits for them.
    let is_only_anonymous = !urls.is_empty() && urls.iter().all(|url| is_tor_or_i2p(url));
    let limits = missing_limits(config, addr).filter(|_| !is_only_anonymous);
    problems.set(Condition::RateLimitsMissing, limits);
}

fn is_tor_or_i2p(url: &str) -> bool {
    RelayAddress::parse(url).is_ok_and(|address| address.is_anonymous())
}

/// Lists the unset rate limits, with the values that `docs/tuning.md` recommends. Returns `None` if
/// all are set, or if the relay only listens on loopback.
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
        "the relay has a public address and lacks limits, so one client can overload it; set {}",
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

    fn warnings(config: &Config, addr: SocketAddr) -> Vec<String> {
        let problems = Problems::default();
        report(&problems, config, addr);
        problems.warnings()
    }

    fn repository_file(path: &str) -> String {
        std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
    }

    fn config(toml: &str) -> Config {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, toml).unwrap();
        load(Some(file.path()), &[], &[]).unwrap().config
    }

    #[test]
    fn missing_limits_warning_is_skipped_on_loopback() {
        for (addr, is_public) in [
            ("0.0.0.0:1", true),
            ("[::]:1", true),
            ("192.0.2.1:1", true),
            ("127.0.0.1:1", false),
            ("[::1]:1", false),
        ] {
            assert_eq!(!warnings(&Config::default(), addr.parse().unwrap()).is_empty(), is_public);
        }
    }

    #[test]
    fn onion_only_relay_is_not_advised_to_set_per_ip_limits() {
        let warning_of = |toml: &str| warnings(&config(toml), "0.0.0.0:1".parse().unwrap());
        assert_eq!(warning_of("relay.urls = ['a.example', 'a.onion']").len(), 1);
        assert!(warning_of("relay.urls = ['a.onion']").is_empty());
    }

    #[test]
    fn packaged_configuration_limits_sent_bytes() {
        let config = config(&repository_file("scripts/deploy/relay.toml"));
        assert!(config.clients.sent_bytes_per_s.is_some_and(|rate| rate <= 10_000_000));
        let text = warnings(&config, "0.0.0.0:1".parse().unwrap()).concat();
        assert!(text.contains("clients.events_per_s") && !text.contains("sent_bytes"), "{text}");
    }
}
