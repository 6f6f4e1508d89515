//! The tables of the configuration file, except those that belong to other crates.
//!
//! The variables, `config --example` and the list in `docs/reference/settings.md` come from them as well.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use hyper::header::HeaderName;
use zeolite_policy::{KindRule, Network, RetentionRule, Rules};
use zeolite_proto::limits::SEQ_MAX;
use zeolite_proto::{Kind, PubKey};
use zeolite_search::default_kinds;
use zeolite_session::{LoginTerms, SessionLimits};
use zeolite_settings::*;
use zeolite_store::Durability;

use super::forms::{contact, log, own_url, web_url};

settings! { pub struct Config {
    /// Where clients connect.
    listen: SocketAddr = "127.0.0.1:7447",
        socket_address("\"127.0.0.1:7447\" or \"[::]:7447\"");
    /// The store's directory; made when it is missing.
    db: PathBuf = "./zeolite-data", path();
    /// Which log lines are written.
    log: String = "info", log();
    /// A file that takes the log instead of standard error; it can be rotated at any time.
    log_file: Option<PathBuf>, optional(path());
    /// Whether a log line is text or a JSON object.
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
        // Their names differ.
        mirror: Vec<zeolite_mirror::Settings>;
        // Their kinds differ.
        kind: Vec<KindRule>;
        // The first that matches an event decides.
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
    /// The relay's name for users (NIP-11).
    name: Option<String>, optional(parsed("a text"));
    /// What the relay is for, in plain text (NIP-11).
    description: Option<String>, optional(parsed("a text"));
    /// How to reach the operator (NIP-11).
    contact: Option<String>, optional(contact());
    /// The operator's public key (NIP-11).
    pubkey: Option<PubKey>, optional(pubkey());
    /// A square picture (NIP-11).
    icon: Option<String>, optional(web_url());
    /// A wide picture (NIP-11).
    banner: Option<String>, optional(web_url());
    /// A page with the terms of service (NIP-11).
    terms_of_service: Option<String>, optional(web_url());
    /// A page on which users pay the fees (NIP-11).
    payments_url: Option<String>, optional(web_url());
    /// URLs of this relay, for logins (NIP-42) and requests to vanish (NIP-62).
    urls: Vec<String>, list(own_url());
    /// Whether the page shows metrics, mirrors and notes; never if reading needs a login.
    show_activity: bool = true, switch();
    /// Whether the page shows the newest notes; never without relay.show_activity.
    show_notes: bool = true, switch();
} }

settings! { pub struct Fee {
    /// What is paid for. The relay only announces fees (NIP-11); it collects none.
    purpose: FeePurpose = "admission", one_of(&[("admission", FeePurpose::Admission),
        ("subscription", FeePurpose::Subscription), ("publication", FeePurpose::Publication)]);
    /// The price.
    amount: u64, positive().required();
    /// The unit of the price.
    unit: String = "msats", parsed("a text");
    /// Seconds that a subscription lasts.
    period_s: Option<u64>, optional(age());
    /// Kinds whose publication has this price; empty: all.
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
            return Err("period_s and purpose = \"subscription\" need each other".to_owned());
        }
        if !self.kinds.is_empty() && self.purpose != FeePurpose::Publication {
            return Err("kinds needs purpose = \"publication\"".to_owned());
        }
        Ok(())
    }
}

settings! { pub struct ServerConfig {
    /// Open sockets; further ones are refused. The last are kept for addresses that hold few.
    connections_max: usize = 16_384, integer(1, 1_000_000);
    /// Seconds in which a new socket must finish its HTTP request.
    handshake_s_max: u64 = 10, seconds(1, 600);
    /// Seconds without traffic after which a client is pinged; silent for 4 times that: closed.
    ping_s: u16 = 25, seconds(5, 3600);
    /// Whether events are compressed for clients that offer it (permessage-deflate).
    compression: bool = true, switch();
    /// Memory for all clients together; above it, the clients that use most are closed.
    client_memory_bytes_max: usize = "1 GiB", size("1 MiB", "1 TiB");
    /// Threads that serve sockets.
    worker_threads: Option<usize> = "auto", or("auto", integer(1, 1024));
    /// Events between sockets and store; publishers wait when it is full.
    ingest_events_max: usize = 8192, integer(1, 1_000_000);
} }

settings! { pub struct TlsConfig {
    /// The certificate chain (PEM); with it `listen` speaks only TLS. Read again when it changes.
    certificate_file: Option<PathBuf>, optional(path());
    /// The private key of the certificate (PEM).
    key_file: Option<PathBuf>, optional(path());
} }

