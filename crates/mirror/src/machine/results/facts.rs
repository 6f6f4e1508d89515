//! Says what a machine's observations mean for the events that the user asked for.

use zeolite_client::{Refusal, Refused};

use super::cause::Cause;
use super::evidence::{Evidence, Observation};
use super::messages;
use super::progress::{End, Finding};
use super::verdict::Fact;
use crate::machine::plan::scope::Scope;
use crate::machine::plan::strategy::{KeyUse, Strategy, SyncSubject};
use crate::settings::{Direction, Mode, Settings};

/// A machine's task, and what it has observed.
pub(in crate::machine) struct Run<'a> {
    pub settings: &'a Settings,
    pub strategy: &'a Strategy,
    pub scope: &'a Scope,
    pub evidence: &'a Evidence,
}

impl Run<'_> {
    /// `ended` is set if the machine was stopped, or has given up.
    pub(in crate::machine) fn facts(&self, ended: Option<End>) -> Vec<Fact> {
        let Self { settings, strategy, scope, evidence } = self;
        let mut findings: Vec<_> = evidence.causes().filter_map(|it| self.finding(it)).collect();
        let downloads_filters =
            strategy.subject == SyncSubject::Filters && settings.dir != Direction::Up;
        if downloads_filters && scope.lacks_deletions() {
            findings.push(messages::filter_lacks_deletions());
        }
        match strategy.key_use {
            KeyUse::OnlyToWrite => findings.push(messages::key_only_writes()),
            // An upstream may also hide events without saying so.
            KeyUse::PublicLane { .. } if evidence.count(Cause::Login) == 0 => {
                findings.push(messages::public_lane());
            }
            _ => {}
        }
        let ended = ended.or_else(|| self.error(&findings));
        let fact = |finding: Finding| match finding.cause {
            // The people's other events have been read, and only the collector knows whose relay this is.
            Cause::PrivateUnread if strategy.subject == SyncSubject::People => {
                Fact::Optional(finding)
            }
            _ => Fact::Missing(finding),
        };
        findings.into_iter().map(fact).chain(ended.map(Fact::Ended)).collect()
    }

    /// `None` if nothing is missing for this cause, or if another lane makes up for it.
    fn finding(&self, cause: Cause) -> Option<Finding> {
        let Self { settings, strategy, scope, evidence } = self;
        let finding = messages::describe(cause, evidence, settings, strategy.subject, scope);
        let is_relevant = match (cause, strategy.key_use) {
            (Cause::Login, KeyUse::PublicLane { .. }) => return Some(messages::members_only()),
            (Cause::PrivateUnread, KeyUse::PublicLane { .. }) => {
                return Some(Finding { advice: messages::KINDS_PUBLIC_HERE_ADVICE, ..finding });
            }
            (Cause::Login | Cause::PrivateUnread, KeyUse::OnlyToWrite) => {
                return Some(Finding { advice: messages::KEY_NOT_SHOWN_ADVICE, ..finding });
            }
            (Cause::NotLive, KeyUse::PrivateLane) => {
                return Some(Finding { cause: Cause::PrivateKinds, ..finding });
            }
            // In other modes, the mirror has fallen back to pagination.
            (Cause::NoNegentropy | Cause::LargeSet, _) => settings.mode == Mode::Negentropy,
            (Cause::PrivateKinds, KeyUse::OnlyToWrite)
            | (Cause::PrivateKinds, KeyUse::PublicLane { has_private_lane: true })
            | (Cause::NothingShown, KeyUse::PrivateLane) => false,
            (Cause::PrivateKinds, _) => {
                settings.dir.is_down()
                    && !scope.private_kinds().is_empty()
                    && evidence.count(Cause::PrivateUnread) == 0
            }
            // Many relays in a person's relay list have none of their events.
            (Cause::NothingShown, _) if strategy.subject == SyncSubject::People => false,
            (Cause::NothingShown, _) => settings.dir.is_down() && !evidence.has_events,
            _ => true,
        };
        is_relevant.then_some(finding)
    }

    /// The first observed error that has a result of its own.
    fn error(&self, findings: &[Finding]) -> Option<End> {
        let logins = self.evidence.examples(Cause::Login);
        let refused = logins.iter().find(|login| matches!(login, Observation::LoginRefused(_)));
        let observed = findings.iter().filter_map(|finding| self.evidence.first(finding.cause));
        refused.into_iter().chain(observed).find_map(|observation| match observation {
            Observation::AuthRequired(text)
            | Observation::LoginRefused(text)
            | Observation::NoNegentropy(Refused { kind: Refusal::Auth, text }) => {
                match (self.strategy.key_use, &self.settings.auth_key_file) {
                    // A relay that has not been shown the key has not rejected it.
                    (KeyUse::OnlyToWrite | KeyUse::PublicLane { .. }, _) => None,
                    (_, Some(_)) => Some(End::LoginRefused(text.clone())),
                    (_, None) => Some(End::AuthRequired(text.clone())),
                }
            }
            Observation::NoNegentropy(refused) => {
                Some(End::NegentropyRefused(refused.text.clone()))
            }
            Observation::LocalFailed(text) => Some(End::LocalFailed(text.clone())),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventId, Filter, Kind};

    use super::super::evidence::PagingFlaw;
    use super::super::verdict::Verdict;
    use super::*;
    use crate::machine::plan::span::Span;

    fn conclude_from(settings: &Settings, observations: &[Observation]) -> (End, Vec<Cause>) {
        let mut evidence = Evidence::default();
        observations.iter().cloned().for_each(|observation| evidence.add(observation));
        let (strategy, scope) = (&Strategy::of_mirror(settings), &Scope::new(settings));
        let facts = Run { settings, strategy, scope, evidence: &evidence }.facts(None);
        let Verdict { end, findings } = Verdict::conclude(settings, facts);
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
            (Observation::PrivateUnread(Kind(4)), false),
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
