//! Bounds that no operator needs to set, each with its arithmetic.

use std::time::Duration;

// Sockets and clients.

/// File descriptors for all but client sockets: the store, the runtime, the listener, logs.
pub(crate) const DESCRIPTORS_RESERVED: u64 = 64;

/// File descriptors of a client with TLS: its socket and a socket pair.
pub(crate) const TLS_DESCRIPTORS: u64 = 3;

/// File descriptors of an upstream of a collector: its socket, and beside it a lookup of its name, a
/// request for its information document or the file of its record.
pub(crate) const UPSTREAM_DESCRIPTORS: u64 = 2;

/// What collectors keep however low the limit on open files is: the least `upstreams.sockets_max`.
pub(crate) const UPSTREAM_SOCKETS_MIN: usize = 2;

/// The fraction of all sockets that is kept for addresses that hold few: 1,024 by default. A proxy
/// that does not name its clients loses no more.
pub(crate) const RESERVED_SOCKETS_SHARE: usize = 16;

/// The least that are kept, unless that is more than a quarter of all.
pub(crate) const RESERVED_SOCKETS_MIN: usize = 32;

/// Sockets up to which an address holds few: a household's apps.
pub(crate) const FEW_SOCKETS: usize = 4;

/// One /48 of IPv6 may take this fraction of the reserve.
pub(crate) const RESERVE_SHARE_OF_SITE: usize = 8;

/// Sockets beyond the limit that may ask for `/health` at once. With TLS they take 24 of the
/// reserved file descriptors.
pub(crate) const OVERFLOW_SOCKETS_MAX: usize = 8;

/// How long such a socket may take for its request: three round trips around the world.
pub(crate) const OVERFLOW_REQUEST_MAX: Duration = Duration::from_secs(1);

/// The time between two log lines that say that the relay is full.
pub(crate) const FULL_LOG_PERIOD: Duration = Duration::from_secs(60);

/// Bytes that the kernel holds unsent for a socket: its share of `server.client_memory_bytes_max`,
/// 64 KiB by default, within these bounds. The kernel may add one packet of up to 64 KiB.
pub(crate) const UNSENT_BYTES_MIN: usize = 32 << 10;
pub(crate) const UNSENT_BYTES_MAX: usize = 128 << 10;

/// Turns a second in which the connections of an address share `clients.sent_bytes_per_s`. Behind 100
/// busy connections an `OK` waits for half a second.
pub(crate) const SEND_PORTIONS_PER_S: u64 = 200;

/// How often a writer that waits for its turn looks whether its connection ends.
pub(crate) const THROTTLE_LOOK_PERIOD: Duration = Duration::from_millis(250);

/// Seconds after such a wait in which a connection still counts as throttled.
pub(crate) const THROTTLED_S: u8 = 5;

/// The most that one TLS record holds.
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

pub(crate) const CERTIFICATE_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// New sockets that the system keeps until they are accepted, as during an upgrade. It is the most
/// that Linux allows by default.
pub(crate) const LISTEN_BACKLOG: i32 = 4096;

/// The pause after an error of `accept`, such as no free file descriptor.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The buffer for one HTTP request: headers of browsers and proxies take 1 to 4 kB.
pub(crate) const HTTP_BUFFER_BYTES_MAX: usize = 16 << 10;

pub(crate) const ADMIN_BODY_BYTES_MAX: usize = 1 << 20;

/// Bytes of an admin request in the log. A ban with a reason of the most bytes, 256, has about 360.
pub(crate) const ADMIN_LOGGED_BYTES_MAX: usize = 512;

/// Open sockets on `metrics.listen`. Each carries one request.
pub(crate) const MONITOR_CONNECTIONS_MAX: usize = 16;
pub(crate) const MONITOR_REQUEST_MAX: Duration = Duration::from_secs(10);

/// The plots on the page show two minutes.
pub(crate) const ACTIVITY_SAMPLES: usize = 60;
pub(crate) const ACTIVITY_SAMPLE_S: u64 = 2;

/// The latency of a sample is the median of its first events: 64 kB.
pub(crate) const ACTIVITY_LATENCIES_MAX: usize = 4096;

/// The page counts public events up to this number, and says "more than" above it.
pub(crate) const PAGE_COUNT_EVENTS_MAX: u64 = 1_000_000;

