//! Hard-coded limits, each with the arithmetic behind it.

use std::time::Duration;

// Sockets and clients.

/// File descriptors reserved for the store, the runtime, the listener and logs.
pub(crate) const DESCRIPTORS_RESERVED: u64 = 64;

/// File descriptors per TLS client: its socket and a socket pair.
pub(crate) const TLS_DESCRIPTORS: u64 = 3;

/// File descriptors per collector upstream: its socket, plus one for a DNS lookup, a NIP-11 request
/// or its sync state file.
pub(crate) const UPSTREAM_DESCRIPTORS: u64 = 2;

/// The minimum `upstreams.sockets_max`, however low the open file limit is.
pub(crate) const UPSTREAM_SOCKETS_MIN: usize = 2;

/// One in this many sockets (1,024 by default) is reserved for IPs with few connections. A proxy
/// that doesn't forward client IPs can still use all the others.
pub(crate) const RESERVED_SOCKETS_DIVISOR: usize = 16;

/// The minimum size of the socket reserve, capped at a quarter of all sockets.
pub(crate) const RESERVED_SOCKETS_MIN: usize = 32;

/// An IP address may use the reserve until it has this many sockets: enough for a household.
pub(crate) const RESERVE_SOCKETS_PER_IP_MAX: usize = 4;

/// One IPv6 /48 may use the socket reserve divided by this.
pub(crate) const IPV6_SITE_RESERVE_DIVISOR: usize = 8;

/// Extra sockets that may request `/health` while the relay is full. With TLS, they use 24 of the
/// reserved file descriptors.
pub(crate) const OVERFLOW_SOCKETS_MAX: usize = 8;

/// The request timeout for an overflow socket: three round trips around the world.
pub(crate) const OVERFLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two log lines that say that the relay is full.
pub(crate) const OVERFLOW_LOG_PERIOD: Duration = Duration::from_secs(60);

/// Bounds for a socket's unsent bytes in the kernel. Within them, each socket gets its share of
/// `server.client_memory_bytes_max`, 64 KiB by default. The kernel may add one 64 KiB packet.
pub(crate) const UNSENT_BYTES_MIN: usize = 32 << 10;
pub(crate) const UNSENT_BYTES_MAX: usize = 128 << 10;

/// `clients.sent_bytes_per_s` is split into this many chunks, which an IP's connections get
/// round-robin. Behind 100 busy connections, an `OK` waits for half a second.
pub(crate) const SEND_CHUNKS_PER_S: u64 = 200;

/// How often a throttled writer checks whether its connection is closing.
pub(crate) const THROTTLE_POLL_PERIOD: Duration = Duration::from_millis(250);

/// Seconds for which a connection counts as throttled after waiting for its bandwidth limit.
pub(crate) const THROTTLE_GRACE_S: u8 = 5;

/// The maximum payload of a TLS record.
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

pub(crate) const CERTIFICATE_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Connections that the kernel queues until they are accepted, for example during an upgrade. This
/// is Linux's default maximum.
pub(crate) const LISTEN_BACKLOG: i32 = 4096;

/// The delay after `accept` fails, for example for lack of file descriptors.
pub(crate) const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The buffer for one HTTP request: headers of browsers and proxies take 1 to 4 kB.
pub(crate) const HTTP_BUFFER_BYTES_MAX: usize = 16 << 10;

pub(crate) const ADMIN_BODY_BYTES_MAX: usize = 1 << 20;

/// Logged admin requests are truncated to this. A ban with a maximal 256-byte reason is about 360.
pub(crate) const ADMIN_LOGGED_BYTES_MAX: usize = 512;

/// Open sockets on `metrics.listen`. Each carries one request.
pub(crate) const MONITOR_CONNECTIONS_MAX: usize = 16;
pub(crate) const MONITOR_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The web UI's charts cover two minutes.
pub(crate) const ACTIVITY_SAMPLES: usize = 60;
pub(crate) const ACTIVITY_SAMPLE_S: u64 = 2;

/// Latencies recorded per sample (64 kB). Later events don't affect the sample's median.
pub(crate) const ACTIVITY_LATENCIES_MAX: usize = 4096;

/// The web UI counts public events up to this number, and shows "more than" above it.
pub(crate) const UI_COUNT_EVENTS_MAX: u64 = 1_000_000;

