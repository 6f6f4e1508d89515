//! Per-client log lines: failed handshakes, closed connections, rejected and accepted events, and
//! slow requests. They are all in this module, so that one log filter can keep IP addresses out of
//! the log.
//!
//! Untrusted clients trigger these lines, so they are rate-limited and their text is escaped.
//! `scripts/deploy/fail2ban-filter.conf` depends on the order of the fields.
//!
//! - `user_agent` and `origin` hold the first 160 characters of those handshake headers, if
//!   present. Clients can forge them.
//! - `ms` is the time spent working on a `REQ`, a `COUNT` or a single NIP-77 message (`NEG`). It
//!   includes waiting for the disk, but not waiting in the queue or for the client. A request is
//!   logged when it crosses the threshold, and again with `finished=true` if it completes later.
//!   `filters` shows five values from each list, up to 2,000 characters in all.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::header::{HeaderMap, HeaderValue, ORIGIN, USER_AGENT};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::Level;
use zeolite_policy::client_group;
use zeolite_proto::{EventId, Filter, Kind, PubKey, Reason};

use crate::conn::Conn;
use crate::conn::rejected_events::{EventClaims, Sender};
use crate::limits::{
    LOG_FILTER_VALUES_MAX, LOG_FILTERS_CHARS_MAX, LOG_LINES_MAX, LOG_LINES_PER_IP_MAX,
    LOG_TEXT_CHARS_MAX,
};
use crate::system::clock;

static DISCONNECT_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static EPHEMERAL_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static HANDSHAKE_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static SLOW_REQUEST_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static MIRROR_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static REJECTION_LOG_LIMITER: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());

/// The handshake headers that identify the client's app. They can be forged.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct AppHeaders {
    user_agent: Option<Box<str>>,
    origin: Option<Box<str>>,
}

impl AppHeaders {
    pub(crate) fn new(headers: &HeaderMap) -> Self {
        let text = |value: &HeaderValue| {
            shorten(&String::from_utf8_lossy(value.as_bytes())).into_boxed_str()
        };
        Self {
            user_agent: headers.get(USER_AGENT).map(text),
            origin: headers.get(ORIGIN).map(text),
        }
    }
}

/// A request and its processing time so far, for the slow request log.
pub(crate) struct RequestWork<'a> {
    pub(crate) verb: &'static str,
    pub(crate) filters: &'a [Filter],
    pub(crate) time: Duration,
}

impl Conn {
    pub(crate) fn log_disconnect(&self) {
        if tracing::enabled!(Level::INFO)
            && DISCONNECT_LOG_LIMITER.lock().allows(self.client.address)
        {
            tracing::info!(
                client = %self.client.address.to_canonical(),
                seconds = clock::now().0.saturating_sub(self.usage.since.0),
                events = self.usage.events.load(Ordering::Relaxed),
                queries = self.usage.queries.load(Ordering::Relaxed),
                received_bytes = self.usage.received_bytes.load(Ordering::Relaxed),
                sent_bytes = self.send_buffer.sent_bytes(),
                "connection ended"
            );
        }
    }

    pub(super) fn log_rejection(&self, claims: EventClaims, reason: &Reason) {
        if tracing::enabled!(Level::INFO)
            && REJECTION_LOG_LIMITER.lock().allows(self.client.address)
        {
            write_rejection(Some(self.client.address), None, claims, reason);
        }
    }

    /// Stored events are always logged, for traceability. The write limits bound their number.
    pub(super) fn log_accepted(&self, id: EventId, author: PubKey, kind: Kind) {
        if tracing::enabled!(Level::INFO)
            && (!kind.is_ephemeral() || EPHEMERAL_LOG_LIMITER.lock().allows(self.client.address))
        {
            tracing::info!(
                client = %self.client.address.to_canonical(),
                %id,
                %author,
                kind = kind.0,
                user_agent = self.headers.user_agent.as_deref(),
                origin = self.headers.origin.as_deref(),
                "event accepted"
            );
        }
    }

    pub(crate) fn log_slow_request(&self, work: &RequestWork<'_>, is_finished: bool) {
        if tracing::enabled!(Level::INFO)
            && SLOW_REQUEST_LOG_LIMITER.lock().allows(self.client.address)
        {
            let filters = summarize_filters(work.filters);
            tracing::info!(
                client = %self.client.address.to_canonical(),
                verb = %work.verb,
                ms = work.time.as_millis() as u64,
                finished = is_finished,
                filters,
                user_agent = self.headers.user_agent.as_deref(),
                origin = self.headers.origin.as_deref(),
                "slow request"
            );
        }
    }
}

pub(super) fn log_mirror_rejection(upstream: &Arc<str>, claims: EventClaims, reason: &Reason) {
    if tracing::enabled!(Level::INFO)
        && MIRROR_LOG_LIMITER.lock().allows_sender(Sender::Upstream(Arc::clone(upstream)))
    {
        write_rejection(None, Some(upstream), claims, reason);
    }
}