impl TlsConfig {
    pub(crate) fn scheme(&self) -> &'static str {
        if self.key_file.is_some() { "wss" } else { "ws" }
    }
}

settings! { pub struct StoreConfig {
    /// Whether a power cut loses nothing, the last commit, or may damage the store.
    durability: Durability = "durable", one_of(&[("durable", Durability::Durable),
        ("relaxed", Durability::Relaxed), ("fast", Durability::Fast)]);
    /// The largest size of the store; only what is used takes disk.
    map_bytes: usize = "1 TiB", size("1 MiB", "64 TiB");
    /// Events whose index entries wait in memory to be written in bulk.
    head_events_max: usize = 1 << 18, integer(1, 100_000_000);
    /// Memory for those index entries.
    head_bytes_max: usize = "128 MiB", size("1 MiB", "1 TiB");
    /// Bytes of stored events, except those that are always kept; above it, the oldest go.
    events_bytes_max: Option<usize> = "any", or("any", size("1 MiB", "64 TiB"));
    /// Whether replaced and deleted events are kept for `export --archived`.
    archive: bool = false, switch();
    /// Seconds since created_at that those are kept.
    archive_age_s_max: Option<u64> = "any", or("any", age());
    /// Seconds from one pass of retention to the next.
    retention_s: u64 = 60, seconds(1, 86_400);
} }

settings! { pub struct QueryConfig {
    /// Stored results of a filter without limit, unless it names its events by id or address.
    default_limit: Option<u64> = 500, or("unlimited", positive());
    /// The largest limit of a filter; larger ones are cut to it.
    max_limit: Option<u64> = 5_000, or("unlimited", positive());
    /// Whether EOSE says that the answer is complete (NIP-67); some clients cannot read that.
    eose_hint: bool = false, switch();
    /// Threads that read stored results.
    worker_threads: Option<usize> = "auto", or("auto", integer(1, 1024));
} }

settings! { pub struct LiveConfig {
    /// Bytes that wait for one client's socket; above it, the client gets events later.
    outbox_bytes_max: usize = "1 MiB", size("1 KiB", "1 GiB");
    /// Events that a lagging subscription may be behind before it is closed.
    lag_events_max: u64 = 10_000_000, integer(1, SEQ_MAX);
    /// Seconds without progress after which a lagging subscription is closed.
    lag_s_max: u64 = 300, seconds(1, 86_400);
    /// Milliseconds that a backlog of events may put off the writes of a broadcast, to share them; 0 is never.
    coalesce_ms_max: u64 = 40, milliseconds(0, 1_000);
    /// Seconds that ephemeral events are kept in memory for clients that subscribe late; 0 is off.
    ephemeral_keep_s: u64 = 0, seconds(0, 86_400);
    /// Memory for those events; above it, the oldest go.
    ephemeral_bytes_max: usize = "32 MiB", size("1 KiB", "1 TiB");
} }

// An answer of 500,000 bytes is a message of 1 MB, which fits a client's usual 1 MiB and our
// own outbox. A set of 1M items holds 41 MB, so that a connection can build one.
settings! { pub struct NegentropyConfig {
    /// Whether clients may reconcile (NIP-77).
    enabled: bool = true, switch();
    /// Open reconciliations of one connection.
    sessions_max: usize = 200, integer(1, 1_000);
    /// Events of a filter's set; spans of time, and everything, have no bound.
    items_max: usize = 1_000_000, integer(1, 100_000_000);
    /// Bytes of one answer, before hex doubles them.
    frame_bytes_max: usize = 500_000, size("4 KiB", "32 MiB");
    /// Memory for the sets of filters; one connection may have a quarter of it.
    memory_bytes_max: usize = "256 MiB", size("1 KiB", "1 TiB");
    /// Seconds without a message after which a reconciliation is closed.
    idle_s_max: u64 = 120, seconds(1, 86_400);
} }

settings! { pub struct SearchConfig {
    /// Whether clients may search (NIP-50); the index is in the store's folder `search`.
    enabled: bool = cfg!(feature = "search"), switch();
    /// Kinds whose text is searched, except private ones; "public" is all that may have public text. A change rebuilds the index.
    kinds: BTreeSet<Kind> = "public", searched_kinds();
    /// Milliseconds of work after which a search returns what it has found.
    time_ms_max: u64 = 200, milliseconds(10, 600_000);
} }

