//! This relay's store as the local side of a mirror. Mirrored events obey the same rules as those of
//! clients, and reach live subscribers in the same way.

mod load;
mod submit_paced;
mod submit_through_plugin;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::Either;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use zeolite_mirror::{
    Flow, Horizon, LocalSet, LocalStore, LogBatch, Position, ReconcileError, Records, RelayAddress,
    Settings,
};
use zeolite_plugin::revision;
use zeolite_policy::Policy;
use zeolite_proto::{
    Event, EventId, Filter, Kind, Outcome, Prefix, PubKey, Reason, Seq, StorageLimit, Timestamp,
};
use zeolite_session::Publisher;
use zeolite_store::{ReadError, Store};

use self::load::MirrorRun;
use super::UploadView;
use super::core_link::{CoreLink, Leases};
use super::upload_feed::{self, LogSelection};
use crate::config::Config;
use crate::data_dir::access::{self, app_data};
use crate::data_dir::forwarding::LinkKey;
use crate::ingest::plugin::MirrorPlugin;
use crate::ingest::{BatchOutcomes, EventGate, LoadSource, Upstream, Verification};
use crate::limits::{JSON_BYTES_PER_RECORD_BYTE_MAX, PLUGIN_CHUNKS_QUEUED_MAX};
use crate::server::{AppState, Core, InheritedState};
use crate::system::clock;
use crate::system::signature::EventVerifier;
use crate::upkeep::members::await_current_members;
use crate::upkeep::retention::{ImportGuard, Journal};

/// A relay core as a mirror's local side. Downloaded events go through its ingest pipeline.
#[derive(Clone)]
pub struct MirroredStore {
    /// The current relay core, which ingests the events, and its configuration.
    link: watch::Receiver<CoreLink>,
    /// `store` and `inherited` stay the same when a reload replaces the core.
    store: Store,
    inherited: InheritedState,
    upstream: Arc<Upstream>,
    /// Skip signature verification for this upstream's events.
    is_trusted: bool,
    /// The configured people, whose protected events (NIP-70) are kept as unpublished copies.
    people: Arc<BTreeSet<PubKey>>,
    /// A relay serves whatever it stores, so it rejects unsigned events even from trusted sources.
    is_in_relay: bool,
    /// Set only for a collector inside a relay, which verifies signatures on its own threads.
    verifier: Option<Arc<EventVerifier>>,
    /// The `down_plugin` setting. The next field is its process, unless the setting is "none".
    down_plugin: Option<String>,
    plugin: Option<Arc<MirrorPlugin>>,
    /// Limits the chunks queued for a relay's `policy.plugin`, if it applies to this mirror.
    plugin_queue_permits: Option<Arc<Semaphore>>,
    /// `None` when the upstream is another cluster node.
    run: Option<Arc<MirrorRun>>,
    authenticated_kinds: Option<Arc<BTreeSet<Kind>>>,
    /// A reload that changes this restarts the mirror.
    upload_view: UploadView,
    /// Identifies the positions of a `live_only` mirror.
    link_key: Option<LinkKey>,
}

/// A batch of events that has been submitted to the ingest queue.
struct SubmittedBatch {
    /// One entry per event: its outcome if it was rejected before being queued.
    rejections: Vec<Option<Outcome>>,
    /// The pending outcomes of the queued events.
    queued_outcomes: BatchOutcomes,
    /// Set during an initial sync, whose authors count as regular users, as those of an import do.
    import: Option<ImportGuard>,
}

impl MirroredStore {
    /// The rejection for an evicted event that the eviction watermark doesn't cover.
    pub(crate) const EVICTED: Reason =
        Reason::of_limit(StorageLimit::Retention, Prefix::Blocked, "removed here for lack of room");