fn write_rejection(
    client: Option<IpAddr>,
    upstream: Option<&str>,
    claims: EventClaims,
    reason: &Reason,
) {
    // The fail2ban filter expects both of these or neither, and then the reason.
    let (author, kind) = claims.author.zip(claims.kind).unzip();
    tracing::info!(
        client = client.map(|address| display(address.to_canonical())),
        upstream,
        author = author.map(display),
        kind = kind.map(|kind| kind.0),
        reason = shorten(&reason.to_string()),
        id = claims.id.map(display),
        "event refused"
    );
}

/// `peer` is the IP address of the TCP peer, which differs from `client` behind a proxy.
pub(crate) fn log_failed_handshake(client: IpAddr, peer: IpAddr, cause: &str) {
    if tracing::enabled!(Level::INFO) && HANDSHAKE_LOG_LIMITER.lock().allows(client) {
        tracing::info!(
            client = %client.to_canonical(),
            peer = %peer.to_canonical(),
            cause,
            "a WebSocket handshake failed"
        );
    }
}

/// Formats filters with each list truncated, so that 500 authors don't hide the other conditions.
pub(crate) fn summarize_filters(filters: &[Filter]) -> String {
    let truncate_lists = |filter: &Filter| {
        let mut filter = json!(filter);
        let members = filter.as_object_mut().into_iter().flat_map(|members| members.values_mut());
        for list in members.filter_map(Value::as_array_mut) {
            if list.len() > LOG_FILTER_VALUES_MAX {
                let more = list.len() - LOG_FILTER_VALUES_MAX;
                list.truncate(LOG_FILTER_VALUES_MAX);
                list.push(format!("{more} more").into());
            }
        }
        filter
    };
    let all: Value = filters.iter().map(truncate_lists).collect();
    all.to_string().chars().take(LOG_FILTERS_CHARS_MAX).collect()
}

/// Truncates untrusted text. Log the result as a string field, so that it is escaped.
pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(LOG_TEXT_CHARS_MAX).collect()
}

/// Resets the log rate limits, and logs how many lines were suppressed.
pub(crate) fn reset_rate_limits() {
    let [connections, refusals, mirrored, ephemerals, requests, handshakes] = [
        &DISCONNECT_LOG_LIMITER,
        &REJECTION_LOG_LIMITER,
        &MIRROR_LOG_LIMITER,
        &EPHEMERAL_LOG_LIMITER,
        &SLOW_REQUEST_LOG_LIMITER,
        &HANDSHAKE_LOG_LIMITER,
    ]
    .map(|limiter| std::mem::replace(&mut *limiter.lock(), LineLimiter::new()).skipped);
    if connections + refusals + mirrored + ephemerals + requests + handshakes > 0 {
        tracing::info!(
            connections,
            refusals,
            mirrored,
            ephemerals,
            requests,
            handshakes,
            "too many lines about clients; skipped"
        );
    }
}

/// Limits the log lines per period, both per IP address or upstream and in total.
struct LineLimiter {
    written: usize,
    written_by_sender: BTreeMap<Sender, usize>,
    skipped: u64,
}

impl LineLimiter {
    const fn new() -> Self {
        Self { written: 0, written_by_sender: BTreeMap::new(), skipped: 0 }
    }

    fn allows(&mut self, client: IpAddr) -> bool {
        self.allows_sender(Sender::Client(client_group(client)))
    }

    fn allows_sender(&mut self, sender: Sender) -> bool {
        if self.written < LOG_LINES_MAX {
            let of_sender = self.written_by_sender.entry(sender).or_default();
            if *of_sender < LOG_LINES_PER_IP_MAX {
                *of_sender += 1;
                self.written += 1;
                return true;
            }
        }
        self.skipped += 1;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_summary_truncates_lists_and_total_length() {
        let filter = Filter { limit: Some(9), ..Filter::new().kinds(0..500) };
        let expected = r#"[{"kinds":[0,1,2,3,4,"495 more"],"limit":9}]"#;
        assert_eq!(summarize_filters(std::slice::from_ref(&filter)), expected);
        assert_eq!(summarize_filters(&vec![filter; 100]).len(), LOG_FILTERS_CHARS_MAX);
    }

    #[test]
    fn log_lines_are_limited_per_ip_and_in_total() {
        let mut limiter = LineLimiter::new();
        let mut allows = |client: u32| limiter.allows(IpAddr::V4(client.into()));
        assert_eq!((0..5_000).filter(|_| allows(1)).count(), LOG_LINES_PER_IP_MAX);
        let of_others = (2..5_002).filter(|client| allows(*client)).count();
        assert_eq!(of_others, LOG_LINES_MAX - LOG_LINES_PER_IP_MAX);
        assert_eq!(limiter.skipped, 10_000 - LOG_LINES_MAX as u64);
        assert!(limiter.written_by_sender.len() <= LOG_LINES_MAX);
    }
}