/// The timeout for the web UI's event count, which blocks an HTTP request and any reload.
pub(crate) const UI_COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The web UI's event count is cached for at least a second, and for 20 times as long as it took.
/// All visitors together therefore cost at most 5% of one core.
pub(crate) const UI_COUNT_COOLDOWN_MIN: Duration = Duration::from_secs(1);
pub(crate) const UI_COUNT_COOLDOWN_FACTOR: u32 = 20;

/// The size of one socket read. After a full read, the task yields to other connections, since
/// tokio by itself would allow a hundred reads in a row.
pub(crate) const READ_CHUNK_BYTES: usize = 64 << 10;

/// A compressed message counts at least this much toward [`READ_CHUNK_BYTES`], for decoder setup.
pub(crate) const INFLATE_COST_BYTES_MIN: usize = 256;

/// The base timeout for receiving a whole message. It allows for a few lost packets.
pub(crate) const MESSAGE_TIMEOUT_MIN: Duration = Duration::from_secs(15);

/// The minimum upload speed for long messages: 512 kB at 70 kbit/s takes a minute. An unfinished
/// message occupies memory for at most 80 s.
pub(crate) const MESSAGE_BYTES_PER_S_MIN: u64 = 8_000;

/// How often the relay looks for connections to ping or to close.
pub(crate) const KEEP_ALIVE_CHECKS_PER_S: u64 = 5;

/// A client is disconnected after this many ping intervals of silence.
pub(crate) const MISSED_PINGS_MAX: u16 = 4;

/// How long a socket write may stall before the connection is dropped.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long a closing connection may stall a write, or take to acknowledge our close frame.
pub(crate) const CLOSE_LINGER_MAX: Duration = Duration::from_secs(2);

/// Bytes read and dropped from a client while its connection closes.
pub(crate) const CLOSE_DRAIN_BYTES_MAX: usize = 16 << 20;

/// Client addresses with their own rate limit, about 100 bytes each. All others share one.
pub(crate) const CLIENTS_MAX: usize = 65_536;

/// The longest pause in reading from a rate-limited client. A client that sends ten messages a
/// second then wakes its task only four times a second.
pub(crate) const OVER_BUDGET_PAUSE_MAX: Duration = Duration::from_millis(320);

/// Rate-limit pauses are randomly shortened by up to this fraction, spreading them over 128 ms.
pub(crate) const OVER_BUDGET_PAUSE_JITTER: f64 = 0.4;

/// Rejections that force a pause. A flood gets 256 a second: at 2 us each, 0.05% of a core.
pub(crate) const REJECTIONS_PER_PAUSE: u16 = 64;

/// The window for the log rate limits, which apply separately to each type of per-client line.
pub(crate) const LOG_PERIOD_S: u64 = 10;

/// Log lines per window for all clients together. 50 lines of 250 bytes a second are 1 GB a day.
pub(crate) const LOG_LINES_MAX: usize = 500;

/// Log lines per window for one IP address, so that a flood doesn't hide other clients' lines.
pub(crate) const LOG_LINES_PER_IP_MAX: usize = 20;

/// Client-supplied text is truncated to this many characters in the log.
pub(crate) const LOG_TEXT_CHARS_MAX: usize = 160;

/// The slow request log truncates filters to this many characters, and values per list.
pub(crate) const LOG_FILTERS_CHARS_MAX: usize = 2_000;
pub(crate) const LOG_FILTER_VALUES_MAX: usize = 5;

/// Per-IP usage is retained for the current period and the previous two: 10 to 15 minutes.
pub(crate) const USAGE_PERIOD_S: u64 = 300;
pub(crate) const USAGE_WINDOW_PERIODS: usize = 3;

/// IP addresses whose usage is tracked. The table has up to 16,384 slots of 144 bytes: 2.4 MB.
pub(crate) const RECENT_ADDRESSES_MAX: usize = 7_000;

/// How often an open connection's usage is added to the per-IP table, in seconds.
pub(crate) const USAGE_REPORT_PERIOD_S: u64 = 30;

/// Events whose sender IP is remembered, at 72 bytes each: 7.2 MB, or 83 minutes at 20 a second.
pub(crate) const RECENT_EVENTS_MAX: usize = 100_000;

/// How long an event's sender IP is remembered: at most a day.
pub(crate) const RECENT_EVENT_TTL_S: u64 = 86_400;

// Ingest. One unit of cost is one index key, which takes about a microsecond to insert and write.

