//! Checks whether the mirror can read the private events that the user asked for.
//!
//! A relay silently leaves them out of a response that has other events, but rejects a request that
//! can match nothing else. So each wanted kind is requested on its own. Once authenticated, the mirror
//! asks for a stranger's events, so that the result does not depend on whether the relay has any.

use std::collections::{BTreeSet, VecDeque};

use zeolite_client::{Refusal, is_common};
use zeolite_proto::{Event, Filter, Kind, PubKey, TagValue};

use super::Context;
use crate::machine::interface::Side;
use crate::machine::peer::{Peer, ProbeResult};
use crate::machine::plan::scope::{Scope, private_part};
use crate::machine::plan::strategy::{KeyUse, SyncSubject};
use crate::machine::results::cause::Cause;
use crate::machine::results::evidence::Observation;
use crate::settings::Settings;

/// How many of the newest private messages to inspect.
const SAMPLE_EVENTS: u64 = 20;

/// How many of a filter's kinds are tested only because the relay has sent a challenge.
const UNUSUAL_KINDS_MAX: usize = 8;

/// The x coordinate of secp256k1's generator: a valid pubkey that nobody uses.
const STRANGER: &str = "79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";

/// A message and a draft. If a relay serves both, the other kinds that `private` implies are not tested.
const TELLTALE_KINDS: [Kind; 2] = [Kind::GIFT_WRAP, Kind(31_234)];

#[derive(Debug)]
enum Question {
    /// Are there messages of other people among the newest matches?
    Sample(Filter),
    /// Does the relay serve a kind that a filter names?
    Named(Kind),
    /// Does it serve a kind that a filter without `kinds` covers, in a run with `private`?
    Implied(Kind),
}

#[derive(Debug, Default)]
pub(super) struct PrivilegeCheck {
    waiting: VecDeque<(Side, Question)>,
    asked: Option<(Side, Question)>,
}

impl PrivilegeCheck {
    pub(super) fn new(settings: &Settings, scope: &Scope, ctx: &Context<'_>) -> Self {
        let mut check = Self::default();
        if settings.dir.is_down() {
            let copies_history =
                ctx.strategy.subject == SyncSubject::Filters && !settings.live_only;
            if ctx.peer.is_logged_in() && copies_history {
                let is_broad =
                    |it: &&Filter| it.ids.is_none() && it.authors.is_none() && it.tags.is_empty();
                let sample = scope.requested().filter(is_broad).find_map(private_part);
                check.waiting.extend(sample.map(|filter| (Side::From, Question::Sample(filter))));
            }
            let questions = questions(settings, scope, ctx.peer, ctx);
            check.waiting.extend(questions.into_iter().map(|it| (Side::From, it)));
        }
        if let Some(into) = ctx.into.as_ref().filter(|_| settings.dir.is_up()) {
            let questions = questions(settings, scope, &into.peer, ctx);
            check.waiting.extend(questions.into_iter().map(|it| (Side::Into, it)));
        }
        check
    }

    /// Sends the next probe. Returns true once all have their result.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        // The end of the last comparison cancels any probe of the `--into` relay.
        if let Some(asked) = self.asked.take_if(|(side, _)| ctx.peer_of(*side).probe.is_idle()) {
            self.waiting.push_front(asked);
        }
        while self.asked.is_none() {
            let Some((side, question)) = self.waiting.pop_front() else { return true };
            let filter = match question {
                Question::Sample(ref filter) => filter.clone().limit(SAMPLE_EVENTS),
                Question::Implied(kind)
                    if !TELLTALE_KINDS.contains(&kind)
                        && ctx.evidence.count(Cause::PrivateUnread) == 0 =>
                {
                    continue;
                }
                Question::Named(kind) | Question::Implied(kind) => {
                    let filter = Filter::new().kinds([kind.0]).limit(1);
                    match PubKey::from_hex(STRANGER) {
                        Ok(key) if ctx.peer_of(side).is_logged_in() => {
                            filter.authors([key]).tag('p', [key])
                        }
                        _ => filter,
                    }
                }
            };
            match &mut ctx.into {
                Some(into) if side == Side::Into => into.probe(filter),
                _ => ctx.peer.probe(filter),
            }
            self.asked = Some((side, question));
        }
        false
    }

    pub(super) fn handle_probe(&mut self, probed: &ProbeResult, ctx: &mut Context<'_>) {
        let Some((side, question)) = self.asked.take() else { return };
        // A rejection is an answer here, not a fault.
        ctx.peer_of(side).client.take_trouble();
        let login = ctx.peer_of(side).login_key();
        match question {
            Question::Sample(_) => {
                let is_of_others = |event: &Event| login.is_some_and(|key| !concerns(event, key));
                if probed.iter().flatten().any(is_of_others) {
                    self.waiting.retain(|it| !matches!(it, (Side::From, Question::Implied(_))));
                } else {
                    ctx.evidence.add(Observation::Unprivileged);
                }
            }
            Question::Named(kind) | Question::Implied(kind) => {
                let is_named = matches!(question, Question::Named(_));
                let is_unread = match probed {
                    Err(refused) if refused.kind == Refusal::Auth => true,
                    Ok(events) if !events.is_empty() => false,
                    _ => (is_named && is_refused(kind, ctx)) || seems_withheld(kind, side, ctx),
                };
                if is_unread {
                    ctx.evidence.add(Observation::PrivateUnread(kind));
                }
            }
        }
    }
}

