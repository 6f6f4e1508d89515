//! Derives a mirror's result and findings from its observations.
//!
//! Other components only add [`Observation`]s to the [`Evidence`]. [`conclude`] alone decides
//! whether the mirror is complete, and what to report.

use std::collections::{BTreeMap, BTreeSet};

use zeolite_client::{Refusal, Refused, UploadOutcome};
use zeolite_proto::{EventId, Kind};

use super::cause::Cause;
use super::progress::{End, Finding};
use crate::machine::plan::scope::Scope;
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::SyncSubject;
use crate::settings::{Direction, Mode, Settings};

/// Maximum observations retained per cause. Further ones are only counted.
const EXAMPLES_MAX: usize = 10;

pub(in crate::machine) const LOCAL_REJECTIONS: [Cause; 2] = [Cause::RefusedHere, Cause::Protected];
pub(in crate::machine) const UPLOAD_REJECTIONS: [Cause; 3] =
    [Cause::RefusedThere, Cause::TooLarge, Cause::ProtectedThere];

/// Why pagination cannot read a span completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum PagingFlaw {
    /// More events share one second than fit in a page.
    Dense,
    IgnoresUntil,
    /// The relay returns different results for identical requests.
    Unsteady,
    /// Pages are empty because the relay hides all their events.
    Hidden,
    /// The relay returns nothing for the filter, but returns events for a narrower one.
    OnlyNarrow,
}

/// A fact about either side that may affect the result. Strings usually quote the relay's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Observation {
    /// The upstream rejected every variant of the request for this span.
    Refused {
        span: Span,
        text: String,
    },
    DeletionsRefused(String),
    /// The upstream rejects these kinds, and serves the others.
    KindsRefused {
        kinds: BTreeSet<Kind>,
        text: String,
    },
    /// The rejected kinds include public mentions of a collector's people.
    MentionsRefused,
    /// The upstream reported, with this message, that it omitted events requiring authentication.
    Redacted(String),
    /// Pagination could not read this span completely.
    Unread {
        span: Span,
        flaw: PagingFlaw,
    },
    /// The sets still differ after this many rounds without progress.
    StillDiffers {
        span: Span,
        rounds: u32,
    },
    NoNegentropy(Refused),
    /// This single second holds more events than one side will reconcile.
    SecondTooLarge {
        second: u64,
        text: String,
    },
    /// The NIP-77 set is inconsistent with the `REQ` results.
    Contradicted(String),
    /// This many events were listed but not served.
    Withheld(u64),
    AuthRequired(String),
    LoginRefused(String),
    /// Events were read without authentication.
    Anonymous,
    /// The upstream serves none of other people's private events to the mirror's key.
    Unprivileged,
    /// The upstream rejects the gift wraps of a collector's people.
    PrivateRefused(String),
    /// The upstream returned at least one event, which cancels `ReturnedNothing`.
    ReturnedEvents,
    ReturnedNothing,
    /// Previously synced spans were only sampled, not reread in full.
    Rescanned,
    LocalFailed(String),
    LiveRefused(String),
    /// The live subscription got no response, or missed a new event that a catch-up found.
    LiveSilent,
    /// A live event was dropped, and no audit will recover it.
    LiveDropped,
    TooLarge {
        id: EventId,
        bytes: usize,
    },
    /// An upload failed with an error.
    NotAccepted {
        id: EventId,
        text: String,
    },
    /// The receiving relay rejected an upload.
    RefusedThere(String),
    /// The local side has rejected an event because it is protected (NIP-70).
    Protected,
    /// A local event is not uploaded because it is protected.
    ProtectedThere,
    /// The local store's policy rejected an event.
    RefusedHere(String),
}

impl Observation {
    /// The observation for an upload outcome, if it affects the result.
    pub(in crate::machine) fn of_upload(id: EventId, outcome: UploadOutcome) -> Option<Self> {
        match outcome {
            UploadOutcome::Refused(text) => Some(Self::RefusedThere(text)),
            UploadOutcome::TooLarge { bytes, .. } => Some(Self::TooLarge { id, bytes }),
            UploadOutcome::Failed(text) => Some(Self::NotAccepted { id, text }),
            UploadOutcome::Barred(text) => Some(Self::AuthRequired(text)),
            _ => None,
        }
    }