settings! { pub struct ClientsConfig {
    /// Open sockets of one address (of IPv6, one /64).
    connections_max: Option<usize> = "any", or("any", integer(1, 1_000_000));
    /// Events a second of one address; more are refused.
    events_per_s: Option<u64> = "any", bound();
    /// Events that it may send at once after a pause.
    events_burst: u64 = 1_000, positive();
    /// Cost of the queries of one address a second; more are refused.
    queries_per_s: Option<u64> = "any", bound();
    /// Cost of queries that it may ask at once after a pause.
    // A request that costs more is never served. A COUNT of 200 broad filters costs 4,000.
    queries_burst: u64 = 5_000, positive();
    /// Bytes a second that are read from one address; more are read later.
    bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Bytes that are read at once after a pause.
    bytes_burst: u64 = 16 << 20, traffic();
    /// Bytes a second that are sent to one address; more are sent later.
    sent_bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Bytes that are sent to it at once after a pause.
    sent_bytes_burst: u64 = 4 << 20, traffic();
    /// Bytes of events that one address may store in a day; "auto" is 1 % of store.events_bytes_max on a public relay.
    stored_bytes_per_day: Option<Option<usize>> = "auto",
        or("auto", or("any", size("1 KiB", "64 TiB")));
    /// Events a second of one connection, which count for its address as well.
    connection_events_per_s: Option<u64> = "any", bound();
    /// Events that it may send at once after a pause.
    connection_events_burst: u64 = 1_000, positive();
    /// Cost of one connection's queries a second.
    connection_queries_per_s: Option<u64> = "any", bound();
    /// Cost of queries that it may ask at once after a pause.
    connection_queries_burst: u64 = 5_000, positive();
    /// Bytes a second that are read from one connection.
    connection_bytes_per_s: Option<u64> = "any", or("any", traffic());
    /// Bytes that are read from it at once after a pause.
    connection_bytes_burst: u64 = 16 << 20, traffic();
    /// Addresses to which no rate applies, nor another limit of this table: your own machines.
    exempt: Vec<Network>, list(network());
    /// Proxies that are trusted to name the address of a client.
    trusted_proxies: Vec<Network>, list(network());
    /// The header in which they name it.
    address_header: HeaderName = "x-forwarded-for", parsed("the name of an HTTP header");
    /// Whether each accepted event of a client is logged, with its address and its app.
    log_events: bool = false, switch();
    /// Milliseconds of work from which a request is logged, with its filters, its address and its app.
    log_slow_ms: Option<u64> = "off", or("off", milliseconds(0, 600_000));
} }

impl ClientsConfig {
    pub(crate) fn exempts(&self, address: IpAddr) -> bool {
        self.exempt.iter().any(|network| network.contains(address))
    }
}

settings! { pub struct AdminConfig {
    /// Keys that may administrate over HTTP (NIP-86); empty: it is not offered.
    pubkeys: BTreeSet<PubKey>, list(pubkey());
} }

settings! { pub struct InvitesConfig {
    /// Whether people can join with an invite code (NIP-43); it needs policy.authors_only.
    enabled: bool = false, switch();
    /// Whether every member may invite. Administrators always may.
    by_members: bool = false, switch();
    /// Further keys that may invite.
    inviters: BTreeSet<PubKey>, list(pubkey());
    /// Seconds that a code is valid, unless the administrator who makes it says otherwise.
    age_s_max: Option<u64> = "7d", or("any", age());
    /// Wrong codes that one address may try in a minute.
    wrong_codes_per_min: u64 = 10, integer(1, 1_000_000);
} }

settings! { pub struct MetricsConfig {
    /// A separate address for /metrics and /health; the relay's address then refuses /metrics.
    listen: Option<SocketAddr>, optional(socket_address("\"127.0.0.1:7448\""));
} }

fn network() -> Form<Network> {
    from_reader("an IP address or a range, \"10.0.0.0/8\"", Network::read)
}

fn searched_kinds() -> Form<BTreeSet<Kind>> {
    let list: Form<BTreeSet<Kind>> = list(kind());
    let accepts = format!("{}, or \"public\"", list.accepts);
    let read = Box::new(move |value: &_| match text(value).as_deref() {
        Some(word) if word.eq_ignore_ascii_case("public") => {
            Ok(default_kinds().into_iter().map(Kind).collect())
        }
        _ => (list.read)(value),
    });
    Form { accepts, is_required: false, read }
}