/// A count for the page is given up after this time, since a request and a reload wait for it.
pub(crate) const PAGE_COUNT_TIME_MAX: Duration = Duration::from_secs(3);

/// From one count for the page to the next: at least a second, and 20 times as long as the count
/// took. So all visitors together cost at most 5 % of one core.
pub(crate) const PAGE_COUNT_PAUSE_MIN: Duration = Duration::from_secs(1);
pub(crate) const PAGE_COUNT_PAUSE_FACTOR: u32 = 20;

/// Bytes of one read from a socket. After a read of this size the tasks of other connections run: the
/// runtime by itself would allow a hundred reads.
pub(crate) const READ_TURN_BYTES: usize = 64 << 10;

/// A compressed message counts at least this much towards such a turn, for setting up its decoder.
pub(crate) const INFLATE_COST_BYTES_MIN: usize = 256;

/// How long a client may take for a message, however short it is: a few lost packets.
pub(crate) const MESSAGE_TIME_MIN: Duration = Duration::from_secs(15);

/// The speed of longer messages: 512 kB over 70 kbit/s take a minute. A message that never ends
/// takes memory for 80 s at most.
pub(crate) const MESSAGE_BYTES_PER_S_MIN: u64 = 8_000;

/// How often the relay looks for connections to ping or to close.
pub(crate) const LOOKS_PER_S: u64 = 5;

/// A client that has sent nothing for as many ping intervals has not answered the pings and is
/// closed.
pub(crate) const SILENT_PINGS_MAX: u16 = 4;

/// How long a socket may take nothing while frames wait for it, before it is dropped.
pub(crate) const WRITE_STALL_MAX: Duration = Duration::from_secs(60);

/// How long a closing connection may take to read anything, and to answer our close frame.
pub(crate) const CLOSE_LINGER_MAX: Duration = Duration::from_secs(2);

/// Bytes read and dropped from a client while its connection closes.
pub(crate) const CLOSE_DRAIN_BYTES_MAX: usize = 16 << 20;

/// Client addresses with their own rate limit, about 100 bytes each. All others share one.
pub(crate) const CLIENTS_MAX: usize = 65_536;

/// The longest pause in reading after a refusal by a rate limit. A client that sends ten messages a
/// second wakes its task four times a second and not ten.
pub(crate) const OVER_BUDGET_PAUSE_MAX: Duration = Duration::from_millis(320);

/// The random share of that pause: 1,000 pauses that begin together end over 128 ms.
pub(crate) const OVER_BUDGET_PAUSE_JITTER: f64 = 0.4;

/// Refusals between two such pauses. A flood gets 256 a second, at 2 us each 0.05 % of a core.
pub(crate) const OVER_BUDGET_AT_ONCE: u16 = 64;

/// Seconds in which the next two limits apply, to each type of line about clients.
pub(crate) const LOG_PERIOD_S: u64 = 10;

/// Lines about all clients: 50 a second of 250 bytes are 1 GB a day.
pub(crate) const LOG_LINES_MAX: usize = 500;

/// Lines about one address, so that its flood does not hide the lines of others.
pub(crate) const LOG_LINES_OF_CLIENT_MAX: usize = 20;

/// Characters of a logged text that may quote a client.
pub(crate) const LOG_TEXT_CHARS_MAX: usize = 160;

/// Characters of the logged filters of a slow request, and the values that are shown of each list.
pub(crate) const LOG_FILTERS_CHARS_MAX: usize = 2_000;
pub(crate) const LOG_FILTER_VALUES_MAX: usize = 5;

/// The use by an address is kept for the current period and two before it: 10 to 15 minutes.
pub(crate) const RECENT_PERIOD_S: u64 = 300;
pub(crate) const RECENT_PERIODS: usize = 3;

/// Addresses whose use is kept. Their table has up to 16,384 places of 144 bytes: 2.4 MB.
pub(crate) const RECENT_ADDRESSES_MAX: usize = 7_000;

/// Seconds after which the use by an open connection is added to that of its address.
pub(crate) const RECENT_REPORT_S: u64 = 30;