/// Bytes of events between parser and `OK`, over all connections: 0.2 s of ingest at 40,000
/// events/s and 8 kB each.
pub(crate) const INGEST_BYTES_MAX: usize = 64 << 20;

/// One connection may use [`INGEST_BYTES_MAX`] divided by this.
pub(crate) const INGEST_PER_CONN_DIVISOR: usize = 4;

/// Pending lookups of a client that mostly sends duplicates, while the store is not cached.
pub(crate) const COLD_LOOKUPS_PER_CLIENT_MAX: usize = 64;

/// The base cost of an event, excluding its indexed tags.
pub(crate) const EVENT_BASE_COST: usize = 4;

/// An event costs one more unit for each this many bytes of its record.
pub(crate) const RECORD_BYTES_PER_COST: usize = 1024;

/// The extra cost of an event from a sender without a streak of valid signatures. An invalid one
/// takes 35 to 50 us alone, and up to twice that in a batch without SIMD.
pub(crate) const UNPROVEN_SENDER_COST: usize = 128;

/// Consecutive valid signatures after which a sender is *proven*, and shares verification batches
/// with other proven senders.
pub(crate) const SIGNATURE_STREAK_MIN: u16 = 64;

/// The cap on a client's duplicate score. Above half of it, the client's events are compared with
/// their stored copies before being hashed.
pub(crate) const DUPLICATES_SCORE_MAX: u8 = 32;

/// The fair queue's credit per turn: 170 typical events, or 7 from an unproven sender. Shorter
/// turns spread a connection's `OK`s over more socket writes: at 43 events per turn, each event
/// costs 10% more.
pub(crate) const FAIR_QUEUE_QUANTUM: usize = 1024;

/// The cost limit of a verifier's batch, which its last turn may exceed: 1,024 typical events, or
/// 70 invalid signatures.
pub(crate) const VERIFY_BATCH_COST_MAX: usize = 8192;

/// Events per verifier batch. More gains little: 3.8 us per event at 1,024, and 3.4 us at 4,096.
pub(crate) const VERIFY_BATCH_EVENTS_MAX: usize = 1024;

/// The batch size at which work is split between verifiers. A signature costs a third less than in
/// a batch of 64, and the first `OK` waits for 2 ms.
pub(crate) const VERIFY_SPLIT_EVENTS_MIN: usize = 256;

/// The cost limit for dequeued but uncommitted events: 8,000 typical events, or 9 with 5,000 tags
/// each. The next dequeued event waits for all of them.
pub(crate) const IN_FLIGHT_COST_MAX: usize = 49_152;

/// A mirror's events reach [`IN_FLIGHT_COST_MAX`] at this cost, because a sync keeps the pipeline
/// full for minutes. It is 2.5 verifier batches, or a wait of about 20 ms for a client's event.
pub(crate) const MIRROR_IN_FLIGHT_COST_MAX: usize = 20_480;

/// Events per verifier batch in a process without clients, such as `zeolite-mirror`.
pub(crate) const BULK_BATCH_EVENTS: usize = ADMIT_BATCH_EVENTS_MAX;

/// Multiplies the batch and in-flight cost limits in a process without clients.
/// [`INGEST_BYTES_MAX`] still bounds the memory.
pub(crate) const BULK_COST_FACTOR: usize = 4;

/// The capacity of the verifiers' cache of decompressed public keys, at 80 bytes each: 5 MB.
pub(crate) const VERIFIER_KEYS_MAX: usize = 65_536;

/// The capacity of the plugin thread's inbox. Further events wait in the ingest queue.
pub(crate) const PLUGIN_INBOX_BATCHES: usize = 8;

/// Enough in-flight requests to keep a plugin busy. At 10 ms each, they delay a client by 80 ms.
pub(crate) const PLUGIN_WINDOW_MIN: usize = 8;

/// The queueing delay tolerated at a fast plugin, so that requests can share writes and wake-ups.
pub(crate) const PLUGIN_QUEUE_DELAY_TARGET: Duration = Duration::from_millis(2);

/// A sender with at most this many queued events skips the round-robin. Apps send small bursts.
pub(crate) const PLUGIN_SHORT_LANE_EVENTS: usize = 6;

/// A mirror submits events for the plugin in chunks of this size, and only a few chunks at a time,
/// so that a slow plugin doesn't fill the ingest queue.
pub(crate) const PLUGIN_CHUNK_EVENTS: usize = 64;
pub(crate) const PLUGIN_CHUNKS_QUEUED_MAX: usize = 4;