    fn cause(&self) -> Option<Cause> {
        Some(match self {
            Self::Refused { .. } => Cause::Refused,
            Self::DeletionsRefused(_) => Cause::NoDeletions,
            Self::KindsRefused { .. } => Cause::RefusedKinds,
            Self::MentionsRefused => Cause::InboxUnread,
            Self::Unread { flaw: PagingFlaw::Dense, .. } => Cause::DenseSecond,
            Self::Unread { flaw: PagingFlaw::IgnoresUntil, .. } => Cause::IgnoresUntil,
            Self::Unread { flaw: PagingFlaw::Unsteady, .. } | Self::StillDiffers { .. } => {
                Cause::Unsteady
            }
            Self::Unread { flaw: PagingFlaw::Hidden | PagingFlaw::OnlyNarrow, .. } => {
                Cause::EmptyAnswers
            }
            Self::NoNegentropy(_) => Cause::NoNegentropy,
            Self::SecondTooLarge { .. } => Cause::LargeSet,
            Self::Contradicted(_) => Cause::Contradicted,
            Self::Withheld(_) | Self::Redacted(_) => Cause::Withheld,
            Self::AuthRequired(_) | Self::LoginRefused(_) => Cause::Login,
            Self::Anonymous | Self::Unprivileged | Self::PrivateRefused(_) => Cause::PrivateKinds,
            Self::ReturnedEvents => return None,
            Self::ReturnedNothing => Cause::NothingShown,
            Self::Rescanned => Cause::PastNotRead,
            Self::LocalFailed(_) => Cause::LocalFailure,
            Self::LiveRefused(_) | Self::LiveSilent | Self::LiveDropped => Cause::NotLive,
            Self::TooLarge { .. } => Cause::TooLarge,
            Self::NotAccepted { .. } => Cause::NotAccepted,
            Self::RefusedThere(_) => Cause::RefusedThere,
            Self::ProtectedThere => Cause::ProtectedThere,
            Self::Protected => Cause::Protected,
            Self::RefusedHere(_) => Cause::RefusedHere,
        })
    }

    /// The number of events, seconds or spans affected.
    fn count(&self) -> u64 {
        if let Self::Withheld(events) = self { *events } else { 1 }
    }
}

/// The observations of one cause.
#[derive(Clone, Debug, Default)]
struct CauseObservations {
    /// The first few distinct observations.
    examples: Vec<Observation>,
    count: u64,
}

#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Evidence {
    observed: BTreeMap<Cause, CauseObservations>,
    has_events: bool,
    is_changed: bool,
}

impl Evidence {
    pub(in crate::machine) fn add(&mut self, observation: Observation) {
        self.add_times(observation, 1);
    }

    pub(in crate::machine) fn add_times(&mut self, observation: Observation, times: u64) {
        let Some(cause) = observation.cause() else {
            self.has_events = true;
            return;
        };
        self.is_changed = true;
        let observed = self.observed.entry(cause).or_default();
        if let Observation::KindsRefused { kinds: further, .. } = &observation
            && let [Observation::KindsRefused { kinds, .. }] = &mut observed.examples[..]
        {
            return kinds.extend(further);
        }
        let is_repeated = observed.examples.contains(&observation);
        let counts_events = matches!(
            cause,
            Cause::Withheld
                | Cause::RefusedThere
                | Cause::Protected
                | Cause::ProtectedThere
                | Cause::RefusedHere
        );
        if !is_repeated || counts_events {
            observed.count += times * observation.count();
        }
        if !is_repeated && observed.examples.len() < EXAMPLES_MAX {
            observed.examples.push(observation);
        }
    }

    /// Clears the observations that a new catch-up would make again. Those about rejected or failed
    /// events are retained, because not every catch-up retries them.
    pub(in crate::machine) fn begin_catch_up(&mut self) {
        let lasting =
            [&LOCAL_REJECTIONS[..], &UPLOAD_REJECTIONS, &[Cause::NotAccepted, Cause::PrivateKinds]]
                .concat();
        self.observed.retain(|cause, _| lasting.contains(cause));
    }