/// Stored events whose address is kept, of 72 bytes each: 7.2 MB. At 20 a second they last 83 minutes.
pub(crate) const RECENT_EVENTS_MAX: usize = 100_000;

/// The seconds for which it is kept at most: a day.
pub(crate) const RECENT_EVENT_S: u64 = 86_400;

// Events on their way into the store. A cost of 1 is one index key, about a microsecond in memory
// and on the way to disk.

/// Bytes of events between parser and `OK`, over all connections: 0.2 s of ingest at 40,000
/// events/s and 8 kB each.
pub(crate) const INGEST_BYTES_MAX: usize = 64 << 20;

/// One connection may use this fraction of it.
pub(crate) const INGEST_SHARE_OF_CONNECTION: usize = 4;

/// Pending lookups of a client that mostly sends duplicates, while the store is not cached.
pub(crate) const COLD_DUPLICATES_IN_FLIGHT: usize = 64;

/// The cost of an event without tags that filters can find.
pub(crate) const EVENT_COST: usize = 4;

/// Bytes of an event's record that cost 1.
pub(crate) const RECORD_BYTES_PER_COST: usize = 1024;

/// The additional cost of an event while its sender's signatures are not proven. A wrong one takes
/// 60 us by itself, and up to twice that in a batch without vector instructions.
pub(crate) const UNPROVEN_COST: usize = 128;

/// Right signatures in a row after which a sender's events are verified in one batch with those of
/// others.
pub(crate) const PROVEN_SIGNATURES: u16 = 64;

/// A client's events are compared with stored ones before they are hashed while its duplicates
/// outnumber its other events by more than half of this.
pub(crate) const DUPLICATES_SCORE_MAX: u8 = 32;

/// The cost of one sender's turn: 170 usual events, or 7 with unproven signatures. Shorter turns
/// scatter the answers to one connection over more writes to its socket: with 43 events a turn an
/// event costs a tenth more.
pub(crate) const TURN_COST: usize = 1024;

/// The cost of one verifier's slice, which its last turn may exceed: 1,024 usual events, or 70
/// wrong signatures.
pub(crate) const VERIFY_SLICE_COST_MAX: usize = 8192;

/// Events in a slice. Larger batches gain little: 3.8 us an event at 1,024, 3.4 us at 4,096.
pub(crate) const VERIFY_SLICE_EVENTS_MAX: usize = 1024;

/// Events in a slice while other verifiers could share the work. A signature costs a third less than
/// in a batch of 64, and the first `OK` waits for 2 ms.
pub(crate) const VERIFY_SLICE_EVENTS_SHARED: usize = 256;

/// The cost of events that have left the queue and are not committed: 8,000 usual events, or 9 with
/// 5,000 tags each. The next event to leave the queue waits for all of them.
pub(crate) const IN_FLIGHT_COST_MAX: usize = 49_152;

/// Events in a slice where no client waits, as in `zeolite-mirror`: one batch of the admitter.
pub(crate) const BULK_SLICE_EVENTS: usize = ADMIT_EVENTS_MAX;

/// A slice, and all that is not committed, may then cost so many times as much. [`INGEST_BYTES_MAX`]
/// bounds their memory.
pub(crate) const BULK_COST_FACTOR: usize = 4;

/// Public keys whose points the verifiers remember, 80 bytes each: 5 MB.
pub(crate) const VERIFIER_KEYS_MAX: usize = 65_536;

/// Slices that wait for the policy program's thread. More wait in the queue.
pub(crate) const PLUGIN_INBOX_SLICES: usize = 8;

/// Open questions that keep a policy program busy. If it takes 10 ms for each, a client waits 80 ms for them.
pub(crate) const PLUGIN_WINDOW_MIN: usize = 8;

/// A quick program gets questions for this long at once, so that they share writes and wake-ups.
pub(crate) const PLUGIN_QUEUE_TIME: Duration = Duration::from_millis(2);

/// A sender with so few waiting events need not wait for its turn: an app sends some lists at once.
pub(crate) const PLUGIN_SHORT_LANE_EVENTS: usize = 6;

/// A mirror's events go to a policy program in parts of this size. Only a few parts are in the ingest
/// queue at once, so that a slow program does not fill it.
pub(crate) const PLUGIN_PART_EVENTS: usize = 64;
pub(crate) const PLUGIN_PARTS_QUEUED_MAX: usize = 4;

