//! Tests the plugin state machine with well-behaved and misbehaving child processes.

use super::*;

/// The id of the test event with this number. Number 0 is the probe.
fn id(number: u8) -> EventId {
    if number == 0 { probe_id() } else { EventId([number; 32]) }
}

/// Runs a script such as `0 ask 1, 5 accept 1, 9 died`, where each step starts with a time in
/// milliseconds. Returns the effects, such as `start, write 1, 1 accept`.
fn run(fail: FailMode, script: &str) -> String {
    let mut state = PluginState::new(Rules {
        plugin_pending_max: 3,
        plugin_answer_ms_max: 1_000,
        plugin_fail: fail,
        ..Rules::default()
    });
    let mut effects = Vec::new();
    for step in script.split(", ") {
        let words: Vec<_> = step.split_whitespace().collect();
        let now = Duration::from_millis(words[0].parse().expect("a time"));
        let number = words.get(2).map_or(0, |word| word.parse().expect("the number of an event"));
        match words[1] {
            "ask" => state.ask(now, number.into(), id(number), format!("{number} ").into_bytes()),
            "garbage" => state.answered(now, b"Traceback:"),
            "died" => state.died(now),
            "reload" => state.reload(now),
            "tick" => state.tick(now),
            "stop" => state.stop(),
            "start" => state.start_if_due(now),
            "started" => state.started(now),
            "health" => effects.push(if state.is_failing() { "failing" } else { "working" }.into()),
            action => {
                let line = format!(r#"{{"id":"{}","action":"{action}"}}"#, id(number));
                state.answered(now, line.as_bytes());
            }
        }
        effects.extend(std::iter::from_fn(|| state.poll()).map(describe_effect));
    }
    effects.join(", ")
}

fn describe_effect(effect: PluginEffect) -> String {
    match effect {
        PluginEffect::Start => "start".into(),
        PluginEffect::Kill => "kill".into(),
        PluginEffect::Write(lines) if lines.starts_with(b"{") => "probe".into(),
        PluginEffect::Write(lines) => {
            format!("write {}", String::from_utf8_lossy(&lines).trim_end())
        }
        PluginEffect::Fault(fault) => format!("{fault:?}").to_lowercase(),
        PluginEffect::Decided { token, verdict: PluginVerdict::Accept } => {
            format!("{token} accept")
        }
        PluginEffect::Decided { token, verdict: PluginVerdict::ShadowReject } => {
            format!("{token} shadow")
        }
        PluginEffect::Decided { token, verdict: PluginVerdict::Reject(reason) } => {
            format!("{token} {}", reason.prefix.as_str())
        }
    }
}

#[test]
fn each_request_gets_exactly_one_verdict() {
    for (name, script, expected) in [
        (
            "three questions are open at once",
            "0 ask 1, 0 ask 2, 0 ask 3, 0 ask 4, 0 ask 5, 1 accept 1, 2 reject 2, 3 shadowReject 3",
            "start, write 1, write 2, write 3, 1 accept, write 4, 2 blocked, write 5, 3 shadow",
        ),
        (
            "answers are matched by id",
            "0 ask 1, 0 ask 2, 1 accept 2, 1 accept 9, 1 accept 2, 1 accept 1",
            "start, write 1, write 2, 2 accept, unasked, unasked, 1 accept",
        ),
        (
            "a line that is no answer is skipped",
            "0 ask 1, 1 garbage, 2 accept 1, 200 ask 2",
            "start, write 1, garbage, 1 accept, write 2",
        ),
        (
            "such lines do not extend the time",
            "0 ask 1, 900 garbage, 950 accept 9, 1000 tick",
            "start, write 1, garbage, unasked, late, kill, 1 error",
        ),
        (
            "an unknown action fails only its own event",
            "0 ask 1, 0 ask 2, 1 maybe 1, 2 accept 2",
            "start, write 1, write 2, garbage, 1 error, 2 accept",
        ),
        (
            "waiting behind other questions does not count",
            "0 ask 1, 0 ask 2, 0 ask 3, 900 accept 1, 1799 tick, 1800 accept 2, 2799 tick, 2800 tick",
            "start, write 1, write 2, write 3, 1 accept, 2 accept, late, kill, 3 error",
        ),
        (
            "nor does waiting for questions that were answered first",
            "0 ask 1, 0 ask 2, 0 ask 3, 900 accept 3, 1800 accept 2, 2700 tick, 2700 accept 1",
            "start, write 1, write 2, write 3, 3 accept, 2 accept, 1 accept",
        ),
        (
            "nor does the time that the start took",
            "0 ask 1, 900 started, 1899 tick, 1899 accept 1",
            "start, write 1, 1 accept",
        ),
        (
            "a question that is passed over does not wait for ever",
            "0 ask 1, 600 ask 2, 601 accept 2, 1200 tick, 1200 ask 3, 1201 accept 3",
            "start, write 1, write 2, 2 accept, write 3, 3 accept, late, 1 error",
        ),
        (
            "a child that ends at the probe too is not waited for",
            "0 ask 1, 1 died, 1 died, 2 accept 1, 200 ask 2",
            "start, write 1, died, kill, start, probe, died, kill, 1 error, start, write 2",
        ),
        (
            "a child that ends once costs no event",
            "0 ask 1, 0 ask 2, 1 died, 1 ask 3, 1 ask 4, 2 reject 0, 3 accept 1, 4 accept 2",
            "start, write 1, write 2, died, kill, start, probe, write 1, 1 accept, write 2, \
             2 accept, write 3 4",
        ),
        (
            "a fatal event costs no other",
            "0 ask 1, 0 ask 2, 1 died, 2 accept 0, 3 died, 3 health, 4 accept 2",
            "start, write 1, write 2, died, kill, start, probe, write 1, died, kill, start, \
             1 blocked, write 2, working, 2 accept",
        ),
        (
            "also if it is not the oldest question",
            "0 ask 1, 0 ask 2, 1 died, 2 accept 0, 3 accept 1, 4 died, 5 accept 0, 6 died",
            "start, write 1, write 2, died, kill, start, probe, write 1, 1 accept, write 2, died, \
             kill, start, probe, write 2, died, kill, start, 2 blocked",
        ),
        (
            "a changed program takes over between two questions",
            "0 reload, 0 ask 1, 1 reload, 1 ask 2, 2 accept 1, 3 accept 2, 4 reload, 5 ask 3",
            "start, write 1, 1 accept, kill, start, write 2, 2 accept, kill, start, write 3",
        ),
        (
            "a child that is to be replaced can be late",
            "0 ask 1, 1 reload, 1 ask 2, 1000 tick",
            "start, write 1, late, kill, 1 error, 2 error",
        ),
        (
            "a stop decides everything without the child",
            "0 ask 1, 0 ask 2, 1 accept 1, 2 stop, 9999 tick",
            "start, write 1, write 2, 1 accept, kill, 2 error",
        ),
    ] {
        assert_eq!(run(FailMode::Closed, script), expected, "{name}");
    }
}

/// After a timeout, the fail mode decides all pending and queued requests. The restart backoff
/// grows until a child responds.
#[test]
fn unresponsive_plugin_is_restarted_with_backoff() {
    let script = "0 ask 1, 500 ask 2, 500 ask 3, 500 ask 4, 999 tick, 1000 tick, 1050 ask 5, \
                  1100 ask 6, 2100 tick, 2299 ask 7, 2300 ask 8, 2301 accept 8, 2302 died, \
                  2401 ask 9, 2402 ask 10";
    let expected = "start, write 1, write 2, write 3, late, kill, 1 error, 2 error, 3 error, \
                    4 error, 5 error, start, write 6, late, kill, 6 error, 7 error, start, \
                    write 8, 8 accept, died, kill, 9 error, start, write 10";
    assert_eq!(run(FailMode::Closed, script), expected);
    assert_eq!(run(FailMode::Open, script), expected.replace("error", "accept"));
}

#[test]
fn failed_plugin_is_unhealthy_until_it_responds_or_stays_up() {
    for (name, script, expected) in [
        (
            "by an answer",
            "0 health, 0 ask 1, 1 died, 1 died, 200 ask 2, 200 health, 201 reject 2, 201 health",
            "working, failing, working",
        ),
        (
            "by running, after one that ended by itself",
            "0 start, 1 died, 5000 tick, 5000 health, 5000 start, 5999 tick, 5999 health, \
             6000 tick, 6000 health",
            "failing, failing, working",
        ),
        (
            "by running for longer, after one that failed an event",
            "0 ask 1, 1000 tick, 2000 start, 11999 tick, 11999 health, 12000 tick, 12000 health",
            "failing, working",
        ),
        (
            "unless the program has changed",
            "0 ask 1, 1 died, 1 died, 2 reload, 2 start, 1002 tick, 1002 health",
            "working",
        ),
        (
            "not while a question is open",
            "0 start, 1 died, 200 start, 1100 ask 1, 1500 tick, 1500 health",
            "failing",
        ),
        ("not by unknown actions", "0 ask 1, 1 maybe 1, 1 health", "failing"),
    ] {
        let effects = run(FailMode::Closed, script);
        let health = effects.split(", ").filter(|word| ["working", "failing"].contains(word));
        assert_eq!(health.collect::<Vec<_>>().join(", "), expected, "{name}");
    }
}
