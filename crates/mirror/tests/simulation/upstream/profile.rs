//! Models of real relay implementations: their error messages, message order and limits. Each uses
//! default settings unless its name says otherwise. Each module's header gives the version.

use std::time::Duration;

use serde_json::{Value, json};
use zeolite_proto::{ClientMsg, Event, Filter, Outcome, SubId};

use super::kind_rejection::KindRejection;
use super::{EventRate, Reaction, Upstream, send_event};
use crate::upstream_behaviour::{Behaviour, OversizeResponse};

const YEAR_S: u64 = 365 * 24 * 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    Strfry,
    /// strfry 1.1.1, which responds to `AUTH` with a notice and has no private kinds.
    Strfry111,
    /// strfry with `filterValidation` allowing only these kinds.
    StrfryValidating(&'static [u16]),
    Khatru,
    KhatruSql,
    Haven,
    Pyramid,
    PurplePages,
    /// Allows 30 filters, and then 5 a minute.
    WotRelay,
    NostrRsRelay,
    Nostream,
    Chorus,
    /// chorus with `enable_negentropy` set.
    ChorusNegentropy,
    Rnostr,
    Nosflare,
    Nosfry,
    NostrSdk,
    NostrSdkAuthDm,
    NostrRelayCore,
    /// @nostr-relay/core with `hostname` set, which enables NIP-42.
    NostrRelayCoreLogins,
    NostrRelayPy,
    Zeolite,
}

impl Profile {
    pub(crate) const DEFAULTS: [Self; 19] = [
        Self::Strfry,
        Self::Strfry111,
        Self::Khatru,
        Self::KhatruSql,
        Self::Haven,
        Self::Pyramid,
        Self::PurplePages,
        Self::NostrRsRelay,
        Self::Nostream,
        Self::Chorus,
        Self::ChorusNegentropy,
        Self::Rnostr,
        Self::Nosflare,
        Self::Nosfry,
        Self::NostrSdk,
        Self::NostrSdkAuthDm,
        Self::NostrRelayCore,
        Self::NostrRelayCoreLogins,
        Self::NostrRelayPy,
    ];

    /// The relay's full behaviour, including its NIP-11 limits and maximum message size.
    pub(crate) fn behaviour(self) -> Behaviour {
        let (stated_results_max, stated_subscriptions_max) = match self {
            Self::Strfry | Self::Strfry111 | Self::StrfryValidating(_) | Self::Nosfry => {
                (Some(500), Some(200))
            }
            Self::Pyramid => (Some(500), Some(2_000)),
            Self::Nostream => (Some(5_000), Some(10)),
            Self::Chorus | Self::ChorusNegentropy => (None, Some(128)),
            Self::Rnostr => (Some(300), Some(20)),
            _ => (None, None),
        };
        let (message_bytes_max, stated_message_bytes_max) = match self {
            Self::Strfry | Self::Strfry111 | Self::StrfryValidating(_) | Self::Nosfry => {
                (131_072, Some(131_072))
            }
            Self::Khatru | Self::KhatruSql | Self::Haven | Self::PurplePages | Self::WotRelay => {
                (512_000, None)
            }
            Self::Pyramid => (512_000, Some(10_000)),
            Self::NostrRsRelay => (262_144, None),
            Self::Nostream | Self::Rnostr => (524_288, Some(524_288)),
            Self::Chorus | Self::ChorusNegentropy => (1_048_576, Some(1_048_576)),
            _ => (usize::MAX, None),
        };
        Behaviour {
            profile: Some(self),
            stated_results_max,
            stated_subscriptions_max,
            message_bytes_max,
            stated_message_bytes_max,
            oversize: if self == Self::Rnostr {
                OversizeResponse::Notice
            } else {
                OversizeResponse::Disconnects
            },
            ..self.quirks()
        }
    }

