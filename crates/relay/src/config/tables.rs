//! The tables of the configuration file, except those that belong to other crates.
//!
//! Environment variables, `config --example` and `docs/reference/settings.md` derive from these.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;

use hyper::header::HeaderName;
use zeolite_policy::{KindRule, Network, RetentionRule, Rules};
use zeolite_proto::limits::SEQ_MAX;
use zeolite_proto::{Kind, PubKey};
use zeolite_search::default_kinds;
use zeolite_session::{LoginTerms, SessionLimits};
use zeolite_settings::*;
use zeolite_store::Durability;

use super::value_parsers::{contact_form, log, own_url_form, web_url_form};

settings! {
/// A relay's whole configuration. Its fields are the keys and tables of `relay.toml`.
pub struct Config {
    /// IP address and port to listen on for clients.
    listen: SocketAddr = "127.0.0.1:7447",
        socket_address("\"127.0.0.1:7447\" or \"[::]:7447\"");
    /// Data directory that holds the store. Created if it does not exist.
    db: PathBuf = "./zeolite-data", path();
    /// Log level, optionally per module.
    log: String = "info", log();
    /// Write the log to this file instead of standard error. The file can be rotated at any time.
    log_file: Option<PathBuf>, optional(path());
    /// Write log lines as plain text or as JSON objects.
    log_format: LogFormat = "text", one_of(&[("text", LogFormat::Text), ("json", LogFormat::Json)]);
    tables {
        relay: RelayConfig;
        server: ServerConfig;
        tls: TlsConfig;
        store: StoreConfig;
        limits: SessionLimits;
        query: QueryConfig;
        live: LiveConfig;
        negentropy: NegentropyConfig;
        search: SearchConfig;
        clients: ClientsConfig;
        admin: AdminConfig;
        metrics: MetricsConfig;
        auth: LoginTerms;
        policy: Rules;
        invites: InvitesConfig;
        cluster: zeolite_cluster::Settings;
        upstreams: zeolite_mirror::Budget;
        // Each mirror has a unique name.
        mirror: Vec<zeolite_mirror::Settings>;
        // There is at most one rule per kind.
        kind: Vec<KindRule>;
        // The first rule that matches an event applies.
        retention: Vec<RetentionRule>;
        fee: Vec<Fee>;
    }
} }

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

settings! { pub struct RelayConfig {
    /// Display name of the relay (NIP-11).
    name: Option<String>, optional(parsed("a string"));
    /// Plain-text description of the relay (NIP-11).
    description: Option<String>, optional(parsed("a string"));
    /// How to contact the operator (NIP-11).
    contact: Option<String>, optional(contact_form());
    /// The operator's public key (NIP-11).
    pubkey: Option<PubKey>, optional(pubkey());
    /// URL of a square icon (NIP-11).
    icon: Option<String>, optional(web_url_form());
    /// URL of a wide banner image (NIP-11).
    banner: Option<String>, optional(web_url_form());
    /// URL of the terms of service (NIP-11).
    terms_of_service: Option<String>, optional(web_url_form());
    /// URL where users can pay the relay's fees (NIP-11).
    payments_url: Option<String>, optional(web_url_form());
    /// Public URLs of this relay, used to validate authentication (NIP-42) and requests to vanish
    /// (NIP-62).
    urls: Vec<String>, list(own_url_form());
    /// Show metrics, mirrors and notes in the web UI. They are always hidden if reading requires
    /// authentication.
    show_activity: bool = true, switch();
    /// Show the latest notes in the web UI. Requires relay.show_activity.
    show_notes: bool = true, switch();
} }

settings! { pub struct Fee {
    /// What the fee pays for. The relay only advertises fees (NIP-11) and does not collect them.
    purpose: FeePurpose = "admission", one_of(&[("admission", FeePurpose::Admission),
        ("subscription", FeePurpose::Subscription), ("publication", FeePurpose::Publication)]);
    /// Price, in the given unit.
    amount: u64, positive().required();
    /// Currency unit of the price.
    unit: String = "msats", parsed("a string");
    /// Length of the subscription period, in seconds.
    period_s: Option<u64>, optional(age());
    /// Event kinds that a publication fee applies to. If empty, it applies to all kinds.
    kinds: BTreeSet<Kind>, list(kind());
} }

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FeePurpose {
    Admission,
    Subscription,
    Publication,
}

