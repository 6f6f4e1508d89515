//! The relay's HTTP server: WebSocket upgrades, the web UI and the monitoring routes.
//!
//! ```text
//! listener --> accept --> (tls) --> routes --+--> upgrade --> client
//!                |                           +--> nip11, page, monitor
//!                +--> overflow, if full      +--> admin, cluster
//! ```
//!
//! This file holds the state that all routes share.

pub(crate) mod accept;
mod handshake;
pub(crate) mod metrics_port;
mod missing_limits;
mod monitor;
mod nip11;
mod overflow;
mod page;
mod paths;
mod proxies;
mod response;
mod routes;
mod send_queue;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod upgrade;

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use zeolite_policy::Moderation;
use zeolite_proto::normalise_relay_url;
use zeolite_session::{LoginTerms, MemberCheck};

pub use self::monitor::Monitor;
use self::overflow::Overflow;
use self::paths::RelayPaths;
use self::response::{HttpResponse, content, empty, text, with_connection_close, with_cors};
use crate::admin::{Admin, Announcer, Enforcer};
use crate::cluster::Node;
use crate::config::{Config, RelayConfig};
use crate::conn::auth::AuthService;
use crate::mirrors::MirrorStatus;
use crate::server::Core;

/// The addresses that a relay is listening on.
#[derive(Clone, Copy)]
pub(crate) struct ListenAddrs {
    pub(crate) clients: SocketAddr,
    pub(crate) metrics: Option<SocketAddr>,
}

pub(crate) struct HttpState {
    config: Config,
    pub(crate) addrs: ListenAddrs,
    pub(crate) monitor: Monitor,
    mirrors: Vec<MirrorStatus>,
    pub(crate) admin: Arc<Admin>,
    auth: Arc<AuthService>,
    paths: RelayPaths,
    overflow: Overflow,
    event_count: page::EventCountCache,
    check_state: Mutex<status::checks::CheckState>,
}

/// Decides who may read a members-only relay. Administrators may, as they could add themselves.
fn member_check(config: &Config, core: &Core) -> MemberCheck {
    let admins = config.admin.pubkeys.clone();
    let policy = Arc::clone(&core.app().policy);
    MemberCheck::new(move |key| admins.contains(key) || policy.current().is_member(key))
}

impl HttpState {
    pub(crate) fn new(
        config: Config,
        addrs: ListenAddrs,
        core: &Core,
        mirrors: Vec<MirrorStatus>,
        enforcer: Enforcer,
        announcer: Arc<Announcer>,
        node: Option<Arc<Node>>,
    ) -> Self {
        missing_limits::report(&core.app().metrics.problems, &config, addrs.clients);
        warn_of_overridden_info(&config.relay, &core.app().policy.current().moderation);
        let own_urls = own_urls(&config, addrs.clients);
        let admin = Arc::new(Admin::new(
            &config,
            own_urls.clone(),
            core,
            mirrors.clone(),
            enforcer,
            announcer,
            node.clone(),
        ));
        let login = node.as_ref().map(|node| (node.pubkey, node.url.clone()));
        let members = Some(member_check(&config, core));
        let terms = LoginTerms {
            own_urls,
            node: login,
            members,
            has_invitations: config.invites.enabled,
            ..config.auth.clone()
        };
        Self {
            monitor: Monitor::of_relay(core, node, Arc::clone(&admin)),
            mirrors,
            admin,
            auth: AuthService::new(terms, config.private_kinds()),
            paths: RelayPaths::new(&config.relay.urls),
            overflow: Overflow::new(Arc::clone(&core.app().metrics)),
            event_count: page::EventCountCache::default(),
            check_state: Mutex::default(),
            config,
            addrs,
        }
    }

    /// Returns the `[relay]` settings with any NIP-86 overrides of name, description and icon.
    fn relay_info(&self, moderation: &Moderation) -> RelayConfig {
        let mut info = self.config.relay.clone();
        for (text, change) in [
            (&mut info.name, moderation.relay_name.as_deref()),
            (&mut info.description, moderation.relay_description.as_deref()),
            (&mut info.icon, moderation.safe_relay_icon()),
        ] {
            if let Some(change) = change.filter(|change| !change.is_empty()) {
                *text = Some(change.to_owned());
            }
        }
        info
    }
}

/// Warns about `[relay]` settings that a NIP-86 override would otherwise silently mask.
fn warn_of_overridden_info(info: &RelayConfig, moderation: &Moderation) {
    for (name, text, change) in [
        ("name", &info.name, &moderation.relay_name),
        ("description", &info.description, &moderation.relay_description),
        ("icon", &info.icon, &moderation.relay_icon),
    ] {
        if text.is_some() && text != change && change.as_ref().is_some_and(|it| !it.is_empty()) {
            tracing::warn!(
                "relay.{name} has no effect, because an administrator has overridden it; to use the \
                 setting, run `zeolite-relay admin changerelay{name} ''`"
            );
        }
    }
}

/// The URLs accepted in NIP-42 and NIP-98 auth events: `relay.urls`, or if that is empty, the
/// listen address and its localhost aliases.
fn own_urls(config: &Config, addr: SocketAddr) -> Vec<String> {
    let urls = config.relay.urls.iter().filter_map(|url| normalise_relay_url(url));
    let urls: Vec<_> = urls.collect();
    if urls.is_empty() { config.local_urls(addr) } else { urls }
}