/// While the ingest queue is full, how often a waiting event checks whether its connection's
/// earlier events have finished, which lets it proceed.
pub(crate) const PLUGIN_PERMIT_POLL_PERIOD: Duration = Duration::from_millis(50);

/// Distinct plugin rejection reasons that are counted, for each mirror and for clients.
pub(crate) const PLUGIN_REASONS_MAX: usize = 8;

/// The capacity of the admitter's inbox. [`INGEST_BYTES_MAX`] bounds its memory.
pub(crate) const ADMITTER_INBOX_BATCHES: usize = 256;

/// The largest batch that a stage takes through the next one itself. Larger batches gain more from
/// running the stages in parallel than from saving a wake-up.
pub(crate) const INLINE_EVENTS_MAX: usize = 8;

/// How long a removal waits for the next timer tick after a failed write. Ticks come every second,
/// but end before a reload or shutdown, which waits for the removal's caller.
pub(crate) const REMOVAL_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Events admitted as one batch. At 3 us each, live events are at most 10 ms late.
pub(crate) const ADMIT_BATCH_EVENTS_MAX: usize = 2048;

/// The capacity of the committer's inbox. [`INGEST_BYTES_MAX`] bounds its memory.
pub(crate) const COMMITTER_INBOX_BATCHES: usize = 256;

/// Events purged in one batch: about 5 ms of the admitter's time.
pub(crate) const PURGE_BATCH_EVENTS: usize = 512;

/// Ephemeral event ids remembered for deduplication, at 16 bytes each in two tables: 4.5 MB. At
/// least the newest half is retained, which covers two seconds at 50,000 events a second.
pub(crate) const EPHEMERAL_DEDUP_IDS_MAX: usize = 2 * 114_688;

/// Ephemeral event ids are remembered for one to two times this long. An event that is republished
/// after that is delivered again.
pub(crate) const EPHEMERAL_DEDUP_TTL: Duration = Duration::from_secs(60);

/// Ephemeral events queued for mirrors to upload. On overflow the oldest are dropped, but a mirror
/// normally takes them within a millisecond.
pub(crate) const EPHEMERAL_UPLOAD_QUEUE_MAX: usize = 1024;

/// The maximum size ratio of an event's JSON to its record. A control character escapes to 6 bytes,
/// and the worst case is a tag that repeats a relay hint of 63 of them: 454 bytes versus 36.
pub(crate) const JSON_BYTES_PER_RECORD_BYTE_MAX: usize = 13;

// Collector pacing, in the same cost units as ingest.

/// Seconds after a client's event or query in which collectors yield to clients. A relay with a
/// request every few seconds stays paced.
pub(crate) const CLIENT_ACTIVITY_WINDOW_S: u8 = 10;

/// The cost of a collector burst while clients are active, which its last event may exceed: 30
/// typical events. It delays a client's event by about 0.2 ms at the admitter.
pub(crate) const COLLECT_BURST_COST: usize = 192;

/// The collectors' rate limit while clients are active. A public relay's events cost 18 on average,
/// including contact lists, so this is 2,700 events a second. They use 5% of the admitter's time,
/// and its long merges stay below the 1% that would affect p99 latency.
pub(crate) const COLLECT_COST_PER_S: u32 = 50_000;

/// The minimum interval between collector bursts, as a multiple of their commit latency. On a slow
/// disk, at most a third of client events then queue behind a burst.
pub(crate) const COLLECT_PERIOD_PER_LATENCY: u32 = 3;

/// Caps the latency-based interval between collector bursts, however slow the disk. 50 bursts a
/// second are 500 events from a public relay.
pub(crate) const COLLECT_SLOW_PERIOD_MAX: Duration = Duration::from_millis(20);

/// Signatures that a collector verifies before yielding its core to active clients: 0.5 ms. Each
/// costs a quarter more than in a batch of 256.
pub(crate) const COLLECT_SIGNATURES_PER_YIELD: usize = 64;

/// The cost limit for collected events in flight: enough to keep every stage busy. It bounds the
/// delay for a reload, a shutdown, or the first client after a quiet period.
pub(crate) const COLLECT_IN_FLIGHT_COST_MAX: usize = 2 * IN_FLIGHT_COST_MAX;

// Live events.