/// How often an event that finds the ingest queue full looks whether it has become the only one of its
/// connection.
pub(crate) const PLUGIN_PERMIT_LOOK_PERIOD: Duration = Duration::from_millis(50);

/// The reasons for refusals that are counted separately, for each mirror and for clients.
pub(crate) const PLUGIN_REASONS_MAX: usize = 8;

/// Slices that wait for the admitter. [`INGEST_BYTES_MAX`] bounds their memory.
pub(crate) const ADMITTER_INBOX_SLICES: usize = 256;

/// Events admitted as one batch. At 3 us each, live events are at most 10 ms late.
pub(crate) const ADMIT_EVENTS_MAX: usize = 2048;

/// Batches that wait for the committer. [`INGEST_BYTES_MAX`] bounds their memory.
pub(crate) const COMMITTER_INBOX_BATCHES: usize = 256;

/// Other events removed in one batch: about 5 ms of the admitter's time.
pub(crate) const PURGE_SLICE_EVENTS: usize = 512;

/// Ephemeral events whose ids are remembered, so that none is delivered twice however many mirrors
/// bring it: 16 bytes each in two tables, 4.5 MB. At least the newest half is kept, which at 50,000
/// a second are two seconds.
pub(crate) const EPHEMERALS_KNOWN_MAX: usize = 2 * 114_688;

/// How long they are remembered, and up to twice as long. An event that is published again later is
/// delivered again.
pub(crate) const EPHEMERALS_KNOWN: Duration = Duration::from_secs(60);

/// Ephemeral events that wait for a mirror to send them up; the oldest are dropped. A mirror takes
/// them within a millisecond.
pub(crate) const EPHEMERALS_FOLLOWED_MAX: usize = 1024;

/// How much longer the JSON of an event can be than its record. A control character takes 6 bytes for
/// one. The worst is a tag that repeats a relay hint of 63 such characters: 454 bytes for 36.
pub(crate) const JSON_BYTES_PER_RECORD_BYTE_MAX: usize = 13;

// The pace of collectors, in the same units of cost.

/// Seconds after a client's event or query in which collectors yield to clients. A relay with a request
/// every few seconds stays paced.
pub(crate) const CLIENTS_ACTIVE_S: u8 = 10;

/// The cost of a collector's slice beside clients, which its last event may exceed: 30 usual events.
/// A client's event that comes right after it waits about 0.2 ms for the admitter.
pub(crate) const COLLECT_SLICE_COST: usize = 192;

/// The cost that collectors may queue in a second beside clients. With their contact lists the events of a
/// public relay cost 18 on average, so that is 2,700 of them. They take 5 % of the admitter's time, and its
/// long merges less than the 1 % that would show in the 99th percentile.
pub(crate) const COLLECT_COST_PER_S: u32 = 50_000;

/// The least time from one such slice to the next, as a multiple of the time until it was answered. So
/// at most a third of the clients' events meet one on a slow disk.
pub(crate) const COLLECT_PERIOD_FACTOR: u32 = 3;

/// The most time that this asks for, however slow the disk or busy the relay: 50 slices a second are 500
/// events of a public relay.
pub(crate) const COLLECT_SLOW_PERIOD_MAX: Duration = Duration::from_millis(20);

/// Signatures that a collector verifies beside clients before it offers its core to them: 0.5 ms. Each
/// costs a quarter more than in a batch of 256.
pub(crate) const COLLECT_VERIFY_EVENTS: usize = 64;

/// The cost of collected events between the ingest queue and their answers: enough to keep every stage
/// busy. The first client after a quiet time, a reload and a stop wait for no more.
pub(crate) const COLLECT_IN_FLIGHT_COST_MAX: usize = 2 * IN_FLIGHT_COST_MAX;

// Live events.

/// Messages that wait for the fan-out, at most 100 bytes each beside shared events: 800 kB, and as
/// much again for those that events overtake.
pub(crate) const FANOUT_INBOX_MESSAGES: usize = 8192;

/// Memory of the subscriptions whose attach or detach waits for the fan-out to wake: 150 small ones,
/// or 1,200 authors. The next event waits until they are in the filter index, about 0.1 ms.
pub(crate) const WAITING_SUBSCRIPTION_BYTES_MAX: usize = 128 << 10;