impl Fee {
    pub(super) fn check(&self) -> Result<(), String> {
        if self.period_s.is_some() != (self.purpose == FeePurpose::Subscription) {
            return Err("period_s and purpose = \"subscription\" must be used together".to_owned());
        }
        if !self.kinds.is_empty() && self.purpose != FeePurpose::Publication {
            return Err("kinds needs purpose = \"publication\"".to_owned());
        }
        Ok(())
    }
}

settings! { pub struct ServerConfig {
    /// Maximum number of open connections. The last slots are reserved for IP addresses that have few
    /// connections.
    connections_max: usize = 16_384, integer(1, 1_000_000);
    /// Timeout for a new connection to complete its HTTP request, in seconds.
    handshake_s_max: u64 = 10, seconds(1, 600);
    /// Ping a client after this many idle seconds. A client that stays silent for four times as long
    /// is disconnected.
    ping_s: u16 = 25, seconds(5, 3600);
    /// Compress events for clients that support WebSocket compression (permessage-deflate).
    compression: bool = true, switch();
    /// Memory limit for all clients combined. When it is exceeded, the clients using the most memory
    /// are disconnected.
    client_memory_bytes_max: usize = "1 GiB", size("1 MiB", "1 TiB");
    /// Number of threads that handle client connections.
    worker_threads: Option<usize> = "auto", or("auto", integer(1, 1024));
    /// Capacity of the write queue, in events. Publishers have to wait while it is full.
    ingest_events_max: usize = 8192, integer(1, 1_000_000);
    /// The code that verifies events' signatures: our own, which is faster, or the k256 library.
    signature_verifier: SignatureVerifier = "builtin", one_of(&[
        ("builtin", SignatureVerifier::Builtin), ("k256", SignatureVerifier::K256)]);
} }

/// The values of `server.signature_verifier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SignatureVerifier {
    /// The `bip340-batch` crate.
    Builtin,
    /// The `k256` crate, one signature at a time.
    K256,
}

settings! { pub struct TlsConfig {
    /// TLS certificate chain (PEM), reloaded whenever it changes. If set, `listen` accepts only TLS
    /// connections.
    certificate_file: Option<PathBuf>, optional(path());
    /// Private key for the certificate (PEM).
    key_file: Option<PathBuf>, optional(path());
} }

impl TlsConfig {
    pub(crate) fn scheme(&self) -> &'static str {
        if self.key_file.is_some() { "wss" } else { "ws" }
    }
}

settings! { pub struct StoreConfig {
    /// When to fsync. A power failure loses nothing with "durable", may lose the last commit with
    /// "relaxed", and may corrupt the store with "fast".
    durability: Durability = "durable", one_of(&[("durable", Durability::Durable),
        ("relaxed", Durability::Relaxed), ("fast", Durability::Fast)]);
    /// Maximum size of the store's file. Only the part in use takes up disk space.
    map_bytes: usize = "1 TiB", size("1 MiB", "64 TiB");
    /// Number of events whose index entries are buffered in memory (the memtable) before they are
    /// written in bulk.
    head_events_max: usize = 1 << 18, integer(1, 100_000_000);
    /// Memory limit for buffered index entries (the memtable).
    head_bytes_max: usize = "128 MiB", size("1 MiB", "1 TiB");
    /// Size limit for stored events, not counting events that are always kept. When it is exceeded,
    /// the relay evicts non-members' events first, and then the oldest events. Floods are rejected.
    /// Non-members' events go first only while they take up more than a tenth of the limit.
    events_bytes_max: Option<usize> = "any", or("any", size("1 MiB", "64 TiB"));
    /// Keep replaced and deleted events in an archive, which `export --archived` reads. The store
    /// remembers this until you set it to false.
    archive: bool = false, switch();
    /// How long to keep archived events, in seconds since their created_at.
    archive_age_s_max: Option<u64> = "any", or("any", age());
    /// Interval between retention passes, in seconds.
    retention_s: u64 = 60, seconds(1, 86_400);
    fields {
        /// Whether `archive` overrides what the store remembers. Otherwise, false changes nothing.
        is_archive_set: bool = false;
    }
} }