    pub(in crate::machine) fn forget(&mut self, cause: Cause) {
        self.observed.remove(&cause);
    }

    /// Takes back the observations of this many events, which are going to be transferred again.
    pub(in crate::machine) fn subtract(&mut self, cause: Cause, events: u64) {
        match self.observed.get_mut(&cause) {
            Some(observed) if observed.count > events => observed.count -= events,
            _ => self.forget(cause),
        }
    }

    pub(in crate::machine) fn forget_all<const N: usize>(&mut self, causes: [Cause; N]) {
        self.observed.retain(|cause, _| !causes.contains(cause));
    }

    pub(in crate::machine) fn mark_changed(&mut self) {
        self.is_changed = true;
    }

    /// Whether something was added since the last call.
    pub(in crate::machine) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    pub(in crate::machine) fn first(&self, cause: Cause) -> Option<&Observation> {
        self.examples(cause).first()
    }

    pub(in crate::machine) fn count(&self, cause: Cause) -> u64 {
        self.observed.get(&cause).map_or(0, |observed| observed.count)
    }

    fn examples(&self, cause: Cause) -> &[Observation] {
        self.observed.get(&cause).map_or(&[], |observed| &observed.examples)
    }
}

/// Returns the mirror's result and its findings, most severe first.
pub(in crate::machine) fn conclude(
    settings: &Settings,
    subject: SyncSubject,
    scope: &Scope,
    evidence: &Evidence,
) -> (End, Vec<Finding>) {
    let is_worth_telling = |cause: Cause| match cause {
        Cause::NoNegentropy | Cause::LargeSet => settings.mode == Mode::Negentropy,
        Cause::PrivateKinds => settings.dir.is_down() && scope.has_private_kinds(),
        // Many relays in a person's relay list have none of their events.
        Cause::NothingShown if subject == SyncSubject::People => false,
        Cause::NothingShown => settings.dir.is_down() && !evidence.has_events,
        _ => true,
    };
    let observed = evidence.observed.iter().filter(|(cause, _)| is_worth_telling(**cause));
    let mut findings: Vec<Finding> =
        observed.map(|(cause, observed)| describe(*cause, observed, settings, subject)).collect();
    if subject == SyncSubject::Filters && settings.dir != Direction::Up && scope.lacks_deletions() {
        let what = "deletions are not copied, since the filter's kinds leave out 5".to_owned();
        let advice = "add 5 to the kinds, or events that their authors delete stay here";
        findings.push(Finding::new(Cause::NoDeletions, false, 1, what, advice));
    }
    findings.sort_by_key(|finding| !finding.is_failure);
    (end(settings, evidence, &findings), findings)
}

fn end(settings: &Settings, evidence: &Evidence, findings: &[Finding]) -> End {
    let Some(gravest) = findings.first().filter(|finding| finding.is_failure) else {
        return if settings.dry_run { End::DryRun } else { End::Converged };
    };
    let logins = evidence.examples(Cause::Login);
    let refused = logins.iter().find(|login| matches!(login, Observation::LoginRefused(_)));
    match refused.or(evidence.examples(gravest.cause).first()) {
        Some(
            Observation::AuthRequired(text)
            | Observation::LoginRefused(text)
            | Observation::NoNegentropy(Refused { kind: Refusal::Auth, text }),
        ) => match settings.auth_key_file {
            Some(_) => End::LoginRefused(text.clone()),
            None => End::AuthRequired(text.clone()),
        },
        Some(Observation::NoNegentropy(refused)) => End::NegentropyRefused(refused.text.clone()),
        Some(Observation::LocalFailed(text)) => End::LocalFailed(text.clone()),
        _ => End::Incomplete(gravest.what.clone()),
    }
}

