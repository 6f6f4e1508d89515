//! Publishes the members, the roles and a profile as events that the relay signs itself (NIP-43).
//!
//! ```text
//! policy (desired state) -+
//!                         +--> diff --> sign --> ingest queue, bypassing the rules
//! store (published) ------+
//! ```
//!
//! This is a reconciliation loop, so it recovers from crashes and any node can take over. In a
//! cluster one node runs it, and its events replicate normally. Joins never wait for it.

mod member_lists;
mod member_notices;
mod profile;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use zeolite_policy::Policy;
use zeolite_proto::{EventId, EventParser, Kind, Outcome, PubKey, Timestamp};

use self::member_lists::{MemberListBuilder, StoredLists};
use self::member_notices::Notices;
use self::profile::RelayProfile;
use crate::cluster::Node;
use crate::config::Config;
use crate::data_dir::relay_key::RelayKey;
use crate::data_dir::secret_key::SecretKey;
use crate::ingest::{Upstream, Verification};
use crate::limits::{ANNOUNCE_COOLDOWN_FACTOR, ANNOUNCE_COOLDOWN_MAX, ANNOUNCE_PERIOD};
use crate::server::{AppState, Core};
use crate::system::clock;

/// Whether this kind is only meaningful when the relay signs it. Some clients don't check the
/// author, and simply use the newest event.
pub(crate) fn is_relay_only_kind(kind: Kind) -> bool {
    is_list_kind(kind) || member_notices::KINDS.contains(&kind)
}

/// Whether this is a member list or role kind, which the relay republishes if it is removed.
pub(super) fn is_list_kind(kind: Kind) -> bool {
    member_lists::KINDS.contains(&kind)
}

/// An event that is still to be signed.
struct Draft {
    kind: Kind,
    tags: Value,
    content: String,
    at: Timestamp,
}

pub(crate) struct Announcer {
    pub(crate) key: Arc<RelayKey>,
    app: Arc<AppState>,
    node: Option<Arc<Node>>,
    rules: MemberListBuilder,
    profile: Option<RelayProfile>,
    sender: Arc<Upstream>,
    /// Locked before reading the policy, so that newer state is always published last.
    publish_lock: Mutex<()>,
    runtime: Handle,
    stopping: CancellationToken,
}

/// State carried between passes, so that a pass only rechecks what has changed.
struct PassState {
    author: PubKey,
    policy: Arc<Policy>,
    list_ids: Vec<EventId>,
    are_lists_stale: bool,
    /// The member list is at its size limit, so new invited members don't change it.
    is_list_full: bool,
    lists_signed_at: Option<Instant>,
    notices: Option<Notices>,
}

struct PublishResult {
    is_list_full: bool,
    has_signed: bool,
}

impl Announcer {
    pub(crate) fn start(
        config: &Config,
        core: &Core,
        key: Arc<RelayKey>,
        node: Option<Arc<Node>>,
    ) -> Arc<Self> {
        let announcer = Arc::new(Self {
            key,
            app: Arc::clone(core.app()),
            node,
            rules: MemberListBuilder::new(config),
            profile: RelayProfile::new(config),
            sender: Arc::new(Upstream::import()),
            publish_lock: Mutex::new(()),
            runtime: core.runtime().handle().clone(),
            stopping: core.stopping().clone(),
        });
        core.spawn(Arc::clone(&announcer).run(core.serving.clone()));
        announcer
    }

    async fn run(self: Arc<Self>, serving: CancellationToken) {
        serving.cancelled().await;
        let mut state = None;
        let mut last_error = None;
        loop {
            let mut delay = ANNOUNCE_PERIOD;
            let changed = self.app.policy.invitations().take_changed();
            let earlier = state.take();
            if self.should_publish() {
                let start = Instant::now();
                let this = Arc::clone(&self);
                let Ok(passed) = spawn_blocking(move || this.reconcile(earlier, changed)).await
                else {
                    return;
                };
                delay = (start.elapsed() * ANNOUNCE_COOLDOWN_FACTOR)
                    .clamp(delay, ANNOUNCE_COOLDOWN_MAX);
                let error = passed.as_ref().err().map(|error| format!("{error:#}"));
                if let Some(why) = &error {
                    delay = ANNOUNCE_COOLDOWN_MAX;
                    if error != last_error && !self.stopping.is_cancelled() {
                        tracing::error!("cannot publish the member and role lists: {why}");
                    }
                }
                last_error = error;
                state = passed.ok();
            }
            sleep(delay).await;
        }
    }

    fn should_publish(&self) -> bool {
        let has_roles = !self.app.policy.current().moderation.roles().by_id().is_empty();
        (has_roles || self.key.get().is_some())
            && self.node.as_ref().is_none_or(|node| node.is_elected_signer())
    }

