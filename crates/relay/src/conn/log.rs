//! Log lines about clients: ended connections and refused events.
//!
//! Strangers cause these lines, so their number is limited and their text is escaped.
//! `scripts/deploy/fail2ban-filter.conf` depends on the order of the fields.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tracing::Level;
use zeolite_policy::client_group;
use zeolite_proto::{Kind, PubKey, Reason, Timestamp};

use crate::conn::Conn;
use crate::limits::{LOG_LINES_MAX, LOG_LINES_OF_CLIENT_MAX, LOG_TEXT_CHARS_MAX};
use crate::system::clock;

static ENDED: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());
static REFUSED: Mutex<LineLimiter> = Mutex::new(LineLimiter::new());

/// Counts what a client has sent on one connection.
pub(crate) struct Usage {
    pub(crate) since: Timestamp,
    pub(crate) events: AtomicU64,
    /// `REQ`, `COUNT` and `NEG-OPEN`.
    pub(crate) queries: AtomicU64,
    pub(crate) received_bytes: AtomicU64,
}

impl Default for Usage {
    fn default() -> Self {
        Self { since: clock::now(), events: 0.into(), queries: 0.into(), received_bytes: 0.into() }
    }
}

impl Conn {
    pub(crate) fn log_end(&self) {
        if tracing::enabled!(Level::INFO) && ENDED.lock().allows(self.client.address) {
            tracing::info!(
                client = %self.client.address.to_canonical(),
                seconds = clock::now().0.saturating_sub(self.usage.since.0),
                events = self.usage.events.load(Ordering::Relaxed),
                queries = self.usage.queries.load(Ordering::Relaxed),
                received_bytes = self.usage.received_bytes.load(Ordering::Relaxed),
                sent_bytes = self.outbox.sent_bytes(),
                "connection ended"
            );
        }
    }

    /// `event` is called only if a line is written. It returns `None` for a malformed event.
    pub(crate) fn log_refusal(
        &self,
        reason: &Reason,
        event: impl FnOnce() -> Option<(PubKey, Kind)>,
    ) {
        if tracing::enabled!(Level::INFO) && REFUSED.lock().allows(self.client.address) {
            let (author, kind) = event().unzip();
            tracing::info!(
                client = %self.client.address.to_canonical(),
                author = author.map(display),
                kind = kind.map(|kind| kind.0),
                reason = shorten(&reason.to_string()),
                "event refused"
            );
        }
    }
}

/// The beginning of a stranger's text. Log it as a string field, which is escaped.
pub(crate) fn shorten(text: &str) -> String {
    text.chars().take(LOG_TEXT_CHARS_MAX).collect()
}

/// Resets the limits, and logs how many lines were above them.
pub(crate) fn end_period() {
    let [connections, refusals] = [&ENDED, &REFUSED]
        .map(|limiter| std::mem::replace(&mut *limiter.lock(), LineLimiter::new()).skipped);
    if connections + refusals > 0 {
        tracing::info!(connections, refusals, "too many lines about clients; skipped");
    }
}

/// Limits the lines of one period.
struct LineLimiter {
    written: usize,
    written_by_client: BTreeMap<IpAddr, usize>,
    skipped: u64,
}

impl LineLimiter {
    const fn new() -> Self {
        Self { written: 0, written_by_client: BTreeMap::new(), skipped: 0 }
    }

    fn allows(&mut self, client: IpAddr) -> bool {
        if self.written < LOG_LINES_MAX {
            let of_client = self.written_by_client.entry(client_group(client)).or_default();
            if *of_client < LOG_LINES_OF_CLIENT_MAX {
                *of_client += 1;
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
    fn flood_of_one_client_hides_no_other_and_lines_of_all_are_bounded() {
        let mut limiter = LineLimiter::new();
        let mut allows = |client: u32| limiter.allows(IpAddr::V4(client.into()));
        assert_eq!((0..5_000).filter(|_| allows(1)).count(), LOG_LINES_OF_CLIENT_MAX);
        let of_others = (2..5_002).filter(|client| allows(*client)).count();
        assert_eq!(of_others, LOG_LINES_MAX - LOG_LINES_OF_CLIENT_MAX);
        assert_eq!(limiter.skipped, 10_000 - LOG_LINES_MAX as u64);
        assert!(limiter.written_by_client.len() <= LOG_LINES_MAX);
    }
}