/// The capacity of the fan-out's inbox. At up to 100 bytes per message, excluding shared events,
/// that is 800 kB, and as much again for the low-priority queue.
pub(crate) const FANOUT_INBOX_MESSAGES: usize = 8192;

/// The memory limit for subscriptions with a deferred attach or detach: 150 small ones, or 1,200
/// authors. Indexing them delays the next event by about 0.1 ms.
pub(crate) const DEFERRED_SUBSCRIPTION_BYTES_MAX: usize = 128 << 10;

/// How long the fan-out handles control messages before checking for new events. Attaching the
/// largest possible subscription, with 7,000 keys, takes 1 ms.
pub(crate) const FANOUT_CONTROL_TIME_MAX: Duration = Duration::from_millis(2);

/// How many filters and filter values to unindex per step after a disconnect: about as many as one
/// subscription can have. The rest are deferred.
pub(crate) const UNINDEX_ENTRIES_PER_STEP: usize = 8_192;

/// The size of the fan-out's buffer of recent events, from which new subscriptions catch up, and
/// its matching budget per message. Matching 600 events of 400 bytes takes 20 us per filter. The
/// worst case, thousands of short tags, takes 14 ns a byte, or 4 ms. Query workers replay older
/// events.
pub(crate) const CATCH_UP_BUFFER_BYTES_MAX: usize = 256 << 10;

/// Ephemeral events buffered for new subscriptions to catch up: 0.1 s at 10,000 a second.
pub(crate) const RECENT_EPHEMERALS_MAX: usize = 1024;

pub(crate) const RECENT_EPHEMERAL_BYTES_MAX: usize = 4 << 20;

/// The memory overhead of an ephemeral event cached for late subscribers: 90 bytes for the event,
/// and two 56-byte entries in collections that may be half empty.
pub(crate) const CACHED_EVENT_OVERHEAD_BYTES: usize = 320;

/// How many cached ephemeral events a query reads per lock acquisition.
pub(crate) const CACHED_EVENTS_PER_READ: usize = 64;

/// The fan-out's work budget per event and connection, in steps of 10 to 30 ns: 60 deliveries, or
/// 2,000 filters that don't match.
pub(crate) const FANOUT_STEPS_PER_EVENT_MAX: usize = 2_048;

/// The cost, in steps, of copying an event into a send buffer.
pub(crate) const DELIVERY_COST_STEPS: usize = 32;

/// Subscriptions checked for lag per one-second tick: 1 ms. The rest wait for later ticks.
pub(crate) const LAG_CHECKS_PER_TICK: usize = 65_536;

/// Bytes of events that the fan-out tokenises for live searches between two ticks: 500 typical notes.
pub(crate) const TOKENISED_BYTES_PER_TICK_MAX: usize = 256 << 10;

/// Subscriptions ended or resumed in one tick, at 1 us each.
pub(crate) const SUB_CHANGES_PER_TICK_MAX: usize = 1_024;

/// Live events of at least this size are shared rather than copied per subscription. A copy would
/// take longer than the two extra socket writes, and 15,000 of the largest would need 7.5 GB.
pub(crate) const SHARED_EVENT_BYTES_MIN: usize = 16 << 10;

/// Deliveries of one message that the fan-out itself writes to sockets, if there are several cores.
/// The senders write the rest. It also limits the `OK`s of one commit that the committer writes.
pub(crate) const DIRECT_WRITES_MAX: usize = 4;

/// The number of connections per group that the fan-out hands to a sender thread.
pub(crate) const SENDER_GROUP_CONNS: usize = 32;

/// Another sender thread is woken when more connections than this are queued per running sender.
pub(crate) const SENDER_WAKE_THRESHOLD: usize = 256;

/// The last sender leaves no core idle, so it needs a longer queue per awake sender: 10 ms of writes.
pub(crate) const LAST_SENDER_WAKE_THRESHOLD: usize = 1_024;

/// The largest batch that the fan-out writes directly. In larger ones, events should share writes.
pub(crate) const DIRECT_WRITE_EVENTS_MAX: usize = 8;

/// An event with at most this many recipients is sent without coalescing, ahead of any broadcast.
/// This covers direct messages, replies and remote signer requests.
pub(crate) const PRIORITY_RECIPIENTS_MAX: usize = 16;

/// Deferred frames are flushed once they reach this size.
pub(crate) const COALESCE_BYTES_MAX: usize = 16 << 10;

