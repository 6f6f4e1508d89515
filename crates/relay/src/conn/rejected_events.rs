//! Remembers why recent events were rejected, for `listrecentevents`. It keeps no content.
//!
//! Each source has a bounded history of its own. When all of them together are too large, the longest
//! are shortened first (max-min fairness), so a flood displaces only its own rejections.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use zeolite_mirror::RelayAddress;
use zeolite_policy::client_group;
use zeolite_proto::{Event, EventId, Kind, Outcome, Prefix, PubKey, Reason, Timestamp};

use super::log::{log_mirror_rejection, shorten};
use super::{Conn, ConnId};
use crate::limits::LOG_TEXT_CHARS_MAX;
use crate::system::clock;

/// Rejections from all sources together. Each takes about 200 bytes.
const REJECTIONS_MAX: usize = 20_000;

pub(crate) const SOURCE_REJECTIONS_MAX: usize = 200;

/// A full history first drops from a connection with this many rejections, which protects the other
/// people behind its IP address.
const CONNECTION_SHARE: usize = 20;

/// The reason on record for an event whose sender was told that it was accepted.
pub(crate) const SHADOW_BLOCKED: Reason =
    Reason::fixed(Prefix::Blocked, "dropped silently by the write policy plugin");

/// What a sender said about a rejected event. It is unverified, and `None` where it was malformed.
#[derive(Clone, Copy)]
pub(crate) struct EventClaims {
    pub(crate) id: Option<EventId>,
    pub(crate) author: Option<PubKey>,
    pub(crate) kind: Option<Kind>,
}

impl EventClaims {
    pub(crate) fn new(id: EventId, author: PubKey, kind: Kind) -> Self {
        Self { id: Some(id), author: Some(author), kind: Some(kind) }
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Sender {
    Client(IpAddr),
    /// A mirror's upstream or a cluster node, by its URL without any secret.
    Upstream(Arc<str>),
}

#[derive(Clone)]
pub(crate) struct RejectedEvent {
    pub(crate) at: Timestamp,
    pub(crate) sender: Sender,
    pub(crate) claims: EventClaims,
    pub(crate) reason: Reason,
    conn: Option<ConnId>,
    /// Orders the rejections of all sources.
    number: u64,
}

#[derive(Default)]
pub(crate) struct RejectedEvents(Mutex<Histories>);

#[derive(Default)]
struct Histories {
    /// Oldest first.
    by_source: HashMap<Sender, VecDeque<RejectedEvent>>,
    len: usize,
    added: u64,
}

/// Gift wraps are backdated by up to two days (NIP-59), so a request to vanish also covers new ones.
const RECIPIENT_VANISHED: &str =
    "the recipient has vanished, and this gift wrap is not newer than their request";

/// Rewords the outcome of a gift wrap, which a request to vanish covers because of its recipient.
pub(crate) fn with_true_reason(outcome: &Outcome, kind: Kind) -> Outcome {
    match outcome {
        Outcome::Vanished if kind == Kind::GIFT_WRAP => {
            Outcome::Blocked(Reason::blocked(RECIPIENT_VANISHED))
        }
        outcome => outcome.clone(),
    }
}

impl Conn {
    /// Logs and remembers the rejection of a client's event.
    pub(crate) fn on_rejected(&self, claims: EventClaims, reason: &Reason) {
        self.log_rejection(claims, reason);
        let source = Sender::Client(client_group(self.rate_limit_key()));
        let sender = Sender::Client(self.client.address);
        self.tracking.recent.rejected.add(source, sender, Some(self.id), claims, reason);
    }
}

impl RejectedEvents {
    /// Logs and remembers the rejections among the outcomes of a mirror's events.
    pub(crate) fn add_mirrored<'a>(
        &self,
        url: &str,
        outcomes: impl Iterator<Item = (&'a Event, &'a Outcome)>,
    ) {
        let mut shown_url = None;
        for (event, outcome) in outcomes {
            let reason = match outcome {
                Outcome::Stored | Outcome::Duplicate => continue,
                Outcome::ShadowBlocked => SHADOW_BLOCKED,
                _ => match with_true_reason(outcome, event.kind()).to_ok() {
                    // After an error, the mirror fetches the event again.
                    Err(reason) if reason.prefix != Prefix::Error => reason,
                    _ => continue,
                },
            };
            let shown_url: &Arc<str> = shown_url.get_or_insert_with(|| {
                RelayAddress::parse(url).map(|url| url.shown()).unwrap_or_default().into()
            });
            let claims = EventClaims::new(event.id(), event.pubkey(), event.kind());
            log_mirror_rejection(shown_url, claims, &reason);
            let sender = Sender::Upstream(Arc::clone(shown_url));
            self.add(sender.clone(), sender, None, claims, &reason);
        }
    }

    fn add(
        &self,
        source: Sender,
        sender: Sender,
        conn: Option<ConnId>,
        claims: EventClaims,
        reason: &Reason,
    ) {
        let reason = match reason.text.len() {
            ..=LOG_TEXT_CHARS_MAX => reason.clone(),
            _ => Reason::new(reason.prefix, shorten(&reason.text)),
        };
        let at = clock::steady();
        let all = &mut *self.0.lock();
        if all.len >= REJECTIONS_MAX {
            all.halve();
        }
        all.added += 1;
        let history = all.by_source.entry(source).or_insert_with(|| VecDeque::with_capacity(1));
        if history.len() < SOURCE_REJECTIONS_MAX {
            all.len += 1;
        } else {
            history.remove(index_to_replace(history, conn));
        }
        history.push_back(RejectedEvent { at, sender, claims, reason, conn, number: all.added });
    }

    /// The newest rejections that satisfy the predicate, newest first.
    pub(crate) fn newest(
        &self,
        count: usize,
        predicate: impl Fn(&RejectedEvent) -> bool,
    ) -> Vec<RejectedEvent> {
        let all = self.0.lock();
        let mut found: Vec<_> =
            all.by_source.values().flatten().filter(|it| predicate(it)).collect();
        found.sort_unstable_by_key(|rejected| Reverse(rejected.number));
        found.into_iter().take(count).cloned().collect()
    }

    pub(super) fn forget_before(&self, time: Timestamp) {
        self.0.lock().retain(|_, rejected| rejected.at >= time);
    }
}

/// The oldest entry of a connection that has its [`CONNECTION_SHARE`], or else the oldest of all.
fn index_to_replace(history: &VecDeque<RejectedEvent>, newcomer: Option<ConnId>) -> usize {
    let conns = || history.iter().map(|rejected| rejected.conn);
    // Checking the newcomer first saves a flood the sort.
    let busy = conns().filter(|conn| *conn == newcomer).nth(CONNECTION_SHARE - 1).or_else(|| {
        let mut sorted: Vec<_> = conns().collect();
        sorted.sort_unstable();
        sorted.chunk_by(|a, b| a == b).find(|run| run.len() >= CONNECTION_SHARE).map(|run| run[0])
    });
    conns().position(|conn| Some(conn) == busy).unwrap_or(0)
}

impl Histories {
    /// Keeps every source's newest rejection, then every source's second newest, and so on.
    fn halve(&mut self) {
        let histories =
            self.by_source.values().flat_map(|history| history.iter().rev().enumerate());
        let mut ranks: Vec<_> = histories.map(|(nth, it)| (nth, Reverse(it.number))).collect();
        let median = *ranks.select_nth_unstable(self.len / 2).1;
        self.retain(|nth, rejected| (nth, Reverse(rejected.number)) < median);
    }