    pub fn new(core: &Core, mirror: &Settings) -> Self {
        let url = mirror.url.url();
        let yields = mirror.is_collector() && core.role().is_relay();
        let upstream = if yields { Upstream::collected(url) } else { Upstream::relay(url) };
        let plugin_label = mirror.down_plugin.is_none().then_some(mirror.name.as_str());
        let run = MirrorRun::new(mirror);
        let source = run.source(&mirror.url);
        if mirror.dir.is_down() && !mirror.dry_run {
            run.prepare(core.app(), &source);
        }
        let upstream = upstream
            .with_all_authors(mirror.all_authors)
            .with_plugin_label(plugin_label)
            .with_load_source(Some(source));
        let plugin = MirrorPlugin::of(mirror, Arc::clone(&core.inherited().policy_refusals));
        let is_bounded = upstream.uses_plugin() && core.role().is_relay();
        let authenticated_kinds = if core.role().is_relay() {
            access::authenticated_kinds(core.config())
        } else {
            access::standalone_authenticated_kinds(core.config(), core.store(), mirror)
        };
        let upload_view = if core.role().is_relay() {
            UploadView::in_relay(core.config(), mirror)
        } else {
            UploadView::standalone(core.config(), core.store(), mirror)
        };
        Self {
            authenticated_kinds: authenticated_kinds.map(Arc::new),
            upload_view,
            link_key: mirror.live_only.then(|| LinkKey::new(core.store(), mirror, url)),
            people: Arc::new(mirror.people.iter().copied().collect()),
            verifier: yields.then(Arc::default),
            down_plugin: mirror.down_plugin.clone(),
            plugin: plugin.map(Arc::new),
            plugin_queue_permits: is_bounded
                .then(|| Arc::new(Semaphore::new(PLUGIN_CHUNKS_QUEUED_MAX))),
            run: Some(Arc::new(run)),
            ..Self::with_upstream(core, upstream, mirror.trust)
        }
    }

    pub(crate) fn with_upstream(core: &Core, upstream: Upstream, is_trusted: bool) -> Self {
        let (_never_changed, link) = watch::channel(Leases::default().link(core));
        Self {
            link,
            store: core.store().clone(),
            inherited: core.inherited().clone(),
            upstream: Arc::new(upstream),
            is_trusted,
            people: Arc::default(),
            is_in_relay: core.role().is_relay(),
            verifier: None,
            down_plugin: None,
            plugin: None,
            plugin_queue_permits: None,
            run: None,
            authenticated_kinds: None,
            upload_view: UploadView::unrestricted(),
            link_key: None,
        }
    }

    /// Like [`Self::new`], but follows `link` to the new core after each reload.
    pub(super) fn linked(core: &Core, mirror: &Settings, link: watch::Receiver<CoreLink>) -> Self {
        Self { link, ..Self::new(core, mirror) }
    }

    /// `admitted_at` is the time at which another node admitted the events.
    pub(crate) async fn submit_at(
        &self,
        events: Vec<Event>,
        admitted_at: Option<Timestamp>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        self.submit_with(events, Verification::from_trust(self.is_trusted), admitted_at).await
    }

    async fn submit_batch(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        match &self.verifier {
            Some(verifier) => Either::Left(self.submit_collected(events, verifier).await),
            None => Either::Right(self.submit_at(events, None).await),
        }
    }

    async fn submit_with(
        &self,
        events: Vec<Event>,
        verification: Verification,
        admitted_at: Option<Timestamp>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let mut submitted = None;
        // If a reload starts while the batch waits for queue space, retry on the new core.
        while submitted.is_none()
            && let Some((config, lease)) = CoreLink::wait_until_serving(&self.link).await
        {
            let submitting =
                self.submit_to(&lease.app, &config, &events, &verification, admitted_at);
            submitted = lease.revoked.run_until_cancelled(submitting).await;
        }
        let count = events.len();
        let recent = Arc::clone(&self.inherited.recent_clients);
        let upstream = Arc::clone(&self.upstream);
        async move {
            let Some(SubmittedBatch { rejections, queued_outcomes, import }) = submitted else {
                return vec![Outcome::Failed; count];
            };
            // If the outcomes never arrive, report the queued events as failed.
            let queued_outcomes = queued_outcomes.all().await.unwrap_or_default();
            drop(import);
            let outcomes = merge_outcomes(rejections, queued_outcomes);
            recent.rejected.add_mirrored(upstream.url(), events.iter().zip(&outcomes));
            outcomes
        }
    }