// Queries.

/// The time slice of a scan, after which other connections' jobs run.
pub(crate) const SCAN_SLICE_MAX: Duration = Duration::from_millis(1);

pub(crate) const SCAN_SLICE_EVENTS_MAX: usize = 512;

/// Bytes of results per time slice, which make one socket write.
pub(crate) const SCAN_SLICE_BYTES: usize = 64 << 10;

/// Bytes of results per time slice for a client that keeps up. With a typical last event, they fill
/// two 64 KiB kernel packets. More gains nothing.
pub(crate) const LONG_SLICE_BYTES: usize = 124 << 10;

/// The size of a query worker's buffer: [`LONG_SLICE_BYTES`] plus a typical last event.
pub(crate) const FRAMES_BUFFER_BYTES: usize = 128 << 10;

/// The smallest result that a job writes directly while its connection has other jobs. Smaller ones
/// are left to the writer task, so that many short responses share a write.
pub(crate) const DIRECT_WRITE_BYTES_MIN: usize = 4 << 10;

/// Responses to requests from one socket read are coalesced into writes of this size.
pub(crate) const COALESCED_RESULT_BYTES: usize = 32 << 10;

/// How long a slice of a query may run on the thread of its socket: about as long as that thread takes
/// to parse one read of [`READ_CHUNK_BYTES`]. No further slice starts there after this time.
pub(crate) const INLINE_SLICE_MAX: Duration = Duration::from_micros(250);

/// The largest NIP-77 message plus set that is handled on the socket's thread: 1,600 items.
pub(crate) const INLINE_RECONCILE_BYTES_MAX: usize = 64 << 10;

/// The maximum ratio of inline query time to other time, so at most 80% of a thread. A client that
/// waits for each response before sending its next request stays below that.
pub(crate) const INLINE_TIME_RATIO_MAX: u32 = 4;

/// How long inline queries may run back to back before [`INLINE_TIME_RATIO_MAX`] applies.
pub(crate) const INLINE_BURST_TIME_MAX: Duration = Duration::from_millis(1);

/// An inline time slice that takes this long may have blocked on the disk.
pub(crate) const INLINE_STALL_THRESHOLD: Duration = Duration::from_millis(1);

/// After an inline query blocks on the disk, inlining is disabled for this multiple of its
/// duration. If the store doesn't fit in memory, sockets are then blocked for 0.2% of the time.
pub(crate) const INLINE_STALL_BACKOFF_FACTOR: u32 = 500;

/// A query with more index cursors than this is *large*: at 250 bytes each, they use 256 kB. Each
/// connection runs one large query at a time.
pub(crate) const SMALL_QUERY_CURSORS_MAX: usize = 1_024;

/// Limits on one connection's requests that await authentication. A feed of 10,000 authors uses 1.7
/// MB. Requests over the limits are rejected immediately.
pub(crate) const HELD_REQUESTS_MAX: usize = 512;
pub(crate) const HELD_BYTES_MAX: usize = 4 << 20;

/// This many `AUTH`s for additional keys are charged as one event. Verifying them takes 3 ms.
pub(crate) const AUTHS_PER_EVENT_TOKEN: usize = 32;

/// Unfinished `COUNT`s per connection. With more, the reader pauses.
pub(crate) const COUNTS_WAITING_MAX: usize = 16;

/// Unfinished NIP-77 messages per connection. With more, the reader pauses. A peer waits for each
/// response, so this many sessions can run at full speed. A decoded message is at most half the
/// message size limit, so by default they total 1 MiB.
pub(crate) const NEG_MESSAGES_WAITING_MAX: usize = 4;

/// One connection may use the memory limit for NIP-77 sets divided by this.
pub(crate) const NEG_MEMORY_PER_CONN_DIVISOR: usize = 4;

/// Events that are read to find the authors who store most; fewer if the disk is slow.
pub(crate) const USAGE_SCAN_EVENTS_MAX: usize = 100_000;
pub(crate) const USAGE_SCAN_TIMEOUT: Duration = Duration::from_secs(2);

/// The length of the lists of top authors and IP addresses by usage.
pub(crate) const USAGE_ENTRIES_MAX: usize = 20;

/// Reports that are read for the list of events that need moderation, newest first: about 20 ms.
pub(crate) const REPORTS_READ_MAX: u64 = 5_000;