fn describe(
    cause: Cause,
    CauseObservations { examples, count }: &CauseObservations,
    settings: &Settings,
    subject: SyncSubject,
) -> Finding {
    let is_failure = match cause {
        // In other modes, the mirror has fallen back to pagination.
        Cause::Contradicted => settings.mode == Mode::Negentropy,
        Cause::NotLive => settings.live_only,
        _ => cause < Cause::Contradicted,
    };
    let events = if *count == 1 { "1 event".to_owned() } else { format!("{count} events") };
    let what = match cause {
        Cause::Withheld if matches!(examples[0], Observation::Redacted(_)) => {
            message_for(&examples[0])
        }
        Cause::Withheld => format!("the upstream withholds {events} that it lists"),
        Cause::TooLarge => {
            let names: Vec<String> = examples.iter().map(message_for).collect();
            format!("skipped {events} above the other relay's limit: {}", names.join(", "))
        }
        Cause::RefusedThere => format!("could not upload {events}: {}", message_for(&examples[0])),
        Cause::Protected => {
            format!("the copy lacks {events} that only the author may publish (NIP-70)")
        }
        Cause::ProtectedThere => {
            format!("did not upload {events} that only the author may publish (NIP-70)")
        }
        Cause::RefusedHere => {
            format!("the local rules reject {events}: {}", message_for(&examples[0]))
        }
        Cause::PrivateKinds => message_for(&examples[examples.len() - 1]),
        _ if *count > 1 => {
            format!("{} (and {} more of this kind)", message_for(&examples[0]), count - 1)
        }
        _ => message_for(&examples[0]),
    };
    let advice = match examples[0] {
        Observation::Redacted(_) => {
            "if the copy will not be publicly readable, pass --auth-key-file with a key that may \
             read them, or import an export of that relay"
        }
        Observation::Protected if subject == SyncSubject::People => {
            "to keep an author's protected events, name that author in --people"
        }
        _ => advice(cause, settings),
    };
    Finding::new(cause, is_failure, *count, what, advice)
}

fn message_for(observation: &Observation) -> String {
    match observation {
        Observation::Refused { span, text } => {
            format!("{span} may be missing: the upstream rejects the request with \"{text}\"")
        }
        Observation::DeletionsRefused(text) => {
            format!("deletions are not copied: the upstream rejects the request with \"{text}\"")
        }
        Observation::KindsRefused { kinds, text } => {
            let numbers: Vec<String> = kinds.iter().map(|kind| kind.0.to_string()).collect();
            let numbers = numbers.join(", ");
            format!(
                "events of kind {numbers} are not read: the upstream rejects them with \"{text}\""
            )
        }
        Observation::MentionsRefused => "it rejects requests for some kinds of mentions".into(),
        Observation::Redacted(text) => format!("the upstream withholds events: \"{text}\""),
        Observation::Unread { span, flaw } => {
            let why = match flaw {
                PagingFlaw::Dense => "that second holds more events than a page",
                PagingFlaw::IgnoresUntil => {
                    "the upstream ignores `until`, so that no page begins there"
                }
                PagingFlaw::Unsteady => "the upstream gives different answers to the same request",
                PagingFlaw::Hidden => {
                    "the upstream fills whole pages there with events that it hides"
                }
                PagingFlaw::OnlyNarrow => {
                    "the upstream shows nothing for this filter, and events for a narrower one"
                }
            };
            format!("{span} may be missing: {why}")
        }
        Observation::StillDiffers { span, rounds } => {
            format!("{span} still differ after {rounds} comparisons")
        }
        Observation::NoNegentropy(Refused { text, .. }) => {
            format!("the upstream does not reconcile: \"{text}\"")
        }
        Observation::SecondTooLarge { second, text } => {
            format!("{} cannot be compared: \"{text}\"", Span::second(*second))
        }
        Observation::Contradicted(how) => {
            format!("the upstream's NIP-77 sets are incomplete: {how}")
        }
        Observation::AuthRequired(text) => format!("the relay requires authentication: \"{text}\""),
        Observation::LoginRefused(text) => format!("the relay rejects the key: \"{text}\""),
        Observation::Anonymous => {
            "the relay may keep direct messages (kinds 4 and 1059) private".into()
        }
        Observation::Unprivileged => {
            "the copy lacks the direct messages (kinds 4 and 1059) of other people, if the \
             upstream has any: it shows none to this key"
                .into()
        }
        Observation::PrivateRefused(text) => format!("requests for gift wraps fail: \"{text}\""),
        Observation::ReturnedNothing => "the upstream returned no events".into(),
        Observation::Rescanned => {
            "what was read before was only sampled, so back-dated events may be missing".into()
        }
        Observation::LocalFailed(text) => format!("the local side has failed: {text}"),
        Observation::LiveRefused(text) => format!("the live subscription is rejected: \"{text}\""),
        Observation::LiveSilent => "the relay sends nothing on the live subscription".into(),
        Observation::LiveDropped => "new events came faster than they could be passed on".into(),
        Observation::TooLarge { id, bytes } => format!("{id} ({bytes} bytes)"),
        Observation::NotAccepted { id, text } => {
            format!("the event {id} was not accepted: \"{text}\"")
        }
        Observation::RefusedThere(text) | Observation::RefusedHere(text) => format!("\"{text}\""),
        Observation::Withheld(_)
        | Observation::ReturnedEvents
        | Observation::Protected
        | Observation::ProtectedThere => String::new(),
    }
}

