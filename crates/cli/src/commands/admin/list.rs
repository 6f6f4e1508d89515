//! Applies a method to a list of entries, and prints one summary.

use std::io::{self, IsTerminal, Read};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Value, json};
use zeolite_settings::read;

use super::list_input::{self, Entry};
use super::{AdminTarget, Success, dry_run_request, print, print_effects};
use crate::commands::terminal;

/// Keeps a batch below the relay's limit of 1 MiB per HTTP request, and its response small.
const BATCH_BYTES_MAX: usize = 900_000;
const BATCH_ENTRIES_MAX: usize = 10_000;

/// The control socket has no such limit. Each batch rewrites `moderation.json`, so it gets larger ones.
const LOCAL_BATCH_FACTOR: usize = 10;

/// Enough for a million keys.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Reads and validates the list on standard input.
pub(super) fn read_stdin(method: &str, rest: &[String]) -> anyhow::Result<Vec<Entry>> {
    if io::stdin().is_terminal() {
        terminal::say("reading the list from standard input; end it with Ctrl-D");
    }
    let mut bytes = Vec::new();
    io::stdin().take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    let mib_max = INPUT_BYTES_MAX >> 20;
    ensure!(bytes.len() as u64 <= INPUT_BYTES_MAX, "the list is over {mib_max} MiB; split it");
    list_input::parse(method, &read::text_file(&bytes)?, rest).map_err(anyhow::Error::msg)
}

/// Prints what the entries would remove and disconnect.
pub(super) fn preview(relay: &AdminTarget, method: &str, entries: &[Entry]) -> anyhow::Result<()> {
    let mut effects = Vec::new();
    for batch in batches(relay, entries) {
        if let Some(total) = preview_batch(relay, method, batch)? {
            effects.push(total);
            continue;
        }
        for Entry { place, params } in batch {
            let request = dry_run_request(&json!({ "method": method, "params": params }));
            let reply = relay.call(&request)?;
            effects
                .push(reply.map_err(|why| anyhow!("{place}: {why}; nothing was changed"))?.result);
        }
    }
    let total = |name: &str| effects.iter().filter_map(|it| it[name].as_u64()).sum::<u64>();
    terminal::say(format_args!("checked {} entries; nothing was changed", entries.len()));
    let totals = ["events", "invitations", "connections"].map(|name| (name, total(name)));
    print_effects(method, &Value::from_iter(totals))
}

/// Fails if the relay would reject an entry. Relays that cannot tell in advance pass.
pub(super) fn check(relay: &AdminTarget, method: &str, entries: &[Entry]) -> anyhow::Result<()> {
    batches(relay, entries)
        .into_iter()
        .try_for_each(|batch| preview_batch(relay, method, batch).map(drop))
}

/// Returns `None` if the relay cannot preview a batch, like other implementations.
fn preview_batch(
    relay: &AdminTarget,
    method: &str,
    batch: &[Entry],
) -> anyhow::Result<Option<Value>> {
    let reply = relay.call(&dry_run_request(&batch_request(method, batch)))?;
    let Ok(Success { result, .. }) = reply else { return Ok(None) };
    let Some(accepted) = result["accepted"].as_u64() else { return Ok(None) };
    if let Some(entry) = batch.get(accepted as usize) {
        let why = result["rejected"].as_str().unwrap_or_default();
        bail!("{}: {why}; nothing was changed", entry.place);
    }
    Ok(Some(result))
}

/// Applies the entries up to the first that the relay rejects.
pub(super) fn apply(relay: &AdminTarget, method: &str, entries: &[Entry]) -> anyhow::Result<()> {
    let mut summary = Summary::default();
    let sent =
        batches(relay, entries).into_iter().try_for_each(|it| summary.send(relay, method, it));
    let Summary { done, failed, messages, events } = summary;
    let all = entries.len();
    for (message, count) in messages {
        terminal::say(format_args!("{count} of {all} entries: {message}"));
    }
    if let Some(events) = events {
        terminal::say(format_args!("{events} events are being removed"));
    }
    sent.with_context(|| {
        let place = entries.get(done).map_or("the end", |entry| &entry.place);
        format!("stopped at {place}; the remaining entries were not applied")
    })?;
    ensure!(failed == 0, "all {all} entries were saved, but {failed} of them failed; see above");
    terminal::print("done")
}

