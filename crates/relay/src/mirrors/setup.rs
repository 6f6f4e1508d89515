//! Loads a mirror's keys and checks its plugins, so that errors occur before a reload pauses
//! clients.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::sync::watch;
use zeolite_mirror::{Connector, LoginSigner, Mirror, Progress, Settings, Target};
use zeolite_plugin::try_command;
use zeolite_proto::{Kind, PubKey};

use super::{MirrorStatus, UploadView};
use crate::config::{RawMirrorTable, Resolved};
use crate::data_dir::access;
use crate::data_dir::secret_key::SecretKey;
use crate::ingest::plugin::MirrorPlugin;

/// A `[[mirror]]` table with its files loaded, so that the mirror can be restarted infallibly.
pub(crate) struct MirrorSetup {
    pub(super) settings: Settings,
    pub(super) identity: MirrorIdentity,
    pub(super) dialer: Dialer,
}

/// The properties that must be unchanged for a mirror to keep running through a reload.
#[derive(Clone, PartialEq)]
pub(super) struct MirrorIdentity {
    table: RawMirrorTable,
    auth_pubkey: Option<PubKey>,
    /// The kinds that the mirror may download while authenticated. `None` means no restriction.
    authenticated_kinds: Option<BTreeSet<Kind>>,
    upload_view: UploadView,
}

impl MirrorSetup {
    pub(crate) fn load_all(resolved: &Resolved) -> anyhow::Result<Vec<Self>> {
        // Test each plugin command only once: it takes a second, and mirrors may share one.
        let mut tried = BTreeSet::new();
        let load = |(at, settings): (usize, &Settings)| {
            probe_plugins(settings, &mut tried).with_context(|| format!("mirror.{at}"))?;
            let dialer = Dialer::load(settings, None).with_context(|| format!("mirror.{at}"))?;
            let auth_pubkey = dialer.key.as_ref().map(|key| key.pubkey());
            let authenticated_kinds = access::authenticated_kinds(&resolved.config)
                .filter(|_| auth_pubkey.is_some() && settings.dir.is_down());
            let identity = MirrorIdentity {
                table: resolved.raw_mirror_table(at),
                auth_pubkey,
                authenticated_kinds,
                upload_view: UploadView::in_relay(&resolved.config, settings),
            };
            Ok(Self { settings: settings.clone(), identity, dialer })
        };
        resolved.config.mirror.iter().enumerate().map(load).collect()
    }
}

/// Checks that the mirror's plugins start, by running each one not yet in `tried` for a second.
pub(super) fn probe_plugins(
    settings: &Settings,
    tried: &mut BTreeSet<String>,
) -> anyhow::Result<()> {
    let up = ("up_plugin", settings.up_plugin.as_deref());
    for (key, command) in [up, ("down_plugin", MirrorPlugin::command(settings))] {
        if let Some(command) = command
            && tried.insert(command.to_owned())
        {
            try_command(command).map_err(|why| anyhow!("{key} cannot be started: {why}"))?;
        }
    }
    Ok(())
}

/// The connector for an upstream, and the key for authenticating to it.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) upstream: Connector,
    pub(super) key: Option<Arc<SecretKey>>,
}

impl Dialer {
    pub(super) fn load(settings: &Settings, ca: Option<&Path>) -> anyhow::Result<Self> {
        let key = settings.auth_key_file.as_deref().map(SecretKey::read_private).transpose()?;
        let timeout = Duration::from_secs(settings.timeout_s);
        let upstream =
            Connector::new(settings.url.clone(), ca, timeout)?.with_proxy(settings.proxy.clone());
        Ok(Self { upstream, key: key.map(Arc::new) })
    }

    pub(super) fn into_mirror<S>(
        self,
        settings: Settings,
        target: Target<S>,
    ) -> (Mirror<S>, MirrorStatus) {
        let (sender, progress) = watch::channel(Progress::default());
        let status = MirrorStatus { settings: settings.clone(), progress };
        let signer = self.key.map(signer);
        (Mirror { upstream: self.upstream, target, settings, signer, progress: sender }, status)
    }
}

fn signer(key: Arc<SecretKey>) -> LoginSigner {
    Arc::new(move |relay_url, challenge| key.sign_login(relay_url, challenge))
}