fn advice(cause: Cause, settings: &Settings) -> &'static str {
    match cause {
        Cause::Login if settings.auth_key_file.is_some() => {
            "use a key that the relay accepts; if it accepts none, which is strfry's default, omit \
             --auth-key-file"
        }
        Cause::Login => {
            "if the relay accepts your key and the copy will not be publicly readable, pass \
             --auth-key-file; otherwise copy only public \
             kinds, or import its export (with auth.members_only set, if that relay is private)"
        }
        Cause::Contradicted if settings.mode != Mode::Negentropy => {
            "nothing to do: pagination is used instead; --full tries NIP-77 again"
        }
        Cause::NoNegentropy | Cause::LargeSet | Cause::Contradicted => {
            "omit --mode negentropy to allow pagination"
        }
        Cause::LocalFailure if settings.down_plugin.as_ref().is_some_and(|it| it != "none") => {
            "make sure that the down_plugin program answers every event and that the disk is not \
             full, and run the mirror again"
        }
        Cause::LocalFailure => {
            "check its log, free up disk space if it is full, and run the mirror again"
        }
        Cause::Refused => {
            "try again later, or with a filter that names kinds and authors that the relay serves"
        }
        Cause::IgnoresUntil | Cause::DenseSecond if settings.mode == Mode::Req => {
            "leave out --mode req, since NIP-77 needs no pages; or mirror fewer kinds or authors at a time"
        }
        Cause::IgnoresUntil | Cause::DenseSecond => {
            "mirror fewer kinds or authors at a time, or import an export of that relay"
        }
        Cause::Unsteady => "run the mirror again: each run adds what it is shown",
        Cause::EmptyAnswers | Cause::NothingShown => {
            "if it has events, name kinds and authors in the filter: some relays ignore broad ones"
        }
        Cause::NotAccepted => "run the mirror again when that relay has recovered",
        Cause::NotLive if settings.live_only => "run the mirror once without --live-only",
        Cause::NotLive => "nothing is lost: new events come with each comparison",
        Cause::TooLarge => "raise that relay's message size limit, then retry them with --full",
        Cause::RefusedThere => "change the rules that reject them, then retry them with --full",
        Cause::Withheld => "if they are direct messages, import an export of that relay",
        Cause::PrivateKinds => {
            "to copy them all, import the relay's export; a zeolite relay also serves them to the \
             keys in its auth.privileged_pubkeys"
        }
        Cause::NoDeletions => "mirror kind 5 from another relay, or deleted events stay here",
        Cause::RefusedKinds => {
            "copy these kinds from another relay, or leave them out of the filter"
        }
        Cause::ProtectedThere => "have the authors publish their protected events to that relay",
        Cause::PastNotRead => "--full reads everything again",
        Cause::Protected => {
            "back them up with --people and --db; or, if you operate that relay, add --trust and copy \
             into a store (--db) that is not served publicly"
        }
        Cause::RefusedHere => {
            "change those rules (--all-authors lifts policy.authors_only), then retry with --full"
        }
        // These causes are reported outside the machine, with their own advice.
        Cause::NotRestored
        | Cause::OnNoRelay
        | Cause::HeldBack
        | Cause::UncheckedVersions
        | Cause::MaybeWithdrawn
        | Cause::PersonUnread
        | Cause::InboxUnread
        | Cause::RelayUnread
        | Cause::FollowsUnread
        | Cause::BlockListUnread
        | Cause::MembersOnly
        | Cause::PublicOnly
        | Cause::PrivateHeldBack
        | Cause::ShrunkList => "",
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::Filter;

    use super::*;

    fn conclude_from(settings: &Settings, observations: &[Observation]) -> (End, Vec<Cause>) {
        let mut evidence = Evidence::default();
        observations.iter().cloned().for_each(|observation| evidence.add(observation));
        let (end, findings) =
            conclude(settings, SyncSubject::Filters, &Scope::new(settings), &evidence);
        (end, findings.iter().map(|finding| finding.cause).collect())
    }

    #[test]
    fn mirror_succeeds_only_if_all_differences_are_explained() {
        let id = EventId([7; 32]);
        let unread = |flaw| Observation::Unread { span: Span::ALL, flaw };
        for (observation, is_success) in [
            (Observation::Refused { span: Span::ALL, text: "no".into() }, false),
            (unread(PagingFlaw::Dense), false),
            (unread(PagingFlaw::IgnoresUntil), false),
            (unread(PagingFlaw::Unsteady), false),
            (unread(PagingFlaw::Hidden), false),
            (unread(PagingFlaw::OnlyNarrow), false),
            (Observation::StillDiffers { span: Span::ALL, rounds: 12 }, false),
            (Observation::AuthRequired("auth-required".into()), false),
            (Observation::LoginRefused("no".into()), false),
            (Observation::LocalFailed("full".into()), false),
            (Observation::NotAccepted { id, text: "error".into() }, false),
            (Observation::Contradicted("cut".into()), true),
            (Observation::Withheld(3), true),
            (Observation::KindsRefused { kinds: [Kind(7)].into(), text: "kind 7".into() }, true),
            (Observation::Redacted("auth-required".into()), true),
            (Observation::TooLarge { id, bytes: 200_000 }, true),
            (Observation::RefusedThere("blocked".into()), true),
            (Observation::Anonymous, true),
            (Observation::Unprivileged, true),
            (Observation::Protected, true),
            (Observation::RefusedHere("blocked".into()), true),
            (Observation::ReturnedNothing, true),
            (Observation::Rescanned, true),
        ] {
            let (end, causes) =
                conclude_from(&Settings::default(), std::slice::from_ref(&observation));
            assert_eq!(end.is_success(), is_success, "{observation:?}");
            assert_eq!(Some(causes[0]), observation.cause());
        }
    }

    #[test]
    fn negentropy_problems_are_failures_only_in_negentropy_mode() {
        let strict = Settings { mode: Mode::Negentropy, ..Settings::default() };
        let refused = [Observation::NoNegentropy(Refused::new(Refusal::Final, "off"))];
        assert_eq!(conclude_from(&Settings::default(), &refused), (End::Converged, vec![]));
        assert_eq!(conclude_from(&strict, &refused).0, End::NegentropyRefused("off".into()));
        assert!(!conclude_from(&strict, &[Observation::Contradicted("cut".into())]).0.is_success());
    }

    #[test]
    fn private_kind_and_deletion_findings_depend_on_filter_kinds() {
        for (filter, expected) in [
            ("{}", &[Cause::PrivateKinds][..]),
            (r#"{"kinds":[1,5]}"#, &[]),
            (r#"{"kinds":[1]}"#, &[Cause::NoDeletions]),
            (r#"{"kinds":[20001]}"#, &[]),
            (r#"{"kinds":[5,1059]}"#, &[Cause::PrivateKinds]),
            (r#"{"kinds":[5,30078]}"#, &[Cause::PrivateKinds]),
        ] {
            let filter = Filter::from_json(filter).expect("a filter");
            let settings = Settings { filter, ..Settings::default() };
            assert_eq!(conclude_from(&settings, &[Observation::Anonymous]).1, expected);
        }
    }
}