    /// Publishes whatever is outdated. `changed` holds keys that joined or left since the last
    /// pass.
    fn reconcile(
        &self,
        earlier: Option<PassState>,
        changed: HashSet<PubKey>,
    ) -> anyhow::Result<PassState> {
        let key = self.key.get_or_create()?;
        let author = key.pubkey();
        let policy = Arc::clone(&self.app.policy.current());
        let earlier = earlier.filter(|earlier| earlier.author == author);
        let is_policy_new = earlier.as_ref().is_none_or(|earlier| {
            !Arc::ptr_eq(&earlier.policy.moderation, &policy.moderation)
                || !Arc::ptr_eq(&earlier.policy.follows, &policy.follows)
        });
        let mut state = earlier.unwrap_or_else(|| PassState {
            author,
            policy: Arc::clone(&policy),
            list_ids: Vec::new(),
            are_lists_stale: true,
            is_list_full: false,
            lists_signed_at: None,
            notices: None,
        });
        state.policy = Arc::clone(&policy);

        // Do this before updating the member list: the old list shows who was already announced.
        if self.rules.lists_all_members && state.notices.is_none() {
            let mut notices = Notices::load(&self.app.store, author)?;
            if policy.watermark.is_some() {
                let listed = StoredLists::read(&self.app.store, author)?;
                notices.presume_added(listed.members().filter(|key| policy.is_member(key)));
            }
            state.notices = Some(notices);
        }

        let list_ids = StoredLists::ids(&self.app.store, author)?;
        let affects_list = |key: &PubKey| !state.is_list_full || !policy.is_member(key);
        let has_changes = is_policy_new || changed.iter().any(affects_list);
        state.are_lists_stale |= has_changes || list_ids != state.list_ids;
        state.list_ids = list_ids;
        // Publish at most once a second, or each version's `created_at` would drift into the
        // future.
        let has_cooled_down = |at: Instant| at.elapsed() >= Duration::from_secs(1);
        if state.are_lists_stale && state.lists_signed_at.is_none_or(has_cooled_down) {
            let PublishResult { is_list_full, has_signed } = self.publish_lists_with(&key)?;
            state.is_list_full = is_list_full;
            state.are_lists_stale = false;
            state.lists_signed_at = has_signed.then(Instant::now);
        }

        if let Some(notices) = &mut state.notices {
            notices.read_new(&self.app.store)?;
            notices.queue_keys(changed);
            if is_policy_new {
                notices.queue_outdated(&policy);
            }
            self.submit(&key, notices.draft_pending(&policy, clock::now()))?;
        }
        if let Some(profile) = &self.profile {
            let due = profile.draft_updates(&self.app.store, author, &policy, clock::now())?;
            self.submit(&key, Vec::from_iter(due)).context("the relay's profile")?;
        }
        Ok(state)
    }

    /// Publishes the roles and member list if the stored ones are outdated. Blocks until committed.
    pub(super) fn publish_lists(&self) -> anyhow::Result<()> {
        // An unhealthy node may not have the cluster's relay key yet. A later pass will publish.
        if self.node.as_ref().is_some_and(|node| node.health_error().is_some()) {
            return Ok(());
        }
        self.publish_lists_with(&*self.key.get_or_create()?).map(drop)
    }

    fn publish_lists_with(&self, key: &SecretKey) -> anyhow::Result<PublishResult> {
        let _guard = self.publish_lock.lock();
        let policy = Arc::clone(&self.app.policy.current());
        let has_left =
            |key: &PubKey| self.app.policy.invitations().lock().ledger.has_record_of(key);
        let members = self.rules.member_list(&policy, has_left);
        let is_list_full = members.is_full;
        let stored = StoredLists::read(&self.app.store, key.pubkey())?;
        let drafts = stored.draft_updates(policy.moderation.roles(), members, clock::now());
        let has_signed = !drafts.is_empty();
        self.submit(key, drafts)?;
        Ok(PublishResult { is_list_full, has_signed })
    }

    fn submit(&self, key: &SecretKey, drafts: Vec<Draft>) -> anyhow::Result<()> {
        if drafts.is_empty() {
            return Ok(());
        }
        let mut parser = EventParser::new();
        let mut events = Vec::with_capacity(drafts.len());
        for Draft { kind, tags, content, at } in drafts {
            let (_, event) = key.sign_with_content(kind, &tags, &content, at);
            events.push(parser.parse(&event.to_string())?);
        }
        let stored = async {
            let ingest = &self.app.ingest;
            ingest
                .submit_mirrored(events, Verification::Trusted, &self.sender, None)
                .await
                .all()
                .await
        };
        let outcomes = self.runtime.block_on(self.stopping.run_until_cancelled(stored));
        for outcome in outcomes.flatten().context("the relay is stopping")? {
            // Another node may have published first. The next pass checks its version.
            let lost_race =
                self.node.is_some() && matches!(outcome, Outcome::Superseded | Outcome::Deleted);
            if !lost_race && let Err(reason) = outcome.to_ok() {
                bail!("the store rejected the event: {reason}");
            }
        }
        Ok(())
    }
}
