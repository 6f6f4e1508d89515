//! The wording of a machine's findings: what is missing, and what to try next.

use std::collections::BTreeSet;

use zeolite_client::Refused;
use zeolite_proto::Kind;

use super::cause::Cause;
use super::evidence::{Evidence, Observation, PagingFlaw};
use super::progress::Finding;
use crate::machine::plan::scope::Scope;
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::SyncSubject;
use crate::settings::{Mode, Settings};

const MEMBERS_ONLY_ADVICE: &str = "to copy them, make this relay private with auth.members_only = true; \
    auth.republish = true would publish them instead";

pub(super) fn members_only() -> Finding {
    let what = "events that the upstream serves only after authentication are left out, because \
                anyone could read them here; private messages are still copied";
    Finding::new(Cause::MembersOnly, 1, what.into(), MEMBERS_ONLY_ADVICE)
}

pub(super) fn public_lane() -> Finding {
    let what = "anyone can read this relay, so the key is used to download only private kinds, such \
                as direct messages; any other events that require authentication are left out";
    Finding::new(Cause::PublicOnly, 1, what.into(), MEMBERS_ONLY_ADVICE)
}

pub(super) fn key_only_writes() -> Finding {
    let what = "the key is not used to read, so private messages and any other events that require \
                authentication are held back";
    let advice = "if the destination is your own replica, add --private to copy everything that the \
                  key can read";
    Finding::new(Cause::PublicOnly, 1, what.into(), advice)
}

/// The advice if the relay that is read has not been shown the key.
pub(super) const KEY_NOT_SHOWN_ADVICE: &str = "to read with the key, add --private, but only if the \
    destination is your own replica; to write, use a key that the destination accepts";

/// The advice for [`Cause::PrivateUnread`] if a public store keeps the key from being used.
pub(super) const KINDS_PUBLIC_HERE_ADVICE: &str = "to download them with the key, add these kinds to \
    auth.private_kinds here; otherwise leave them out of the filter";

pub(super) fn filter_lacks_deletions() -> Finding {
    let what = "deletions are not copied, since the filter's kinds leave out 5";
    let advice = "add 5 to the kinds, or events that their authors delete stay here";
    Finding::new(Cause::NoDeletions, 1, what.into(), advice)
}

/// Describes the observations of one cause, of which there must be at least one.
pub(super) fn describe(
    cause: Cause,
    evidence: &Evidence,
    settings: &Settings,
    subject: SyncSubject,
    scope: &Scope,
) -> Finding {
    let examples = evidence.examples(cause);
    let count = evidence.count(cause);
    let events = if count == 1 { "1 event".to_owned() } else { format!("{count} events") };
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
        Cause::PrivateKinds => {
            let events = private_events(scope.private_kinds());
            format!("{events} may be missing: {}", message_for(&examples[examples.len() - 1]))
        }
        Cause::PrivateUnread => {
            let kinds = examples.iter().filter_map(|example| match example {
                Observation::PrivateUnread(kind) => Some(*kind),
                _ => None,
            });
            let kinds = Kind::describe_all(kinds.collect::<BTreeSet<_>>());
            format!("events of {kinds} were not read, because the relay keeps them private")
        }
        _ if count > 1 => {
            format!("{} (and {} more of this kind)", message_for(&examples[0]), count - 1)
        }
        _ => message_for(&examples[0]),
    };
    let advice = match examples[0] {
        Observation::Redacted(_) => {
            "if the copy will not be publicly readable, pass --auth-key-file with a key that may \
             read them, or import an export of that relay"
        }
        Observation::Unread { flaw: PagingFlaw::Silent, .. } => {
            "run the mirror again when that relay has recovered, or with --full if it has been emptied"
        }
        Observation::Protected if subject == SyncSubject::People => {
            "to keep an author's protected events, name that author in --people"
        }
        _ => advice(cause, settings),
    };
    Finding::new(cause, count, what, advice)
}

fn private_events(kinds: Vec<Kind>) -> String {
    let messages = kinds.iter().filter(|kind| kind.is_private_message()).count();
    let what = match messages {
        0 => "private events",
        _ if messages == kinds.len() => "direct messages",
        _ => "direct messages and other private events",
    };
    format!("{what} ({})", Kind::describe_all(kinds))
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
                PagingFlaw::Silent => {
                    "the upstream no longer returns even the events that it has shown"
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
        Observation::Anonymous => "many relays keep them private".into(),
        Observation::Unprivileged => {
            "the upstream shows this key no messages of other people".into()
        }
        Observation::PrivateRefused(text) => format!("requests for gift wraps fail: \"{text}\""),
        Observation::ReturnedNothing => "the upstream returned no events".into(),
        Observation::Rescanned => {
            "what was read before was only sampled, so back-dated events may be missing".into()
        }
        Observation::LocalFailed(text) => format!("the local side has failed: {text}"),
        Observation::LiveRefused(text) => format!("the live subscription is rejected: \"{text}\""),
        Observation::LiveSilent => "the relay sends nothing on the live subscription".into(),
        Observation::LiveGap { span, why } => format!("{span} may be missing: {why}"),
        Observation::LiveDropped => "new events came faster than they could be passed on".into(),
        Observation::TooLarge { id, bytes } => format!("{id} ({bytes} bytes)"),
        Observation::NotAccepted { id, text } => {
            format!("the event {id} was not accepted: \"{text}\"")
        }
        Observation::RefusedThere(text) | Observation::RefusedHere(text) => format!("\"{text}\""),
        Observation::Withheld(_)
        | Observation::PrivateUnread(_)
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
        Cause::PrivateUnread => {
            "set auth_key_file (--auth-key-file) to a key in that relay's auth.privileged_pubkeys, or \
             leave these kinds out of the filter; if both relays are yours, run them as a cluster"
        }
        Cause::NoDeletions => "mirror kind 5 from another relay, or deleted events stay here",
        Cause::RefusedKinds => {
            "copy these kinds from another relay, or leave them out of the filter"
        }
        Cause::ProtectedThere => {
            "have the authors publish them there; or, for a replica of your own, let that relay \
             download them, which needs auth.members_only or --trust"
        }
        Cause::PastNotRead => "--full reads everything again",
        Cause::Protected => {
            "back them up with --people and --db; or, if you operate that relay, add --trust and copy \
             into a store (--db) that is not served publicly"
        }
        Cause::RefusedHere => {
            "change those rules or limits (--all-authors lifts policy.authors_only), then retry with --full"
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
        | Cause::SizeLimit
        | Cause::ShrunkList => "",
    }
}
