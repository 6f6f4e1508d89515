//! The warning about a relay that strangers can reach and use without limits.

use std::net::SocketAddr;

use crate::config::Config;

/// Names the missing limits with the values of `docs/tuning.md`. `None` if all are set, or if only
/// this machine can connect.
pub(super) fn warning(config: &Config, addr: SocketAddr) -> Option<String> {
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
    fn packaged_configuration_limits_sent_bytes() {
        let config = config(&repository_file("scripts/deploy/relay.toml"));
        assert!(config.clients.sent_bytes_per_s.is_some_and(|rate| rate <= 10_000_000));
        let text = warning(&config, "0.0.0.0:1".parse().unwrap()).unwrap();
        assert!(text.contains("clients.events_per_s") && !text.contains("sent_bytes"), "{text}");
    }
}