/// How long the fan-out handles other messages before it looks for the next event. A subscription
/// to 7,000 keys, as many as fit into a message, takes 1 ms.
pub(crate) const FANOUT_OTHERS_MAX: Duration = Duration::from_millis(2);

/// Filters and list entries of a connection that is gone which leave the filter index at once: about
/// as many as one subscription can have.
pub(crate) const DISCONNECT_ENTRIES_MAX: usize = 8_192;

/// Bytes of the newest events that the fan-out keeps, and that it matches for one message, so that
/// a subscription whose query has just ended can catch up: 600 events of 400 bytes take 20 us for
/// one filter. The worst events (thousands of short tags) take 14 ns a byte, 4 ms in all. Query
/// workers replay older ones.
pub(crate) const RECENT_BYTES_MAX: usize = 256 << 10;

/// Ephemeral events that are kept for the same purpose: a tenth of a second at 10,000 a second.
pub(crate) const EPHEMERALS_KEPT_MAX: usize = 1024;

pub(crate) const EPHEMERALS_KEPT_BYTES_MAX: usize = 4 << 20;

/// Memory of an event that is kept for late subscribers, beside its record: 90 bytes of the event,
/// and two entries of 56 in collections that may be half empty.
pub(crate) const KEPT_EVENT_OVERHEAD_BYTES: usize = 320;

/// Such events that a query takes under one lock.
pub(crate) const KEPT_EVENTS_READ_MAX: usize = 64;

/// Work for one event and one connection on the fan-out thread, in steps of 10 to 30 ns: 60 copies,
/// or 2,000 filters that do not match.
pub(crate) const EVENT_STEPS_MAX: usize = 2_048;

/// Steps of one copy.
pub(crate) const OFFER_STEPS: usize = 32;

/// Subscriptions checked for lag in one tick of a second: 1 ms. The others follow in the next
/// ticks.
pub(crate) const TICK_LOOKS_MAX: usize = 65_536;

/// Bytes of events that the fan-out tokenises for live searches between two ticks: 500 usual notes.
pub(crate) const TICK_TEXT_BYTES_MAX: usize = 256 << 10;

/// Subscriptions ended or resumed in one tick, at 1 us each.
pub(crate) const TICK_CHANGES_MAX: usize = 1_024;

/// Live events of this size are not copied for each subscription: a copy takes longer than the two
/// more writes to the socket, and 15,000 copies of the largest event would be 7.5 GB.
pub(crate) const SHARED_EVENT_BYTES_MIN: usize = 16 << 10;

/// Deliveries of one message that the fan-out itself writes to sockets, if there are several cores.
/// The senders write the rest.
pub(crate) const AT_ONCE_WRITES_MAX: usize = 4;

/// Connections that the fan-out passes to the senders at once, and that one of them takes.
pub(crate) const SENDER_GROUP_CONNS: usize = 32;

/// A further sender is woken if more connections than this wait for each that is awake.
pub(crate) const SENDER_JOIN_CONNS: usize = 256;

/// The last sender leaves no core idle, so it needs a longer queue per awake sender: 10 ms of writes.
pub(crate) const LAST_SENDER_JOIN_CONNS: usize = 1_024;

/// Events in a batch that the fan-out may write to sockets: of more, one write could take several.
pub(crate) const AT_ONCE_EVENTS_MAX: usize = 8;

/// Receivers up to which an event does not queue behind a broadcast or wait for the next event.
/// Messages, replies and requests to a signer have fewer.
pub(crate) const PROMPT_RECEIVERS: usize = 16;

/// Deferred bytes that are worth a write.
pub(crate) const COALESCE_BYTES_MAX: usize = 16 << 10;

// Queries.

/// How long one slice of a scan may run before other connections get their turn.
pub(crate) const SCAN_SLICE_MAX: Duration = Duration::from_millis(1);

pub(crate) const SCAN_SLICE_EVENTS_MAX: usize = 512;

/// Bytes of results added to an outbox at once: one write to the socket.
pub(crate) const SCAN_SLICE_BYTES: usize = 64 << 10;

