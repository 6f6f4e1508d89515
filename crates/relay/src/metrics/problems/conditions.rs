//! Every condition that the relay can report. A test compares the table with
//! `docs/reference/problems.md`. Names are part of the released interface.

use super::Severity;

macro_rules! conditions {
    ($($(#[doc = $meaning:literal])+ $variant:ident: $severity:ident = $name:literal, $remedy:literal;)+) => {
        /// Something that affects users, or will unless the operator acts.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Condition {
            $($(#[doc = $meaning])+ $variant,)+
        }

        impl Condition {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            pub(crate) fn severity(self) -> Severity {
                match self { $(Self::$variant => Severity::$severity,)+ }
            }

            pub(crate) fn remedy(self) -> &'static str {
                match self { $(Self::$variant => $remedy,)+ }
            }

            #[cfg(test)]
            fn meaning(self) -> &'static str {
                match self { $(Self::$variant => concat!($($meaning),+),)+ }
            }
        }
    };
}

conditions! {
    /// The store has filled its disk or `store.map_bytes`, and rejects new events.
    StoreFull: Error = "store_full",
        "Free disk space, or raise `store.map_bytes` if it is set. To make space inside the store \
         instead, `delete` events, or set `store.events_bytes_max` well below the size of the stored \
         events and reload. That evicts the oldest ones; preview it with `retention --dry-run`.";
    /// Writes to the store fail, so new events are rejected.
    StoreFailing: Error = "store_failing",
        "Free up disk space, or check the disk and the kernel log. Use `check` to rule out corruption.";
    /// Corrupt records are being left out of query results.
    CorruptRecords: Error = "corrupt_records",
        "Run `check`. Then stop the relay, and `restore` a backup or run `repair --in-place`.";
    /// Eviction has shortened the history by a third within a week.
    HistoryShrinking: Warning = "history_shrinking",
        "Raise `store.events_bytes_max`, or find the source of the traffic with \
         `admin listtopclients` and `admin listtopauthors`.";
    /// More has arrived than the size limit can keep, so events were rejected in the last day.
    WriteBudgetSpent: Warning = "write_budget_spent",
        "If the traffic is welcome, raise `store.events_bytes_max` and reload. Otherwise find its \
         source with `admin listtopclients` and block it; `admin deleteeventsfrom` frees the budget.";
    /// Non-members have used over half of their quota, so some of their events are rejected.
    NonMemberQuotaFull: Warning = "non_member_quota_full",
        "Raise `policy.stranger_events_bytes_max` if your members really receive that much. After \
         a spam flood, run `admin freenonmemberquota`; preview it with `--dry-run`.";
    /// Profiles, lists and other events that the size limit never evicts are growing large.
    ExemptEventsGrow: Warning = "exempt_events_grow",
        "Add a last `[[retention]]` rule with their kinds and `age_s_max = '100y'`, so that the \
         size limit can evict them. A short age would delete active users' profiles.";
    /// The size limit is higher than the disk can hold.
    SizeLimitTooHigh: Warning = "size_limit_too_high",
        "Remove other files from the disk, enlarge it, or raise `store.map_bytes` if it is set.";
    /// The relay started with a store well over its size limit, or a mirror has brought more than fits.
    SizeLimitTooLow: Warning = "size_limit_too_low",
        "To keep these events, raise `store.events_bytes_max` and reload. Mirrors then fetch them \
         again; other evicted events need a backup or an import. If an upstream carries spam, ban \
         its authors, or narrow or remove that mirror and `delete` the spam.";
    /// The store has no size limit, and less than a tenth of its capacity is left.
    StoreNearlyFull: Warning = "store_nearly_full",
        "Free disk space, or set `store.events_bytes_max` and reload. The limit evicts old \
         events, so preview it with `retention --dry-run`.";
    /// The last run of `backup --keep` failed, was killed, or had to leave out a file.
    BackupFailed: Error = "backup_failed",
        "Fix the cause, and run the backup again. If you no longer back up to that directory, \
         delete the file that records it.";
    /// `backup --keep` has not run for 1.5 times its longest recent interval, and for at least 36 hours.
    BackupOverdue: Warning = "backup_overdue",
        "Check the timer or cron job. If you no longer back up to that directory, delete the file \
         that records it.";
    /// The disk of `backup --keep` is too small for its copies, or for the store to reach its size limit.
    BackupSpaceLow: Warning = "backup_space_low",
        "Back up to another or a larger disk, or lower `--keep` or `store.events_bytes_max`.";
    /// The search index cannot be written or is far behind, so searches miss events.
    SearchStalled: Error = "search_stalled",
        "If the index cannot be written, free disk space and check the permissions of `search/` in \
         the store's directory. It then catches up by itself.";
    /// The write policy plugin has exited or does not respond.
    PluginFailing: Error = "plugin_failing",
        "Look for the plugin's errors in the log, and fix it. The relay restarts it automatically.";
    /// The write policy plugin cannot keep up, so events wait for it.
    PluginBacklog: Error = "plugin_backlog",
        "Make the plugin faster, or find the busiest client with `admin listtopclients` and block it.";
    /// The daily quota or the per-IP connection limit is rejecting a significant share of users.
    QuotaRejectsUsers: Error = "quota_rejects_users",
        "Raise the limit that is named, `clients.stored_bytes_per_day` or `clients.connections_max`. \
         Behind a proxy, add the proxy to `clients.trusted_proxies` and make it forward client IPs.";
    /// A proxy does not forward WebSocket handshakes, so its clients cannot connect.
    ProxyDropsUpgrade: Error = "proxy_drops_upgrade",
        "Make the proxy use HTTP/1.1 (`proxy_http_version 1.1` in nginx) and forward the `Upgrade`, \
         `Connection` and `Sec-WebSocket-*` headers; see `docs/tls.md`.";
    /// Clients connect at a path that is not in `relay.urls`, and get HTTP 404.
    PathNotListed: Error = "path_not_listed",
        "If that path is this relay's, add its URL to `relay.urls`, and reload. Every path serves \
         the same events, so do not add one that users trust to be private, such as `/private` or \
         `/chat`, to a relay that others can read: it would expose their drafts and chats.";
    /// Clients cannot authenticate, usually because the URL that they use is not in `relay.urls`.
    AuthenticationFails: Error = "authentication_fails",
        "If the cause names a URL of this relay, add it to `relay.urls`, and reload. Do not add a \
         path such as `/private` to a relay that others can read. If the cause names `created_at`, \
         check this machine's clock.";
    /// Clients arrive through a proxy, and `relay.urls` is not set.
    PublicUrlMissing: Warning = "public_url_missing",
        "Set `relay.urls` to the relay's public URL, and reload.";
    /// The web of trust is empty or too large, so followed people are not members.
    WebOfTrustIncomplete: Error = "web_of_trust_incomplete",
        "Publish or mirror the contact lists of `policy.follows_of` to this relay. If the web is \
         too large, lower `policy.follow_steps`.";
    /// A proxy is untrusted or forwards no client IPs, so per-IP limits and bans cannot tell its clients apart.
    ProxyHidesClients: Warning = "proxy_hides_clients",
        "Make the proxy set `X-Forwarded-For` (or the header in `clients.address_header`), and list \
         it in `clients.trusted_proxies`.";
    /// The relay has recently rejected connections because it had too many.
    ConnectionsExhausted: Error = "connections_exhausted",
        "Raise `server.connections_max` and the open file limit, or set `clients.connections_max` \
         to cap each IP.";
    /// The relay has recently disconnected clients to stay within its memory limit.
    ClientMemoryExhausted: Error = "client_memory_exhausted",
        "Raise `server.client_memory_bytes_max`, or find the heaviest client with \
         `admin listtopclients` and block it.";
    /// The configured memory limits add up to more than the machine has.
    MemoryLimitsTooHigh: Warning = "memory_limits_too_high",
        "Lower the limits or remove them from the configuration file, and reload.";
    /// The TLS certificate has expired, so clients cannot connect.
    CertificateExpired: Error = "certificate_expired",
        "Renew the certificate. The relay picks up the new files automatically.";
    /// The TLS certificate is about to expire.
    CertificateExpiring: Warning = "certificate_expiring",
        "Check that automatic renewal works, and that it updates `tls.certificate_file`.";
    /// A mirror has been unable to reach its upstream for ten minutes, or has stopped.
    MirrorDown: Error = "mirror_down",
        "Check the upstream's URL and this machine's network, or remove the `[[mirror]]` table.";
    /// A mirror may not read the private kinds that its table asks for, or has had another failure for ten minutes.
    MirrorIncomplete: Error = "mirror_incomplete",
        "Follow the advice after the cause, and reload if you change the `[[mirror]]` table. The \
         mirror keeps retrying.";
    /// The configuration is more open than the store has been, which may be a mistake.
    AccessWidened: Warning = "access_widened",
        "Restore the restriction and reload. If the change is intended, reload once with \
         `auth.make_public = true`, and then remove that setting.";
    /// Application data is private only because the store has kept it private, and many apps cannot load it.
    AppDataPrivate: Warning = "app_data_private",
        "Set `auth.private_kinds` and reload. Leave kinds 78 and 30078 out to serve them to \
         everyone, or list them to keep them private.";
    /// `auth.private_kinds` leaves direct messages readable by everyone.
    MessagesPublic: Warning = "messages_public",
        "Add the default kinds to `auth.private_kinds` or remove the setting, and reload.";
    /// The relay has a public address and lacks per-IP rate limits.
    RateLimitsMissing: Warning = "rate_limits_missing",
        "Set the limits in the `[clients]` table, and reload.";
    /// The relay runs without a configuration file, next to a `relay.toml`.
    ConfigFileUnused: Warning = "config_file_unused",
        "Review the file's retention rules and mirrors, and restart the relay with `--config` and \
         that file. If the file belongs to another relay, move it.";
    /// A mirror restores events from a members-only relay to other relays.
    PrivateEventsUploaded: Warning = "private_events_uploaded",
        "Check that the mirror is meant to publish these events.";
    /// A mirror that uploads holds back private events, and its table does not say whether it should.
    PrivateEventsHeldBack: Warning = "private_events_held_back",
        "Set `private = true` in its table if the upstream is your own replica, or else \
         `private = false`, and reload.";
    /// This cluster node is catching up or is cut off, and `/health` answers 503.
    NodeNotReady: Error = "node_not_ready",
        "Wait for the node to catch up. If it does not, look up the cause in \
         `docs/troubleshooting.md`.";
    /// Other cluster nodes do not respond.
    NodesUnreachable: Error = "nodes_unreachable",
        "Start those nodes, repair the network, or correct the setting that the cause names. Remove \
         retired nodes from `cluster.nodes` on every node.";
    /// A NATS server is down, so the stream has fewer replicas than it should.
    NatsServerLost: Warning = "nats_server_lost",
        "Restart or replace that server before another one fails; see `docs/cluster-nats.md`.";
    /// Cluster nodes hold different events.
    NodesDiffer: Warning = "nodes_differ",
        "Give all nodes the same release and `relay.urls`. If the event that differs is forged, \
         remove it with `admin banevent`.";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_lists_every_condition() {
        let mut table =
            "| condition | severity | meaning | remedy |\n|---|---|---|---|\n".to_owned();
        for condition in Condition::ALL {
            let (name, severity) = (condition.name(), condition.severity().name());
            let (meaning, remedy) = (condition.meaning(), condition.remedy());
            table += &format!("| `{name}` | {severity} |{meaning} | {remedy} |\n");
        }
        zeolite_testkit::check_tables("docs/reference/problems.md", &[table]);
    }
}