settings! { pub struct QueryConfig {
    /// Maximum number of stored events returned for a filter that has no limit, unless it asks for
    /// events by id or event address.
    default_limit: Option<u64> = 500, or("unlimited", positive());
    /// Highest limit that a filter can ask for. Higher limits are capped at this value.
    max_limit: Option<u64> = 5_000, or("unlimited", positive());
    /// Indicate in EOSE that the result is complete (NIP-67). Some clients cannot parse this hint.
    eose_hint: bool = false, switch();
    /// Number of threads that run queries against the store.
    worker_threads: Option<usize> = "auto", or("auto", integer(1, 1024));
} }

settings! { pub struct LiveConfig {
    /// Size of each client's send buffer. While it is full, delivery to that client is delayed.
    outbox_bytes_max: usize = "1 MiB", size("1 KiB", "1 GiB");
    /// Close a subscription that falls more than this many events behind.
    lag_events_max: u64 = 10_000_000, integer(1, SEQ_MAX);
    /// Close a lagging subscription after this many seconds without progress.
    lag_s_max: u64 = 300, seconds(1, 86_400);
    /// Longest time to delay a broadcast so that a backlog of events can share socket writes, in
    /// milliseconds. 0 disables this batching.
    coalesce_ms_max: u64 = 40, milliseconds(0, 1_000);
    /// Keep ephemeral events in memory for this many seconds, for clients that subscribe late. 0
    /// disables this.
    ephemeral_keep_s: u64 = 0, seconds(0, 86_400);
    /// Memory limit for kept ephemeral events. When it is exceeded, the oldest are dropped.
    ephemeral_bytes_max: usize = "32 MiB", size("1 KiB", "1 TiB");
} }

// A 500,000-byte response is a 1 MB message in hex, which fits clients' usual 1 MiB limit and our
// send buffer. A set of 1M items takes 41 MB, which fits one connection's share of the memory.
settings! { pub struct NegentropyConfig {
    /// Let clients sync with negentropy set reconciliation (NIP-77).
    enabled: bool = true, switch();
    /// Maximum number of open sync sessions per connection.
    sessions_max: usize = 200, integer(1, 1_000);
    /// Maximum number of events that a sync filter may match. Does not apply to syncing a time range
    /// or the whole store.
    items_max: usize = 1_000_000, integer(1, 100_000_000);
    /// Maximum size of a NIP-77 response, before hex encoding doubles it.
    frame_bytes_max: usize = 500_000, size("4 KiB", "32 MiB");
    /// Memory limit for the event sets built for sync filters. A single connection can use a quarter
    /// of it.
    memory_bytes_max: usize = "256 MiB", size("1 KiB", "1 TiB");
    /// Close a sync session after this many seconds without a message.
    idle_s_max: u64 = 120, seconds(1, 86_400);
} }

settings! { pub struct SearchConfig {
    /// Enable full-text search (NIP-50). The index is kept in `search` in the data directory.
    enabled: bool = cfg!(feature = "search"), switch();
    /// Event kinds to index; private kinds are never searched. "public" means every kind that may
    /// contain public text. Changing this rebuilds the index.
    kinds: BTreeSet<Kind> = "public", searched_kinds_form();
    /// Time budget for one search, in milliseconds of work. When it runs out, the results found so
    /// far are returned.
    time_ms_max: u64 = 200, milliseconds(10, 600_000);
} }

