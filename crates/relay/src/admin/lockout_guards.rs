//! Rejects admin requests that would lock out the relay, an administrator, a proxy or a node.

use std::collections::BTreeSet;
use std::net::{IpAddr, ToSocketAddrs};

use zeolite_mirror::RelayAddress;
use zeolite_policy::Network;
use zeolite_proto::{EventId, Kind, PubKey};

use super::action::Action;
use super::announcer::{is_list_kind, is_relay_only_kind};
use super::{Admin, Caller, HttpOrigin};
use crate::config::Config;

/// The configured keys, proxies and nodes that admin requests cannot lock out.
pub(super) struct LockoutGuards {
    pub(super) admins: BTreeSet<PubKey>,
    pub(super) privileged: BTreeSet<PubKey>,
    proxies: Vec<Network>,
    node_urls: BTreeSet<String>,
}

impl LockoutGuards {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            admins: config.admin.pubkeys.clone(),
            privileged: config.auth.privileged_pubkeys.clone(),
            proxies: config.clients.trusted_proxies.clone(),
            node_urls: config.cluster.nodes.clone(),
        }
    }

    /// Fails if blocking `range` would cut off a proxy, the caller or a node. May block on DNS.
    fn check_block(&self, range: Network, caller: Caller) -> Result<(), String> {
        if let Some(proxy) = self.proxies.iter().find(|proxy| range.covers(**proxy)) {
            return Err(format!(
                "this would block the proxy {proxy} (clients.trusted_proxies), and with it all of its \
                 clients; block a client's own address, which listtopclients shows"
            ));
        }
        if let Caller::Http { origin: HttpOrigin { peer, client }, .. } = caller
            && let Some(own) = [client, peer].into_iter().find(|address| range.contains(*address))
        {
            return Err(format!(
                "this request comes from {own}, so it would block you or your proxy, and you could \
                 not take it back; if you mean that, run `zeolite-relay admin blockip` on the relay's \
                 machine, without --url"
            ));
        }
        // Ignore loopback nodes: in a single-machine test cluster, all clients share their IP.
        let is_blocked = |address: &IpAddr| !address.is_loopback() && range.contains(*address);
        match self.node_urls.iter().find(|url| resolve_host(url).iter().any(is_blocked)) {
            Some(url) => Err(format!(
                "this would cut the node {url} off from the others; block a range without its address"
            )),
            None => Ok(()),
        }
    }
}

fn resolve_host(url: &str) -> Vec<IpAddr> {
    let Ok(address) = RelayAddress::parse(url) else { return Vec::new() };
    let sockets = (address.host(), 0).to_socket_addrs().into_iter().flatten();
    sockets.map(|socket| socket.ip()).collect()
}

impl Admin {
    /// Rejects an unsafe action, with an error that explains what to do instead.
    pub(super) fn check_lockout(&self, action: Action<'_>, caller: Caller) -> Result<(), String> {
        let is_admin = |key| self.protected.admins.contains(&key);
        match action {
            Action::BanKey(key) if Some(key) == self.own_pubkey() => {
                Err("this is the relay's own key, which signs the lists of members and roles; it \
                     cannot be banned"
                    .to_owned())
            }
            Action::BanKey(key) if is_admin(key) => Err(format!(
                "{}. A ban would delete its events, and it would go on administering; remove it from \
                 admin.pubkeys and reload first",
                self.describe_admin_key(key, caller)
            )),
            Action::UnallowKey(key)
                if is_admin(key) && self.app.policy.current().rules.authors_only =>
            {
                Err(format!(
                    "{}. It would go on reading and administering; remove it from admin.pubkeys and \
                     reload first",
                    self.describe_admin_key(key, caller)
                ))
            }
            Action::BanEvent(id)
                if self.classify_own_event(&id)? == Some(RelaySignedEvent::Notice) =>
            {
                Err("the relay has signed this event, and without it clients would see outdated \
                     members or roles; change the member or the role instead"
                    .to_owned())
            }
            Action::BanAddress(address) if Some(address.get().author) == self.own_pubkey() => Err(
                "the relay signs this event, and without it clients would see outdated members \
                     or roles; change the member or the role instead"
                    .to_owned(),
            ),
            Action::Block(range) => self.protected.check_block(range, caller),
            _ => Ok(()),
        }
    }

    fn describe_admin_key(&self, admin: PubKey, caller: Caller) -> &'static str {
        if caller.key() == Some(admin) {
            "this is your own key"
        } else if self.protected.admins.len() == 1 {
            "this is the key of the only administrator"
        } else {
            "this is the key of an administrator"
        }
    }

    /// Classifies a stored NIP-43 event that the relay signed. Returns `None` for any other id.
    pub(super) fn classify_own_event(
        &self,
        id: &EventId,
    ) -> Result<Option<RelaySignedEvent>, String> {
        let Some(own) = self.own_pubkey() else { return Ok(None) };
        let snapshot = self.store.snapshot().map_err(|error| error.to_string())?;
        let stored = snapshot.by_id(id).map_err(|error| error.to_string())?;
        let kind = stored.filter(|(_, event)| event.pubkey() == own).map(|(_, event)| event.kind());
        Ok(match kind {
            Some(kind) if is_list_kind(kind) => Some(RelaySignedEvent::List),
            Some(kind) if is_relay_only_kind(kind) || kind == Kind::DELETION => {
                Some(RelaySignedEvent::Notice)
            }
            _ => None,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RelaySignedEvent {
    /// A member list or role definition, which the relay republishes if it is removed.
    List,
    /// A "member added", "member removed" or role deletion event, which is published only once.
    Notice,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_block_is_rejected_if_it_covers_caller_proxy_or_node() {
        let protected = LockoutGuards {
            admins: BTreeSet::new(),
            privileged: BTreeSet::new(),
            proxies: vec!["10.1.0.0/16".parse().unwrap()],
            node_urls: ["ws://198.51.100.5:7447", "ws://[2001:db8::5]"].map(Into::into).into(),
        };
        let origin =
            HttpOrigin { peer: "10.1.0.1".parse().unwrap(), client: "192.0.2.7".parse().unwrap() };
        let remote = Caller::Http { key: PubKey([1; 32]), origin };
        for (range, caller, refusal) in [
            ("192.0.2.0/24", remote, Some("comes from 192.0.2.7")),
            ("::ffff:192.0.2.7", remote, Some("comes from 192.0.2.7")),
            ("10.1.0.1", remote, Some("comes from 10.1.0.1")),
            ("10.0.0.0/8", Caller::ControlSocket, Some("the proxy 10.1.0.0/16")),
            ("198.51.100.0/24", Caller::ControlSocket, Some("the node ws://198.51.100.5")),
            ("2001:db8::/64", Caller::ControlSocket, Some("the node ws://[2001:db8::5]")),
            ("192.0.2.0/24", Caller::ControlSocket, None),
            ("192.0.2.8", remote, None),
            ("10.1.0.2", remote, None),
        ] {
            let checked = protected.check_block(range.parse().unwrap(), caller);
            match refusal {
                Some(words) => assert!(checked.unwrap_err().contains(words), "{range}"),
                None => assert_eq!(checked, Ok(()), "{range}"),
            }
        }
    }
}
