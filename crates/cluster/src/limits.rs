//! The limits of a cluster, each with its arithmetic.

use std::time::Duration;

/// Servers that hold the stream. It works while two of them do.
pub(crate) const REPLICAS: usize = 3;

/// How long the stream and the bucket keep a message, and with it events that were deleted since.
pub(crate) const STREAM_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Bytes of the events of one message. A larger event travels alone.
pub(crate) const BATCH_BYTES_MAX: usize = 64_000;

/// What a message needs beside its events, generously: the header has 41 bytes.
pub(crate) const MESSAGE_OVERHEAD_BYTES: usize = 1024;

/// Messages without an acknowledgement. Each costs the servers a sync, so few and large ones are
/// best. With 20 ms to the servers this allows 12 MB/s.
pub(crate) const IN_FLIGHT_MAX: usize = 4;

/// Bytes of records that wait to be published: twice the relay's ingest queue, so only events
/// whose `OK` does not wait can reach it.
pub(crate) const QUEUE_BYTES_MAX: usize = 128 << 20;

/// How long an event waits for the stream. An election of NATS takes 4 to 9 s.
pub(crate) const ACK_WAIT_MAX: Duration = Duration::from_secs(10);

/// The same while the relay stops or reloads, when all clients wait. Also for ephemeral events.
pub(crate) const SHORT_WAIT_MAX: Duration = Duration::from_secs(1);

/// When a message is published again, or a failed request repeated.
pub(crate) const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How often an idle node tests the stream, and asks the other nodes for their status.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// The stream is away after this long without an acknowledgement.
pub(crate) const AWAY_AFTER: Duration = Duration::from_secs(3);

/// A node is behind if it has not reached the stream's end for this long: more than an election.
pub(crate) const BEHIND_AFTER: Duration = Duration::from_secs(15);

/// How long a node is missed before others call its hosts. That is longer than its reload or upgrade,
/// and than two lost answers.
pub(crate) const TAKEOVER_AFTER: Duration = Duration::from_secs(5);

/// How long a server or another node may take to answer.
pub const ANSWER_MAX: Duration = Duration::from_secs(2);

/// How long to wait for the settings of further servers.
pub(crate) const SERVER_REPORT_MAX: Duration = Duration::from_millis(300);

/// How often the servers' settings are checked: one may have been restarted with others.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How often the same error of a server is logged.
pub(crate) const SERVER_ERROR_EVERY: Duration = Duration::from_secs(60);

/// How long after refusing an event of another node the stores are compared again: enough for that
/// node to pull the reason. The pause doubles while the difference lasts, up to `cluster.audit_s`.
pub const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// The period of timers and of reading the consumer. Events do not wait for it: they also come by
/// the plain subscription.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// Messages of one request to the consumer: 4 MB, or 32 MiB of the largest events.
pub(crate) const FETCH_MESSAGES_MAX: usize = 64;

/// Messages that wait in one subscription, 64 MB of full batches. Further ones are dropped.
pub(crate) const SUBSCRIPTION_MESSAGES_MAX: usize = 1024;

/// Messages that are remembered until their second copy comes: two seconds of a busy stream.
pub(crate) const SEEN_MESSAGES_MAX: usize = 4096;

/// Seconds by which the clocks of nodes may differ. Older requests and ephemeral events are dropped;
/// the relay recognises younger ephemeral events for twice as long.
pub const CLOCK_SKEW_S_MAX: u64 = 30;