    /// Follows the log from `after`, and the ephemeral events from now on.
    fn spawn_feeds<T: Send + 'static>(
        &self,
        after: Seq,
        filter: Filter,
        stored: mpsc::Sender<T>,
        ephemeral: mpsc::Sender<Vec<Event>>,
        pack: fn(Vec<Event>, Seq) -> Option<T>,
    ) {
        let InheritedState { metrics, newest, ephemeral_feed, .. } = &self.inherited;
        let link = self.link_key.as_ref().and_then(|key| key.load(&self.store, Flow::Upload));
        let skipped = link.map(|link| link.skipped).unwrap_or_default();
        let view = self.upload_view.clone();
        let selection = LogSelection { view: view.clone(), filter: filter.clone(), skipped };
        let (store, newest) = (self.store.clone(), newest.subscribe());
        let followed = upload_feed::forward_stored(store, newest, after, selection, stored, pack);
        tokio::spawn(async {
            if let Err(error) = followed.await {
                tracing::error!(%error, "cannot read new events to upload");
            }
        });
        let (feed, metrics) = (ephemeral_feed.subscribe(), Arc::clone(metrics));
        tokio::spawn(upload_feed::forward_ephemeral(feed, metrics, view, filter, ephemeral));
    }

    /// Whether this is a protected event of a configured person. The author has not published it
    /// here, so it is kept as a backup that nobody else may read. Its signature is still verified.
    fn keeps_for_author(&self, event: &Event) -> bool {
        !self.is_trusted
            && self.people.contains(&event.pubkey())
            && !event.kind().is_ephemeral()
            && event.view().is_protected()
    }

    /// Whether the store shows protected events (NIP-70) to nobody outside its community. Only a
    /// standalone mirror's store can be members-only without its configuration.
    fn keeps_protected(&self, config: &Config) -> bool {
        config.auth.members_only
            || (!self.is_in_relay && access::keeps_protected(config, &self.store))
    }

    /// Checks and queues a batch. If this is cancelled, the caller must resubmit all the events.
    async fn submit_to(
        &self,
        app: &AppState,
        config: &Config,
        events: &[Event],
        verification: &Verification,
        admitted_at: Option<Timestamp>,
    ) -> SubmittedBatch {
        if !self.upstream.is_node() && !self.upstream.admits_all_authors() {
            await_current_members(&self.store, &app.policy).await;
        }
        let mut policy = Arc::clone(&app.policy.current());
        if self.upstream.admits_all_authors() && policy.rules.authors_only {
            policy = Arc::new(policy.without_authors_only());
        }
        let gate = |publisher| EventGate::new(config, publisher).before_admitter(&policy);
        let (carrier_gate, trusted_gate) = (gate(Publisher::Carrier), gate(Publisher::Trusted));
        let keeps_protected = self.is_trusted || self.keeps_protected(config);
        let mut rejections = Vec::with_capacity(events.len());
        let mut accepted = Vec::with_capacity(events.len());
        for event in events {
            let is_unpublished = self.keeps_for_author(event);
            let gate =
                if keeps_protected || is_unpublished { &trusted_gate } else { &carrier_gate };
            let checked = if app.policy.evicted.read().contains(&event.id()) {
                Err(Outcome::Blocked(Self::EVICTED))
            } else if self.is_in_relay && !event.has_signature() {
                Err(Outcome::BAD_SIGNATURE)
            } else if self.upstream.is_node() {
                check_replicated_event(&policy, event)
            } else if fits_in_message(event, config.limits.message_bytes_max) {
                gate.check(event.view())
            } else {
                Err(Outcome::Blocked(Reason::blocked("the event is too long")))
            };
            if checked.is_ok() {
                accepted.push(if is_unpublished { event.unpublished() } else { event.clone() });
            }
            rejections.push(checked.err());
        }
        let verification =
            verification.select((0..events.len()).filter(|at| rejections[*at].is_none()));
        let import = self.prepare_load(app, events, &rejections);
        let queued_outcomes =
            app.ingest.submit_mirrored(accepted, verification, &self.upstream, admitted_at).await;
        SubmittedBatch { rejections, queued_outcomes, import }
    }

    fn run_and_source(&self) -> Option<(&MirrorRun, &LoadSource)> {
        self.run.as_deref().zip(self.upstream.load_source())
    }

    /// Returns a guard during the initial sync. `rejections` has one entry per event.
    fn prepare_load(
        &self,
        app: &AppState,
        events: &[Event],
        rejections: &[Option<Outcome>],
    ) -> Option<ImportGuard> {
        let (run, source) = self.run_and_source()?;
        let loads = run.prepare(app, source)?;
        for (event, rejection) in events.iter().zip(rejections) {
            if rejection.as_ref().and_then(Outcome::limit) == Some(StorageLimit::Retention) {
                loads.record_too_old(source, event.view());
            }
        }
        app.journal.as_ref().filter(|_| loads.is_initial_sync(source)).map(Journal::begin_import)
    }
}