    /// Quirks observed with `just check-relays` that generic `Behaviour` fields can express.
    fn quirks(self) -> Behaviour {
        let per_second = |burst, refill| {
            Some(EventRate::Bucket { burst, refill, period: Duration::from_secs(1) })
        };
        let plain = Behaviour::default();
        match self {
            Self::Strfry | Self::Strfry111 | Self::StrfryValidating(_) => {
                Behaviour { age_max_s: 3 * YEAR_S, ..plain }
            }
            Self::Nosfry => {
                Behaviour { age_max_s: 3 * YEAR_S, event_rate: per_second(100, 20), ..plain }
            }
            Self::Nostream => Behaviour {
                drops_input_for: Duration::from_millis(5),
                event_rate: Some(EventRate::NOSTREAM),
                ..plain
            },
            Self::NostrSdk => Behaviour { event_rate: per_second(60, 1), ..plain },
            Self::NostrSdkAuthDm => Behaviour {
                kind_rejection: Some(KindRejection::auth_dm()),
                ..Self::NostrSdk.quirks()
            },
            Self::NostrRelayCoreLogins => {
                let rejection = KindRejection {
                    kinds: vec![4],
                    text: "restricted: we can't serve DMs to unauthenticated users, does your client implement NIP-42?",
                    text_after_auth: None,
                    rejects_without_kinds: false,
                    rejects_neg_open: false,
                    rejects_auth: false,
                };
                Behaviour { kind_rejection: Some(rejection), ..plain }
            }
            Self::NostrRelayPy => Behaviour {
                age_max_s: YEAR_S,
                rejects_without_id: true,
                ignores_empty_filter: true,
                ..plain
            },
            _ => plain,
        }
    }
}

/// A rate limiter's usage, and when it was last updated.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RateCounter {
    pub used: f64,
    pub at: Duration,
}

/// A relay's responses to one message, in order.
#[derive(Default)]
pub(super) struct Replies(pub Vec<Reaction>);

impl Replies {
    pub(super) fn send(&mut self, message: &Value) {
        self.0.push(Reaction::Send { lane: String::new(), text: message.to_string() });
    }

    pub(super) fn notice(&mut self, text: &str) {
        self.send(&json!(["NOTICE", text]));
    }

    pub(super) fn closed(&mut self, sub: &SubId, text: &str) {
        self.send(&json!(["CLOSED", sub.as_str(), text]));
    }

    pub(super) fn eose(&mut self, sub: &SubId) {
        self.send(&json!(["EOSE", sub.as_str()]));
    }

    pub(super) fn ok(&mut self, event: &Event, accepted: bool, text: &str) {
        self.send(&json!(["OK", event.id().to_string(), accepted, text]));
    }
}

