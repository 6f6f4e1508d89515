use zeolite_proto::PubKey;

use super::NextStep::*;
use super::*;

const BLOCKED: &str = "blocked: no";
const AUTH_REQUIRED: &str = "auth-required: log in";
const NEEDS_KINDS: &str = "blocked: filters must specify at least one kind";
const RATE_LIMITED: &str = "rate-limited: slow down";

fn refused(text: &str) -> Refused {
    Refused::new(Refusal::of_request(text, None), text)
}

fn kinds(kinds: &[u16]) -> Filter {
    Filter::new().kinds(kinds.iter().copied())
}

fn authors(count: u8) -> Filter {
    Filter::new().authors((0..count).map(|at| PubKey([at; 32])))
}

fn isolate(kinds: &[u16]) -> NextStep {
    SetKindsApart(kinds.iter().copied().map(Kind).collect())
}

/// Builds a `LearnedLimits` by applying each step with the rejection message that caused it.
fn learned(steps: &[(NextStep, &str)]) -> LearnedLimits {
    let mut learned = LearnedLimits::default();
    steps.iter().for_each(|(step, text)| learned.apply(step, &refused(text)));
    learned
}

#[test]
fn rejected_query_is_narrowed_according_to_relay_message() {
    let shorter = |list, size| ShortenList(list, size);
    // Columns: earlier steps, chunk, rejection, expected step, and step with trials if different.
    for (earlier, chunk, text, plain, by_trial) in [
        (vec![], authors(80), "invalid: too many authors", shorter(List::Authors, 50), None),
        (vec![], authors(1), "invalid: too many authors", GiveUp, None),
        (vec![], kinds(&[1, 6, 7]), "blocked: kind 7 is not allowed", isolate(&[7]), None),
        (vec![], kinds(&[1, 4, 1059]), AUTH_REQUIRED, isolate(&[4, 1059]), None),
        (vec![], kinds(&[1, 4]), "restricted: members only", GiveUp, None),
        (vec![], kinds(&[4]), AUTH_REQUIRED, GiveUp, None),
        (vec![], kinds(&[1, 6, 7]), "blocked: bad kind", shorter(List::Kinds, 2), None),
        (vec![], kinds(&[7]), "blocked: bad kind", isolate(&[7]), None),
        (vec![(isolate(&[7]), BLOCKED)], kinds(&[7]), "blocked: bad kind", GiveUp, None),
        (vec![], authors(1), NEEDS_KINDS, NameAllKinds, None),
        (vec![(NameAllKinds, NEEDS_KINDS)], authors(1), NEEDS_KINDS, GiveUp, None),
        (vec![(NameAllKinds, AUTH_REQUIRED)], kinds(&[1, 7]), AUTH_REQUIRED, OmitKinds, None),
        (vec![], authors(30), BLOCKED, GiveUp, Some(shorter(List::Authors, 20))),
        (vec![], authors(1), BLOCKED, GiveUp, Some(NameAllKinds)),
        (vec![(NameAllKinds, BLOCKED)], kinds(&[1, 7]), BLOCKED, GiveUp, Some(OmitKinds)),
        (vec![(NameAllKinds, BLOCKED), (OmitKinds, BLOCKED)], authors(1), BLOCKED, GiveUp, None),
        (vec![], authors(30), RATE_LIMITED, GiveUp, None),
        (vec![], authors(30), "error: the database is restarting", GiveUp, None),
    ] {
        let request = RejectedRequest::query(slice::from_ref(&chunk), &chunk);
        let steps = [false, true].map(|trials| {
            learned(&earlier).next_step(request.allows_trials(trials), &refused(text))
        });
        let expected = [plain.clone(), by_trial.unwrap_or(plain)];
        assert_eq!(steps, expected, "{chunk} {text:?} after {earlier:?}");
    }
}

#[test]
fn rejected_subscription_is_narrowed_according_to_relay_message() {
    type Setup = fn(RejectedRequest<'_>) -> RejectedRequest<'_>;
    let first: Setup = |request| request;
    let retry: Setup = |request| RejectedRequest { is_retry: true, ..request };
    let logged_in: Setup = |request| RejectedRequest { is_logged_in: true, ..request };
    let spare: Setup = |request| RejectedRequest { has_spare_slot: true, ..request };
    let limit_one = || ChangeLiveForm(LiveForm::LimitOne);
    let two = || vec![kinds(&[1]), kinds(&[7])];
    let wraps = || ["a", "b"].map(|key| kinds(&[1059]).tag('p', [key])).to_vec();
    for (earlier, chunks, setup, text, expected) in [
        (vec![], two(), first, BLOCKED, limit_one()),
        (vec![(limit_one(), BLOCKED)], two(), first, BLOCKED, PackFewerFilters),
        (vec![(limit_one(), BLOCKED)], vec![kinds(&[1])], first, BLOCKED, GiveUp),
        (vec![], two(), retry, BLOCKED, GiveUp),
        (vec![], two(), first, "invalid: too many filters", PackFewerFilters),
        (vec![], vec![authors(80)], first, "too many authors", ShortenList(List::Authors, 50)),
        (vec![], two(), first, "blocked: kind 7 is not allowed", isolate(&[7])),
        (vec![], two(), first, "blocked: bad kind", Divide),
        (vec![], two(), retry, "blocked: bad kind", Divide),
        (vec![], vec![authors(1), authors(2)], first, NEEDS_KINDS, NameAllKinds),
        (vec![], wraps(), first, AUTH_REQUIRED, GiveUp),
        (vec![], wraps(), logged_in, AUTH_REQUIRED, Divide),
        (vec![], two(), spare, RATE_LIMITED, Divide),
        (vec![], two(), first, RATE_LIMITED, GiveUp),
        (vec![], vec![kinds(&[1])], spare, RATE_LIMITED, GiveUp),
    ] {
        let request = setup(RejectedRequest::subscription(&chunks, &chunks));
        let step = learned(&earlier).next_step(request, &refused(text));
        assert_eq!(step, expected, "{chunks:?} {text:?} after {earlier:?}");
    }
}

#[test]
fn narrowing_terminates_for_any_rejection() {
    let filters = [authors(200), kinds(&[1, 4, 7, 1059])];
    for text in [
        BLOCKED,
        AUTH_REQUIRED,
        NEEDS_KINDS,
        "too many authors",
        "blocked: kind 7",
        "",
        RATE_LIMITED,
    ] {
        for filter in &filters {
            let mut learned = LearnedLimits::default();
            let ends = |_: &usize| {
                let chunk = learned.lists().split(filter).remove(0);
                let request = RejectedRequest::query(&filters, &chunk).allows_trials(true);
                learned.take_next_step(request, &refused(text)) == GiveUp
            };
            assert!((0..20).find(ends).is_some(), "{text:?} {filter}");
        }
    }
}