impl LocalStore for MirroredStore {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        if self.plugin.is_some() || self.plugin_queue_permits().is_some() {
            Either::Left(self.submit_through_plugin(events).await)
        } else {
            Either::Right(self.submit_batch(events).await)
        }
    }

    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String> {
        let failed = |error: ReadError| error.to_string();
        let snapshot = self.store.snapshot().map_err(failed)?;
        let mut found = Vec::with_capacity(ids.len());
        let mut bytes = 0;
        for id in ids {
            let event = snapshot.verified_by_id(id).map_err(failed)?;
            let event =
                event.filter(|event| self.upload_view.contains(*event)).map(Event::from_stored);
            bytes += event.as_ref().map_or(0, Event::record_bytes);
            found.push(event);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(found)
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        self.upload_view.set(&self.store, filter)
    }

    fn follow(&self, filter: Filter, events: mpsc::Sender<Vec<Event>>) {
        let pack = |found: Vec<Event>, _| (!found.is_empty()).then_some(found);
        self.spawn_feeds(self.store.last_seq(), filter, events.clone(), events, pack);
    }

    fn follow_from(
        &self,
        after: Seq,
        filter: Filter,
        stored: mpsc::Sender<LogBatch>,
        ephemeral: mpsc::Sender<Vec<Event>>,
    ) {
        self.spawn_feeds(after, filter, stored, ephemeral, |found, seq| Some((found, seq)));
    }

    fn live_position(&self, flow: Flow) -> Option<Position> {
        Some(self.link_key.as_ref()?.load(&self.store, flow)?.position)
    }

    fn save_live_position(&self, flow: Flow, position: Position) {
        self.link_key.iter().for_each(|key| key.save(&self.store, flow, position));
    }

    fn records(&self) -> Option<Records> {
        // Cluster nodes always reconcile their full sets, so they need no saved sync state.
        if self.upstream.is_node() {
            return None;
        }
        let link = self.link.borrow();
        let mut rules = format!("{} {}", link.rules.digest, self.is_trusted);
        if self.upstream.admits_all_authors() {
            rules += " all authors";
        }
        if let Some(command) = &self.down_plugin {
            rules += &format!(" down_plugin {command}");
        }
        Some(Records::new(self.store.clone(), &rules, link.rules.evicts))
    }

    fn policy_state(&self) -> String {
        let Some(lease) = self.link.borrow().lease.clone() else { return String::new() };
        let policy = lease.app.policy.current();
        let plugin = self.down_plugin.as_deref().or(policy.rules.plugin.as_deref());
        let protected =
            if self.keeps_protected(&self.link.borrow().config) { " protected" } else { "" };
        format!("{} {:?}{protected}", policy.members_checksum(), plugin.map(revision))
    }

    fn horizon(&self) -> Option<Horizon> {
        let (_, source) = self.run_and_source()?;
        let link = self.link.borrow();
        let app = &link.lease.as_ref()?.app;
        // An initial sync sees all that doesn't fit, so that it can name a limit that would.
        let is_initial_sync = app.loads.as_ref().is_some_and(|it| it.is_initial_sync(source));
        let watermark = app.policy.current().watermark.filter(|_| !is_initial_sync);
        Some(Horizon::new(Arc::clone(&link.rules.retention), watermark))
    }

    fn is_members_only(&self) -> bool {
        access::recorded_private_kinds(&self.store).is_none()
    }

    fn is_unrestricted_backup(&self) -> bool {
        // The configuration limits the key to the private kinds, and yet the mirror is not limited.
        let is_backup = self.authenticated_kinds.is_none()
            && access::authenticated_kinds(&self.link.borrow().config).is_some();
        !self.is_in_relay && is_backup && !self.is_members_only()
    }

    fn make_members_only(&self, upstream_url: &str) {
        access::make_members_only(&self.store);
        tracing::warn!(
            "{upstream_url} did not serve some events without the key, so this store is now for \
             members only; a relay needs auth.members_only to start on it"
        );
    }

    fn private_kinds(&self) -> BTreeSet<Kind> {
        let mut kinds = app_data::kept_app_data(&self.store);
        kinds.extend(&self.store.options().private_kinds);
        kinds
    }

    fn keep_app_data_private(&self, kinds: &BTreeSet<Kind>) {
        app_data::keep_app_data_private(&self.store, kinds);
    }

    fn own_urls(&self) -> Vec<String> {
        if !self.is_in_relay {
            return Vec::new();
        }
        let config = &self.link.borrow().config;
        [config.relay.urls.clone(), config.local_urls(config.listen)].concat()
    }

    fn authenticated_kinds(&self) -> Option<BTreeSet<Kind>> {
        self.authenticated_kinds.as_deref().cloned()
    }

    fn on_caught_up(&self) {
        let lease = self.link.borrow().lease.clone();
        if let Some(((run, source), lease)) = self.run_and_source().zip(lease) {
            run.on_caught_up(&lease.app, source);
        }
    }

    fn for_upstream(&self, url: &RelayAddress, is_trusted: bool) -> Option<Self> {
        let source = self.run.as_ref().map(|run| run.source(url));
        Some(Self {
            upstream: Arc::new(self.upstream.sibling(url.url()).with_load_source(source)),
            link_key: self.link_key.as_ref().map(|key| key.with_url(&self.store, url.url())),
            is_trusted,
            ..self.clone()
        })
    }
}