settings! { pub struct ClientsConfig {
    /// Maximum number of open connections per IP address (per /64 for IPv6).
    connections_max: Option<usize> = "any", or("any", integer(1, 1_000_000));
    /// Rate limit on events per second, per IP address. Excess events are rejected.
    events_per_s: Option<u64> = "any", bound();
    /// Burst size for clients.events_per_s.
    events_burst: u64 = 1_000, positive();
    /// Rate limit on query cost per second, per IP address. Excess queries are rejected.
    queries_per_s: Option<u64> = "any", bound();
    /// Burst size for clients.queries_per_s.
    // A request that costs more than the burst never runs. A COUNT of 200 broad filters costs
    // 4,000.
    queries_burst: u64 = 5_000, positive();
    /// Rate limit on bytes received per second, per IP address. Excess traffic is delayed.
    bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Burst size for clients.bytes_per_s.
    bytes_burst: u64 = 16 << 20, traffic();
    /// Rate limit on bytes sent per second, per IP address. Excess traffic is delayed.
    sent_bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Burst size for clients.sent_bytes_per_s.
    sent_bytes_burst: u64 = 4 << 20, traffic();
    /// Daily storage quota per IP address. On a public relay, "auto" means five days of its usual
    /// traffic, but between 1 and 8 % of store.events_bytes_max.
    stored_bytes_per_day: Option<Option<usize>> = "auto",
        or("auto", or("any", size("1 KiB", "64 TiB")));
    /// Rate limit on events per second, per connection. The events also count towards the per-IP
    /// limit.
    connection_events_per_s: Option<u64> = "any", bound();
    /// Burst size for clients.connection_events_per_s.
    connection_events_burst: u64 = 1_000, positive();
    /// Rate limit on query cost per second, per connection.
    connection_queries_per_s: Option<u64> = "any", bound();
    /// Burst size for clients.connection_queries_per_s.
    connection_queries_burst: u64 = 5_000, positive();
    /// Rate limit on bytes received per second, per connection.
    connection_bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Burst size for clients.connection_bytes_per_s.
    connection_bytes_burst: u64 = 16 << 20, traffic();
    /// IP addresses, such as your own machines, that are exempt from all rate limits and the other
    /// limits in this table.
    exempt: Vec<Network>, list(network_form());
    /// Reverse proxies that are trusted to report the client IP in clients.address_header.
    trusted_proxies: Vec<Network>, list(network_form());
    /// HTTP header in which trusted proxies report the client IP.
    address_header: HeaderName = "x-forwarded-for", parsed("the name of an HTTP header");
    /// Log every event accepted from a client, with the client's IP address and user agent.
    log_events: bool = false, switch();
    /// Slow query log: log requests that take at least this many milliseconds of work, with their
    /// filters, client IP and user agent.
    log_slow_ms: Option<u64> = "off", or("off", milliseconds(0, 600_000));
} }

impl ClientsConfig {
    pub(crate) fn exempts(&self, address: IpAddr) -> bool {
        self.exempt.iter().any(|network| network.contains(address))
    }
}

settings! { pub struct AdminConfig {
    /// Public keys that may use the management API over HTTP (NIP-86). If empty, the API is disabled.
    pubkeys: BTreeSet<PubKey>, list(pubkey());
} }

settings! { pub struct InvitesConfig {
    /// Let people join with an invite code (NIP-43). Requires policy.authors_only.
    enabled: bool = false, switch();
    /// Let every member create invitations. Administrators always can.
    by_members: bool = false, switch();
    /// Additional public keys that may create invitations.
    inviters: BTreeSet<PubKey>, list(pubkey());
    /// Lifetime of an invite code, in seconds. An administrator can choose a different lifetime when
    /// creating one.
    age_s_max: Option<u64> = "7d", or("any", age());
    /// Maximum number of invalid codes that one IP address may try per minute.
    wrong_codes_per_min: u64 = 10, integer(1, 1_000_000);
} }

settings! { pub struct MetricsConfig {
    /// Serve /metrics and /health on this IP address and port. By default a relay on port 7447 uses
    /// 127.0.0.1:7448, and any other relay a free loopback port.
    listen: Option<SocketAddr>, optional(socket_address("\"127.0.0.1:7448\""));
} }

fn network_form() -> Form<Network> {
    from_reader("an IP address or a range, \"10.0.0.0/8\"", Network::read)
}

fn searched_kinds_form() -> Form<BTreeSet<Kind>> {
    static PUBLIC: LazyLock<BTreeSet<Kind>> =
        LazyLock::new(|| default_kinds().into_iter().map(Kind).collect());
    let list: Form<BTreeSet<Kind>> = list(kind());
    let accepts = format!("{}, or \"public\"", list.accepts);
    let read = Box::new(move |value: &_| match text(value).as_deref() {
        Some(word) if word.eq_ignore_ascii_case("public") => Ok(PUBLIC.clone()),
        _ => (list.read)(value),
    });
    Form { accepts, is_required: false, read }
}