/// Tags of one report that are read. Clients report one event at a time, with two or three tags.
pub(crate) const REPORT_TAGS_READ_MAX: usize = 20;

/// Events that one report may name; clients name one.
pub(crate) const REPORTED_EVENTS_MAX: usize = 10;

/// Different reasons that are shown for one event. NIP-56 knows seven.
pub(crate) const REPORT_REASONS_MAX: usize = 10;

// Reloads, upgrades and commands.

/// How long sockets may take to finish HTTP before connections are suspended: three round trips
/// around the world. New sockets wait meanwhile; open WebSockets are served.
pub(crate) const SUSPEND_HANDSHAKES_TIMEOUT: Duration = Duration::from_secs(1);

/// How long suspending waits for in-flight events to be acknowledged. Only a slow disk needs long.
pub(crate) const SUSPEND_INGEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long suspending waits for running queries, which blocks all clients. Most take a few ms.
pub(crate) const SUSPEND_QUERIES_TIMEOUT: Duration = Duration::from_millis(250);

/// Attempts to return to the old configuration, and the pause between them: five seconds.
pub(crate) const REOPEN_ATTEMPTS: u32 = 100;
pub(crate) const REOPEN_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long the new binary may take to read its configuration. Clients are served meanwhile.
pub(crate) const UPGRADE_HELLO_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the new binary may take to open the store. Changed private kinds force a full scan.
pub(crate) const UPGRADE_OPEN_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a control socket client may take to send its request or read the response.
pub(crate) const CONTROL_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a stalled control socket client may block other commands or a shutdown.
pub(crate) const CONTROL_STALL_TIMEOUT: Duration = Duration::from_millis(500);

// Retention and time.

/// How often expired and deleted events are released from a non-member quota with ample space.
pub(crate) const NON_MEMBER_SWEEP_PERIOD: Duration = Duration::from_secs(3_600);

/// How many of an author's newest events are searched for evidence of former membership.
pub(crate) const FORMER_MEMBER_SCAN_EVENTS_MAX: usize = 100;

/// How long retention pauses after a slice, as a multiple of the slice's time: it uses at most half
/// of a core and of the committer.
pub(crate) const RETENTION_DELAY_FACTOR: u32 = 1;

/// Retention's pause factor while the ingest queue has a backlog: it then runs 10% of the time.
pub(crate) const RETENTION_DELAY_FACTOR_BUSY: u32 = 9;

/// The minimum delay after a retention pass, as a multiple of its fruitless scan time. Passes that
/// read millions of events and remove none then use 5% of a core.
pub(crate) const RETENTION_COOLDOWN_FACTOR: u32 = 20;

/// How often retention checks a size-limited store's size: every 5,000 events from a fast mirror.
pub(crate) const RETENTION_POLL_PERIOD: Duration = Duration::from_millis(100);

/// Between scheduled retention passes, the store may exceed its size limit by 1/16.
pub(crate) const SIZE_LIMIT_OVERSHOOT_DIVISOR: u64 = 16;

/// Beyond the overdraft, the store must shrink by 1/4 of what is evicted. Publishers get the rest.
pub(crate) const RETENTION_NET_SHRINK_DIVISOR: u64 = 4;

/// How long the final retention pass may delay `zeolite-mirror`'s exit: 1/3 of systemd's timeout.
pub(crate) const RETENTION_FINAL_PASS_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a pass saves the eviction watermark, with two fsyncs. A crash loses at most this much.
pub(crate) const WATERMARK_SAVE_PERIOD: Duration = Duration::from_secs(1);

/// Recent events whose eviction is remembered by id: two tables of 2^18 18-byte entries, 9 MB.
pub(crate) const EVICTED_IDS_MAX: usize = 400_000;

/// How often the contact lists that define membership are checked for changes.
pub(crate) const MEMBERS_POLL_PERIOD: Duration = Duration::from_millis(250);

/// How often a private relay checks for revoked memberships. With [`MEMBERS_POLL_PERIOD`], a former
/// member's subscriptions end within 0.35 s, plus the time to read the lists.
pub(crate) const REVOCATION_POLL_PERIOD: Duration = Duration::from_millis(100);

/// How long a mirror's events wait for the member set to be recomputed. 400,000 follows take a few
/// seconds, and the cooldown takes nine times as long.
pub(crate) const MEMBER_UPDATE_WAIT_MAX: Duration = Duration::from_secs(60);