/// The same for a client that keeps up. With the usual last event they fill two of the kernel's
/// packets of 64 KiB. Longer ones gain nothing.
pub(crate) const LONG_SLICE_BYTES: usize = 124 << 10;

/// The buffer of a query worker: a long slice, and room for the usual last event.
pub(crate) const FRAMES_BUFFER_BYTES: usize = 128 << 10;

/// Results of this size are written by their job even if its connection has other jobs. Shorter ones then
/// wait for the connection's writer, so that the answers to many short queries share a write.
pub(crate) const DIRECT_WRITE_BYTES_MIN: usize = 4 << 10;

/// Bytes up to which the answers to the requests of one read are gathered for one write.
pub(crate) const SHARED_WRITE_BYTES: usize = 32 << 10;

/// How long the first slice of a query may run on the thread of its socket: about as long as that
/// thread takes to parse one read of [`READ_TURN_BYTES`].
pub(crate) const INLINE_SLICE_MAX: Duration = Duration::from_micros(250);

/// The bytes of a message of NIP-77 and of its set, up to which such a slice answers it: 1,600 items.
pub(crate) const INLINE_RECONCILE_BYTES_MAX: usize = 64 << 10;

/// The time of such slices, as a multiple of the time without them: they take four fifths of a
/// thread at most. A client that waits for each answer before it asks again stays below that.
pub(crate) const INLINE_WORK_FACTOR: u32 = 4;

/// How long they may follow each other without that rest.
pub(crate) const INLINE_BURST: Duration = Duration::from_millis(1);

/// Such a slice that takes this long may have waited for the disk.
pub(crate) const INLINE_SLOW_SLICE: Duration = Duration::from_millis(1);

/// How long all queries are left to the query workers if it has, as a multiple of its time. With a
/// store that does not fit into memory, sockets wait for the disk in 0.2 % of the time.
pub(crate) const INLINE_DISK_PAUSE_FACTOR: u32 = 500;

/// Index walks above which a query is large: of 250 bytes each, they take 256 kB. A connection scans
/// for one large query at a time.
pub(crate) const SMALL_QUERY_WALKS_MAX: usize = 1_024;

/// Requests of one connection that wait for a login, and their memory: a feed of 10,000 authors
/// takes 1.7 MB. Further ones are refused at once.
pub(crate) const HELD_REQUESTS_MAX: usize = 512;
pub(crate) const HELD_BYTES_MAX: usize = 4 << 20;

/// Logins with further keys that cost as much as one event: 3 ms for their signatures.
pub(crate) const LOGINS_PER_EVENT: usize = 32;

/// `COUNT`s of one connection that wait. With more, the connection is not read.
pub(crate) const COUNTS_WAITING_MAX: usize = 16;

/// Messages of one connection's reconciliations that wait. With more, the connection is not read. A
/// peer waits for each answer, so it can drive as many sessions at full speed. A message is at most
/// half of the largest text: 1 MiB for all of them by default.
pub(crate) const NEG_MESSAGES_WAITING_MAX: usize = 4;

/// One connection may use this fraction of the memory for built sets.
pub(crate) const NEG_SHARE_OF_CONNECTION: usize = 4;

/// Events that are read to find the authors who store most; fewer if the disk is slow.
pub(crate) const USAGE_EVENTS_MAX: usize = 100_000;
pub(crate) const USAGE_READ_MAX: Duration = Duration::from_secs(2);

/// Authors or addresses that are listed as using most.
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
pub(crate) const SUSPEND_HANDSHAKES_MAX: Duration = Duration::from_secs(1);

/// How long the events that were read may take then. Only a slow disk needs more
/// than a moment.
pub(crate) const SUSPEND_ANSWERS_MAX: Duration = Duration::from_secs(30);

/// How long queries may take after that, while all clients wait. Usual ones take a few milliseconds.
pub(crate) const SUSPEND_QUERIES_MAX: Duration = Duration::from_millis(250);

/// Attempts to return to the old configuration, and the pause between them: five seconds.
pub(crate) const REOPEN_ATTEMPTS: u32 = 100;
pub(crate) const REOPEN_PAUSE: Duration = Duration::from_millis(50);