#[derive(Default)]
struct Summary {
    /// The entries that the relay has saved, including those that `failed` to have their effect.
    done: usize,
    failed: usize,
    /// Each of the relay's messages, and the number of entries that got it.
    messages: Vec<(String, usize)>,
    events: Option<u64>,
}

impl Summary {
    fn send(&mut self, relay: &AdminTarget, method: &str, batch: &[Entry]) -> anyhow::Result<()> {
        let reply = relay.call(&batch_request(method, batch))?;
        let result = reply.map(|success| success.result).unwrap_or_default();
        // Other relay implementations reject the whole batch.
        let Some(applied) = result["applied"].as_array() else {
            return batch.iter().try_for_each(|entry| self.send_alone(relay, method, entry));
        };
        for (entry, response) in batch.iter().zip(applied) {
            if let Some(success) = Success::from_response(response) {
                self.add(entry, success)?;
            } else {
                (self.done, self.failed) = (self.done + 1, self.failed + 1);
                let why = response["error"].as_str().unwrap_or_default();
                terminal::print_error(format_args!("{}: {why}", entry.place));
            }
        }
        self.add_events(&result);
        result["rejected"].as_str().map_or(Ok(()), |why| Err(anyhow!("{why}")))
    }

    fn send_alone(
        &mut self,
        relay: &AdminTarget,
        method: &str,
        entry: &Entry,
    ) -> anyhow::Result<()> {
        let request = json!({ "method": method, "params": entry.params });
        let effects = super::preview_ban(relay, &request)?;
        self.add(entry, relay.call(&request)?.map_err(anyhow::Error::msg)?)?;
        self.add_events(&effects);
        Ok(())
    }

    fn add(&mut self, entry: &Entry, Success { result, message }: Success) -> anyhow::Result<()> {
        self.done += 1;
        let message = message.unwrap_or_else(|| "applied".to_owned());
        // Messages about kinds and IP ranges name them, which would make each one unique.
        let message = match &entry.params[0] {
            Value::String(subject) => message.replacen(subject, "the entry", 1),
            kind => message.replacen(&format!("kind {kind}"), "the kind", 1),
        };
        match self.messages.iter_mut().find(|(known, _)| *known == message) {
            Some((_, count)) => *count += 1,
            None => self.messages.push((message, 1)),
        }
        if result == true { Ok(()) } else { print(result) }
    }

    fn add_events(&mut self, effects: &Value) {
        if let Some(events) = effects["events"].as_u64() {
            *self.events.get_or_insert(0) += events;
        }
    }
}

fn batches<'a>(relay: &AdminTarget, mut entries: &'a [Entry]) -> Vec<&'a [Entry]> {
    let factor = if matches!(relay, AdminTarget::Local(_)) { LOCAL_BATCH_FACTOR } else { 1 };
    let mut batches = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fitting = entries.iter().take(factor * BATCH_ENTRIES_MAX).take_while(|entry| {
            bytes += json!(entry.params).to_string().len();
            bytes <= factor * BATCH_BYTES_MAX
        });
        let (batch, rest) = entries.split_at(fitting.count().max(1));
        batches.push(batch);
        entries = rest;
    }
    batches
}

/// Sends a shared reason only once, which keeps the request small.
fn batch_request(method: &str, batch: &[Entry]) -> Value {
    let shared = &batch[0].params[1..];
    let params = if batch.iter().all(|entry| entry.params[1..] == *shared) {
        let subjects = batch.iter().map(|entry| entry.params[0].clone()).collect();
        [&[json!(method), subjects], shared].concat()
    } else {
        vec![json!(method), batch.iter().map(|entry| json!(entry.params)).collect()]
    };
    json!({ "method": "batch", "params": params })
}