    /// `keeps` also gets the number of newer rejections from the same source.
    fn retain(&mut self, keeps: impl Fn(usize, &RejectedEvent) -> bool) {
        self.by_source.retain(|_, history| {
            while history.front().is_some_and(|oldest| !keeps(history.len() - 1, oldest)) {
                history.pop_front();
                self.len -= 1;
            }
            history.shrink_to_fit();
            !history.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const USER: PubKey = PubKey([1; 32]);

    fn reject(rejected: &RejectedEvents, ip: u32, conn: u64, author: PubKey) {
        let sender = Sender::Client(Ipv4Addr::from_bits(ip).into());
        let claims = EventClaims::new(EventId([0; 32]), author, Kind(1));
        rejected.add(sender.clone(), sender, Some(ConnId(conn)), claims, &SHADOW_BLOCKED);
    }

    #[test]
    fn floods_stay_within_the_bound_and_displace_no_other_users_rejections() {
        // The first flood shares the user's IP address.
        for (first_ip, ips, conns) in [(0, 1, 8), (1, 1, 50_000), (1, 900, 900)] {
            let rejected = RejectedEvents::default();
            for nth in 0..50_000 {
                if nth < 10_000 && nth % 1_000 == 0 {
                    reject(&rejected, 0, 0, USER);
                }
                reject(
                    &rejected,
                    first_ip + nth % ips,
                    1 + u64::from(nth) % conns,
                    PubKey([2; 32]),
                );
            }
            let of_user = rejected.newest(usize::MAX, |it| it.claims.author == Some(USER));
            assert_eq!(of_user.len(), 10, "{ips} IP addresses, {conns} connections");
            let len = rejected.newest(usize::MAX, |_| true).len();
            assert!(len <= REJECTIONS_MAX && len == rejected.0.lock().len, "{len}");
        }
    }

    #[test]
    fn old_rejections_and_their_sources_are_forgotten() {
        let rejected = RejectedEvents::default();
        reject(&rejected, 0, 0, USER);
        rejected.forget_before(clock::steady().saturating_sub(60));
        assert_eq!(rejected.newest(9, |_| true).len(), 1);
        rejected.forget_before(clock::steady().saturating_add(60));
        assert!(rejected.0.lock().by_source.is_empty());
    }
}