/// How long a new program may take to read its configuration. Clients are served meanwhile.
pub(crate) const UPGRADE_HELLO_MAX: Duration = Duration::from_secs(30);

/// How long it may take to open the store. With other private kinds it reads all events.
pub(crate) const UPGRADE_OPEN_MAX: Duration = Duration::from_secs(300);

/// How long a command may take to send its request, or to read its answer.
pub(crate) const CONTROL_REQUEST_MAX: Duration = Duration::from_secs(10);

/// How long other commands, or a stop, wait for a command that neither sends nor reads.
pub(crate) const CONTROL_TURN: Duration = Duration::from_millis(500);

// Retention and time.

/// Bytes by which non-members may exceed their quota until room is made. One connection may have half as
/// much under way.
pub(crate) const STRANGERS_OVERDRAFT_BYTES: u64 = 32 << 20;

/// The part of that quota that is freed at once, since each time the whole list is looked up: a sixteenth.
pub(crate) const STRANGERS_SLACK_FRACTION: u64 = 16;

/// The part of that quota that events may take which are never removed: half.
pub(crate) const STRANGERS_LASTING_FRACTION: u64 = 2;

/// Ids of the events that were last removed for that quota: 16 bytes each in two tables, 4.5 MB.
pub(crate) const STRANGERS_REMOVED_IDS_MAX: usize = 2 * 114_688;

/// Seconds for which a stranger's event is new, so that a mirror may bring it although later ones were removed.
pub(crate) const STRANGERS_NEW_S: u64 = 3_600;

/// How often the list of a quota that is not full is checked for events that have expired or were deleted.
pub(crate) const STRANGERS_SWEEP_PERIOD: Duration = Duration::from_secs(3_600);

/// Newest events of an author among which the admitter looks for one that only a member could write.
pub(crate) const FORMER_MEMBER_LOOKS_MAX: usize = 100;

/// How long retention pauses after a slice, as a multiple of the slice's time: it uses at most half
/// of a core and of the committer.
pub(crate) const RETENTION_PAUSE_FACTOR: u32 = 1;

/// The same while events wait for the verifiers: a tenth.
pub(crate) const RETENTION_PAUSE_FACTOR_BUSY: u32 = 9;

/// The least pause after a pass, as a multiple of the time in which it found nothing. A pass that
/// reads millions of events and removes none costs a twentieth of a core.
pub(crate) const RETENTION_REST_FACTOR: u32 = 20;

/// How often retention reads the size of a bounded store: after 5,000 events of a fast mirror.
pub(crate) const RETENTION_POLL: Duration = Duration::from_millis(100);

/// The part of the size bound by which a store may exceed it until the period ends: a sixteenth.
pub(crate) const RETENTION_OVERDRAFT_FRACTION: u64 = 16;

/// Above that, the store must shrink by a quarter of what a pass removes. Publishers get the rest.
pub(crate) const RETENTION_GAIN_FRACTION: u64 = 4;

/// How long the last pass may delay the end of `zeolite-mirror`: a third of what systemd waits.
pub(crate) const RETENTION_LAST_PASS_MAX: Duration = Duration::from_secs(30);

/// How often a pass saves its floor, with two syncs. A kill forgets no more than this.
pub(crate) const FLOOR_SAVE_PERIOD: Duration = Duration::from_secs(1);

/// New events whose removal for the store's size is remembered: two tables of 2^18 entries of 18
/// bytes, 9 MB.
pub(crate) const EVICTED_IDS_MAX: usize = 400_000;

/// The time between two checks of the contact lists that make members.
pub(crate) const MEMBERS_PERIOD: Duration = Duration::from_millis(250);

/// The time between two looks at whether the members of a private relay have changed. With
/// [`MEMBERS_PERIOD`], a former member's subscriptions end within 0.35 s and the time to read the lists.
pub(crate) const FORMER_MEMBERS_PERIOD: Duration = Duration::from_millis(100);

/// How long a mirror's events wait for the members to be computed anew. 400,000 follows take a few seconds, and the pause nine
/// times as long.
pub(crate) const MEMBERS_WAIT_MAX: Duration = Duration::from_secs(60);

/// The pause after members were computed, in multiples of the time that it took: a member who keeps
/// changing a list costs a tenth of a core.
pub(crate) const MEMBERS_REST_FACTOR: u32 = 9;