/// The kinds that the user wants from this peer, and that it may keep private.
fn questions(settings: &Settings, scope: &Scope, peer: &Peer, ctx: &Context<'_>) -> Vec<Question> {
    let is_for_people = ctx.strategy.subject == SyncSubject::People;
    let has_other_lane = ctx.strategy.key_use == KeyUse::PublicLane { has_private_lane: true };
    // A collector's key is meant to read only the events of its owner.
    if is_for_people && (peer.is_logged_in() || has_other_lane) {
        return Vec::new();
    }
    let is_wanted =
        |kind: &Kind| scope.admits(*kind) && !(kind.is_ephemeral() && settings.is_one_shot());
    let is_of_others =
        |filter: &&Filter| peer.login_key().is_none_or(|key| !is_only_about(filter, key));
    let filters = || settings.all_filters().iter().filter(is_of_others);

    let named: BTreeSet<Kind> =
        filters().flat_map(|it| it.kinds.iter().flatten()).copied().filter(is_wanted).collect();
    let (mut kinds, others): (Vec<_>, Vec<_>) =
        named.into_iter().partition(|it| it.may_be_private());
    // An operator can make any kind private, and naming one then triggers a challenge.
    if peer.has_challenged && !is_for_people && ctx.evidence.count(Cause::Login) == 0 {
        let unusual = others.into_iter().filter(|kind| kind.is_confidential() || !is_common(*kind));
        kinds.extend(unusual.take(UNUSUAL_KINDS_MAX));
    }

    let mut implied = Vec::new();
    if settings.sends_private()
        && !has_other_lane
        && filters().any(|it| it.kinds.is_none() && it.ids.is_none())
    {
        let stored = Kind::all_that(Kind::may_be_private).filter(|kind| !kind.is_ephemeral());
        implied.extend(stored.filter(|kind| is_wanted(kind) && !kinds.contains(kind)));
        implied.sort_by_key(|kind| !TELLTALE_KINDS.contains(kind));
    }
    kinds
        .into_iter()
        .map(Question::Named)
        .chain(implied.into_iter().map(Question::Implied))
        .collect()
}

/// Whether the catch-up's own requests for this private kind were rejected.
fn is_refused(kind: Kind, ctx: &Context<'_>) -> bool {
    let refused = ctx.evidence.first(Cause::RefusedKinds);
    kind.may_be_private()
        && ctx.strategy.subject == SyncSubject::Filters
        && matches!(refused, Some(Observation::KindsRefused { kinds, .. }) if kinds.contains(&kind))
}

/// Whether a relay that shows no message of this kind is known to hold some events back.
fn seems_withheld(kind: Kind, side: Side, ctx: &mut Context<'_>) -> bool {
    let has_withheld = ctx.evidence.count(Cause::Withheld) > 0;
    let is_unprivileged = ctx.evidence.count(Cause::PrivateKinds) > 0;
    let peer = ctx.peer_of(side);
    kind.is_private_message()
        && (is_unprivileged || !peer.is_logged_in())
        && (has_withheld || peer.has_auth_hint || peer.client.redaction().is_some())
}

/// Whether an event is from or to `key`.
fn concerns(event: &Event, key: PubKey) -> bool {
    let hex = key.to_string();
    event.pubkey() == key || event.tag_values("p").any(|named| named == hex)
}

/// Whether a filter matches only events from or to `key`.
fn is_only_about(filter: &Filter, key: PubKey) -> bool {
    filter.authors.as_deref() == Some(&[key])
        || filter.tags.iter().any(|tag| tag.letter == b'p' && *tag.values == [TagValue::Hex(key.0)])
}