/// The cooldown after recomputing the member set, as a multiple of the time that it took. A member
/// who keeps changing a list then costs a tenth of a core.
pub(crate) const MEMBERS_COOLDOWN_FACTOR: u32 = 9;

/// A difference between system clock and monotonic clock that counts as a jump: more than leap
/// seconds and gradual corrections.
pub(crate) const CLOCK_JUMP_MIN: Duration = Duration::from_secs(60);

/// How long the system clock must run without a jump before events are deleted by its time. A
/// resumed virtual machine has the right time again within minutes.
pub(crate) const CLOCK_SETTLE_TIME: Duration = Duration::from_secs(60 * 60);

/// The clock is trusted immediately at startup if the newest stored event is at most this old.
pub(crate) const TRUSTED_CLOCK_GAP_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The time slice that preemptible threads ask for. It must be longer than the default, which is 3
/// ms at most.
#[cfg(target_os = "linux")]
pub(crate) const BACKGROUND_TIME_SLICE: Duration = Duration::from_millis(10);

/// How often free heap memory is returned to the operating system, in seconds.
pub(crate) const HEAP_TRIM_PERIOD_S: u64 = 10;

pub(crate) const STOP_TIMEOUT: Duration = Duration::from_millis(4500);

/// The part of [`STOP_TIMEOUT`] for acknowledging in-flight events. The rest is for closing sockets.
pub(crate) const STOP_INGEST_TIMEOUT: Duration = Duration::from_millis(3000);

/// How long a stop waits for others to drop the relay's state, so that the store is closed when it
/// returns. Only a program that embeds the relay can keep the state longer.
pub(crate) const STOP_SHARED_STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for stopping a group of mirrors. Each waits half a second for its upstream to close
/// the connection.
pub(crate) const MIRRORS_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long shutdown waits for mirror threads that are blocked in a store read or DNS lookup.
pub(crate) const MIRROR_THREADS_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The minimum interval between a collector's warnings about the same cause. With thousands of
/// relays, every cause recurs constantly.
pub(crate) const COLLECTOR_WARNING_PERIOD: Duration = Duration::from_secs(3600);

/// An upstream's status reason, which may quote the upstream, is truncated to this length. For
/// 5,000 upstreams, that is at most 2 MB of ASCII.
pub(crate) const UPSTREAM_REASON_CHARS_MAX: usize = 400;

// Cluster.

/// How often a node saves its position in the stream. After a restart it reads that much again.
pub(crate) const CHECKPOINT_PERIOD: Duration = Duration::from_secs(5);

/// The longest pause between failed comparisons with another node.
pub(crate) const NODE_SYNC_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Moderation decisions per cluster message: 290 kB of event bans.
pub(crate) const DECISIONS_PER_MESSAGE: usize = 2048;

/// Seconds by which the `created_at` of a request to join or leave may differ from the clock.
/// NIP-43 says a few minutes.
pub(crate) const MEMBERSHIP_REQUEST_AGE_S_MAX: u64 = 300;

/// The length of a generated invite code: 130 random bits.
pub(crate) const INVITE_CODE_CHARS: usize = 26;

/// The allowed lengths of a custom invite code. At the default rate limit, one IP address needs
/// 95,000 years to guess 12 random digits.
pub(crate) const CUSTOM_INVITE_CODE_CHARS: std::ops::RangeInclusive<usize> = 12..=128;

/// The maximum number of invited members, which bounds the cost of a leaked code. Each uses a
/// 150-byte line on disk and a few entries in memory.
pub(crate) const INVITED_MEMBERS_MAX: usize = 1_000_000;

/// Invite codes per `listinvitations` response, at about 300 bytes each.
pub(crate) const LISTED_INVITE_CODES_MAX: usize = 1_000;

/// How often the relay checks whether its signed member and role lists are outdated.
pub(crate) const ANNOUNCE_PERIOD: Duration = Duration::from_millis(250);

/// The cooldown after an announcement pass, as a multiple of its duration: 25% of a core at most.
pub(crate) const ANNOUNCE_COOLDOWN_FACTOR: u32 = 3;

/// The longest cooldown between announcement passes, which is also the delay after a failure.
pub(crate) const ANNOUNCE_COOLDOWN_MAX: Duration = Duration::from_secs(2);

/// Member-added and member-removed events signed per pass. A reload waits for the pass to finish.
pub(crate) const MEMBER_NOTICES_PER_PASS: usize = 500;
