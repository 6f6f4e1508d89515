//! What one machine has observed about the two sides. Its components only add [`Observation`]s.

use std::collections::{BTreeMap, BTreeSet};

use zeolite_client::{Refused, UploadOutcome};
use zeolite_proto::{EventId, Kind};

use super::cause::Cause;
use crate::machine::plan::span::Span;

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
    /// The relay returns nothing, not even events that it has served or listed.
    Silent,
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
    /// A relay does not serve this private kind, which the user has asked for.
    PrivateUnread(Kind),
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
    /// A `live_only` mirror has not passed on the events of this period.
    LiveGap {
        span: Span,
        why: String,
    },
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

    pub(super) fn cause(&self) -> Option<Cause> {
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
            Self::Unread {
                flaw: PagingFlaw::Hidden | PagingFlaw::OnlyNarrow | PagingFlaw::Silent,
                ..
            } => Cause::EmptyAnswers,
            Self::NoNegentropy(_) => Cause::NoNegentropy,
            Self::SecondTooLarge { .. } => Cause::LargeSet,
            Self::Contradicted(_) => Cause::Contradicted,
            Self::Withheld(_) | Self::Redacted(_) => Cause::Withheld,
            Self::AuthRequired(_) | Self::LoginRefused(_) => Cause::Login,
            Self::Anonymous | Self::Unprivileged | Self::PrivateRefused(_) => Cause::PrivateKinds,
            Self::PrivateUnread(_) => Cause::PrivateUnread,
            Self::ReturnedEvents => return None,
            Self::ReturnedNothing => Cause::NothingShown,
            Self::Rescanned => Cause::PastNotRead,
            Self::LocalFailed(_) => Cause::LocalFailure,
            Self::LiveRefused(_) | Self::LiveSilent | Self::LiveDropped | Self::LiveGap { .. } => {
                Cause::NotLive
            }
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
    /// Whether pagination has returned an event.
    pub(super) has_events: bool,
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

    /// The causes that have been observed, in the order of their table.
    pub(super) fn causes(&self) -> impl Iterator<Item = Cause> {
        self.observed.keys().copied()
    }

    pub(super) fn examples(&self, cause: Cause) -> &[Observation] {
        self.observed.get(&cause).map_or(&[], |observed| &observed.examples)
    }
}