/// Merges early rejections with the queued events' outcomes, in the batch's original order.
fn merge_outcomes(rejections: Vec<Option<Outcome>>, queued_outcomes: Vec<Outcome>) -> Vec<Outcome> {
    let mut queued_outcomes = queued_outcomes.into_iter();
    let outcomes =
        rejections.into_iter().map(|rejection| rejection.or_else(|| queued_outcomes.next()));
    outcomes.map(|outcome| outcome.unwrap_or(Outcome::Failed)).collect()
}

/// Collects the outcomes of a batch's chunks, padded with `Failed` to `count` events.
async fn join_chunks(parts: Vec<JoinHandle<Vec<Outcome>>>, count: usize) -> Vec<Outcome> {
    let mut outcomes = Vec::with_capacity(count);
    for part in parts {
        let Ok(answered) = part.await else { break };
        outcomes.extend(answered);
    }
    outcomes.resize(count, Outcome::Failed);
    outcomes
}

/// Checks a replicated event. Another node has already acknowledged it, so we only reject what we
/// would remove anyway: retention is checked here, and bans in the admitter.
fn check_replicated_event(policy: &Policy, event: &Event) -> Result<(), Outcome> {
    policy.judge_age(event.view(), clock::steady()).map_err(Outcome::refused)
}

/// Whether the event fits in an `EVENT` message of this size, so that `import` accepts it too.
fn fits_in_message(event: &Event, message_bytes_max: usize) -> bool {
    let json_bytes_max = message_bytes_max.saturating_sub(r#"["EVENT",]"#.len());
    if event.record_bytes() <= json_bytes_max / JSON_BYTES_PER_RECORD_BYTE_MAX {
        return true;
    }
    // Avoid `Event::json`, which caches the JSON in memory that the queue limits don't count.
    let mut json = Vec::new();
    event.view().push_json(&mut json);
    json.len() <= json_bytes_max
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn event_size_check_matches_exact_message_length() {
        let key = "ab".repeat(32);
        let repeated = |tag: Value| Value::Array(vec![tag; 1000]);
        for (content, tags) in [
            (String::new(), json!([])),
            ("\u{1}".repeat(5000), json!([])),
            ("\"\n".repeat(5000), json!([])),
            ("QUJD".repeat(5000), json!([])),
            (String::new(), repeated(json!([]))),
            (String::new(), repeated(json!(["p", key, "wss://relay.example"]))),
            (String::new(), repeated(json!(["p", key, "\u{1}".repeat(63)]))),
        ] {
            let json = Factory::unsigned(1).draft(0).content(&content).tags(tags).json();
            let event = EventParser::new().parse(&json).expect("an event");
            let bytes = format!("[\"EVENT\",{json}]").len();
            assert!(fits_in_message(&event, bytes), "{bytes}");
            assert!(!fits_in_message(&event, bytes - 1), "{bytes}");
        }
    }
}