/// The `OK` flag and message for each reason why a relay doesn't store an event.
pub(super) struct OkResponses {
    pub duplicate: (bool, &'static str),
    pub superseded: (bool, &'static str),
    pub deleted: (bool, &'static str),
}

impl Upstream {
    pub(super) fn greet_as(&mut self, profile: Profile) -> Vec<Reaction> {
        let mut out = Replies::default();
        if matches!(profile, Profile::Nosflare | Profile::Nosfry) {
            self.rate = RateCounter::default();
        }
        if matches!(
            profile,
            Profile::Nostream
                | Profile::Chorus
                | Profile::ChorusNegentropy
                | Profile::Nosflare
                | Profile::NostrRelayCoreLogins
        ) {
            self.challenge_once(&mut out);
        }
        out.0
    }

    pub(super) fn respond_as(&mut self, profile: Profile, message: ClientMsg) -> Vec<Reaction> {
        let mut out = Replies::default();
        if let ClientMsg::Req(_, filters) = &message {
            self.requested.extend(filters.iter().cloned());
        }
        self.neg_opens += u64::from(matches!(message, ClientMsg::NegOpen(..)));
        match profile {
            Profile::Strfry | Profile::Strfry111 | Profile::StrfryValidating(_) => {
                self.respond_as_strfry(profile, message, &mut out);
            }
            Profile::Khatru
            | Profile::KhatruSql
            | Profile::Haven
            | Profile::Pyramid
            | Profile::PurplePages
            | Profile::WotRelay => self.respond_as_khatru(profile, message, &mut out),
            Profile::NostrRsRelay => self.respond_as_nostr_rs_relay(message, &mut out),
            Profile::Nostream => self.respond_as_nostream(message, &mut out),
            Profile::Chorus | Profile::ChorusNegentropy => {
                self.respond_as_chorus(message, &mut out)
            }
            Profile::Zeolite => self.respond_as_zeolite(message, &mut out),
            Profile::Rnostr => self.respond_as_rnostr(message, &mut out),
            Profile::Nosflare => self.respond_as_nosflare(message, &mut out),
            Profile::Nosfry => self.respond_as_nosfry(message, &mut out),
            Profile::NostrSdk | Profile::NostrSdkAuthDm => {
                self.respond_as_nostr_sdk(message, &mut out)
            }
            Profile::NostrRelayCore | Profile::NostrRelayCoreLogins => {
                self.respond_as_nostr_relay_core(message, &mut out)
            }
            Profile::NostrRelayPy => self.respond_as_nostr_relay_py(message, &mut out),
        }
        // Keep responses in order, except haven's `OK`s, since it handles events concurrently.
        for reaction in &mut out.0 {
            if let Reaction::Send { lane, text } = reaction {
                let may_overtake = profile == Profile::Haven && text.starts_with(r#"["OK""#);
                *lane = if may_overtake { text.clone() } else { String::new() };
            }
        }
        out.0
    }

    pub(super) fn challenge_once(&mut self, out: &mut Replies) {
        if !std::mem::replace(&mut self.has_sent_challenge, true) {
            out.send(&json!(["AUTH", self.connections.to_string()]));
        }
    }

    /// The newest matches, and no more than `limit`.
    pub(super) fn newest(&self, filter: &Filter, limit: u64) -> Vec<Event> {
        let mut events = self.store.query(&Filter { limit: None, ..filter.clone() });
        events.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        events
    }

    /// As [`Self::newest`] up to `cap`, but the oldest matches for a filter without a limit.
    pub(super) fn newest_if_limited(&self, filter: &Filter, cap: u64) -> Vec<Event> {
        match filter.limit {
            Some(limit) => self.newest(filter, limit.min(cap)),
            None => self.newest(filter, u64::MAX).into_iter().rev().take(cap as usize).collect(),
        }
    }

    pub(super) fn send_stored(&mut self, sub: &SubId, events: &[Event], out: &mut Replies) {
        self.served += events.len();
        events.iter().for_each(|event| send_event(sub, event, &mut out.0));
    }

    /// Sends stored events and `EOSE`, and keeps the subscription.
    pub(super) fn serve(
        &mut self,
        sub: SubId,
        filters: Vec<Filter>,
        events: &[Event],
        out: &mut Replies,
    ) {
        self.send_stored(&sub, events, out);
        out.eose(&sub);
        self.live.insert(sub, filters);
    }

    pub(super) fn store_event(&mut self, event: &Event, texts: &OkResponses, out: &mut Replies) {
        let (accepted, text) = match self.store.publish(event) {
            Outcome::Stored | Outcome::Ephemeral => {
                self.accepted_bytes += event.record_bytes();
                self.fan_out(event, &mut out.0);
                (true, "")
            }
            Outcome::Duplicate => texts.duplicate,
            Outcome::Superseded => texts.superseded,
            Outcome::Blocked(reason) => return out.ok(event, false, &reason.to_string()),
            _ => texts.deleted,
        };
        out.ok(event, accepted, text);
    }
}

pub(super) fn kinds(filter: &Filter) -> Vec<u16> {
    filter.kinds.iter().flatten().map(|kind| kind.0).collect()
}

pub(super) fn is_only_private(filter: &Filter) -> bool {
    filter.kinds.is_some() && kinds(filter).into_iter().all(is_private)
}

pub(super) fn is_private(kind: u16) -> bool {
    super::PRIVATE_KINDS.contains(&kind)
}
