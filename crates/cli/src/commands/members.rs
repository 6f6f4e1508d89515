//! `members`: a table of the running relay's members.

use std::collections::HashMap;

use anyhow::Context;
use serde_json::{Value, json};
use zeolite_proto::{Filter, PubKey, profile_name};
use zeolite_relay::cli::clock;
use zeolite_relay::config::Config;
use zeolite_store::{Scan, SliceBudget};

use super::store::open_to_read;
use super::{Exit, running_relay, terminal};

/// Length of an abbreviated npub: enough to find that member in the table.
const SHORT_NPUB_CHARS: usize = 13;

type ProfileNames = HashMap<PubKey, String>;

pub(crate) fn run(config: &Config) -> anyhow::Result<Exit> {
    let relay = running_relay(config)?;
    let listed = relay.administer(json!({ "method": "listmembers" }).to_string())?;
    let members = listed.as_array().context("the relay did not return a member list")?;
    if members.is_empty() {
        terminal::say("this relay has no members");
        return Ok(Exit::Done);
    }
    let named = members.iter().flat_map(|member| [&member["pubkey"], &member["reason"]]);
    let keys = named.filter_map(Value::as_str).flat_map(|text| text.split([' ', ',']));
    let names = read_names(config, keys.filter_map(|word| PubKey::from_hex(word).ok()))?;
    let mut rows = vec![["name", "npub", "joined", "member because"].map(str::to_owned)];
    for member in members {
        rows.push(member_row(member, &names).context("the relay returned a member without a key")?);
    }
    let width =
        |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths = [0, 1, 2].map(width);
    for [name, npub, joined, reason] in &rows {
        let [name_width, npub_width, joined_width] = widths;
        terminal::print(format_args!(
            "{name:<name_width$}  {npub:<npub_width$}  {joined:<joined_width$}  {reason}"
        ))?;
    }
    let count = relay.status()?.access.members;
    if count > members.len() {
        terminal::say(format_args!(
            "and {} more; `admin listmembers KEY` looks one up",
            count - members.len()
        ));
    }
    Ok(Exit::Done)
}

fn read_names(config: &Config, keys: impl Iterator<Item = PubKey>) -> anyhow::Result<ProfileNames> {
    let mut names = ProfileNames::new();
    let mut scan =
        Scan::of_everything(&open_to_read(config)?, &[Filter::new().authors(keys).kinds([0])]);
    scan.slice(clock::now(), SliceBudget::UNLIMITED, &mut |_, profile| {
        names.extend(profile_name(&profile.content()).map(|name| (profile.pubkey(), name)));
        true
    })?;
    Ok(names)
}

fn member_row(member: &Value, names: &ProfileNames) -> Option<[String; 4]> {
    let key = PubKey::from_hex(member["pubkey"].as_str()?).ok()?;
    let joined =
        member["joined_at"].as_i64().and_then(|second| jiff::Timestamp::from_second(second).ok());
    let words = member["reason"].as_str()?.split(' ').map(|word| pubkey_to_name(word, names));
    Some([
        names.get(&key).map_or("-", String::as_str).to_owned(),
        key.to_npub(),
        joined.map_or_else(|| "-".to_owned(), |time| time.strftime("%F").to_string()),
        words.collect::<Vec<_>>().join(" "),
    ])
}

/// Replaces a hex pubkey with its profile name, plus an npub prefix because names can be spoofed.
fn pubkey_to_name(word: &str, names: &ProfileNames) -> String {
    let hex = word.trim_end_matches(',');
    let Ok(key) = PubKey::from_hex(hex) else { return word.to_owned() };
    let npub = &key.to_npub()[..SHORT_NPUB_CHARS];
    let rest = &word[hex.len()..];
    match names.get(&key) {
        Some(name) => format!("{name} ({npub}..){rest}"),
        None => format!("{npub}..{rest}"),
    }
}