/// A difference between system clock and monotonic clock that counts as a jump: more than leap
/// seconds and gradual corrections.
pub(crate) const CLOCK_JUMP_MIN: Duration = Duration::from_secs(60);

/// How long the system clock must run without a jump before events are deleted by its time. A
/// resumed virtual machine has the right time again within minutes.
pub(crate) const CLOCK_SETTLED: Duration = Duration::from_secs(60 * 60);

/// If the newest stored event is not older than this at the start, the clock is believed at once.
pub(crate) const STORE_GAP_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The time slice that preemptible threads ask for. It must be longer than the default, which is 3 ms at
/// most.
#[cfg(target_os = "linux")]
pub(crate) const BACKGROUND_TIME_SLICE: Duration = Duration::from_millis(10);

/// Seconds between two times that free memory is returned to the system.
pub(crate) const RETURN_MEMORY_S: u64 = 10;

pub(crate) const STOP_MAX: Duration = Duration::from_millis(4500);

/// The part of it in which events that are under way are answered. In the rest connections close.
pub(crate) const STOP_ANSWERS_MAX: Duration = Duration::from_millis(3000);

/// How long a stop waits for others to drop the relay's state, so that the store is closed when it
/// returns. Only a program that embeds the relay can keep the state longer.
pub(crate) const STOP_SHARED_STATE_MAX: Duration = Duration::from_secs(2);

/// How long all mirrors that are stopped together may take to end. One waits half a second for its
/// upstream to close the connection.
pub(crate) const MIRRORS_END_MAX: Duration = Duration::from_secs(2);

/// How long their threads may take after that, which read the store or look up a host.
pub(crate) const MIRROR_THREADS_END_MAX: Duration = Duration::from_millis(500);

/// How often a collector logs a failure of one cause. Among thousands of relays, each cause comes and
/// goes all the time.
pub(crate) const COLLECTOR_WARNING_EVERY: Duration = Duration::from_secs(3600);

/// Characters of the reason for an upstream's state, which may quote the upstream. The reasons of 5,000
/// upstreams take 2 MB of a status at most, if they are ASCII.
pub(crate) const UPSTREAM_REASON_CHARS_MAX: usize = 400;

// Cluster.

/// How often a node saves its position in the stream. After a restart it reads that much again.
pub(crate) const CHECKPOINT_EVERY: Duration = Duration::from_secs(5);

/// The longest pause between failed comparisons with another node.
pub(crate) const COMPARE_RETRY_MAX: Duration = Duration::from_secs(60);

/// Decisions in one message: 290 kB of event bans.
pub(crate) const DECISIONS_PAGE: usize = 2048;

/// Seconds by which the `created_at` of a request to join or leave may differ from the clock. NIP-43 says
/// a few minutes.
pub(crate) const MEMBERSHIP_REQUEST_AGE_S_MAX: u64 = 300;

/// Characters of an invite code that the relay makes: 130 random bits.
pub(crate) const CODE_CHARS: usize = 26;

/// Characters of an invite code that an administrator or a client chooses. One address that guesses 12
/// random digits at the default rate needs 95,000 years.
pub(crate) const CHOSEN_CODE_CHARS: std::ops::RangeInclusive<usize> = 12..=128;

/// Members who came by an invitation, each with a line of 150 bytes and a few entries in memory. It bounds
/// what a leaked code can cost.
pub(crate) const GUESTS_MAX: usize = 1_000_000;

/// Codes in an answer to `listinvitations`, of about 300 bytes each.
pub(crate) const LISTED_CLAIMS_MAX: usize = 1_000;

/// The time between two looks at whether the signed lists of members and roles are outdated.
pub(crate) const ANNOUNCE_PERIOD: Duration = Duration::from_millis(250);

/// The pause after such a look, in multiples of the time that it took: it costs a quarter of a core.
pub(crate) const ANNOUNCE_REST_FACTOR: u32 = 3;

/// The longest such pause, and the one after a failure.
pub(crate) const ANNOUNCE_REST_MAX: Duration = Duration::from_secs(2);

/// Notices of added and removed members that are signed in one look. A reload waits for them.
pub(crate) const NOTICES_PER_PASS: usize = 500;
