//! Bounds what one address stores in a day, and with it how much history it can displace.
//!
//! The admitter charges an event after its signature is verified, and refunds it unless it is stored.
//! A store with room charges too: what fills that room pushes out older events later.

mod usage;

use std::net::IpAddr;
use std::path::PathBuf;

use parking_lot::Mutex;
use zeolite_policy::Policy;
use zeolite_proto::{EventRef, Kind, Outcome, Prefix, PubKey, Reason};
use zeolite_store::event_bytes;

use self::usage::Usage;
use super::origin::{Origin, Source};
use crate::config::{ClientsConfig, Config};
use crate::data_dir::{read_json, write_json};
use crate::system::clock;

const FILE: &str = "addresses.json";

/// The part of `store.events_bytes_max` that an address gets by default: a hundredth.
const DEFAULT_FRACTION: u64 = 100;

/// Deletions and requests to vanish pass a used quota. They are kept for good, so without any bound one
/// address could fill the disk with them.
const REQUEST_QUOTAS: u64 = 2;

/// The file is written when an address has used another sixteenth of its quota. A kill forgets less.
const SAVED_FRACTION: u64 = 16;

pub(crate) struct DailyQuota {
    bytes_max: u64,
    admins: Vec<PubKey>,
    clients: ClientsConfig,
    state: Mutex<State>,
    /// Locked while the file is written.
    dir: Mutex<PathBuf>,
}

#[derive(Default)]
struct State {
    usage: Usage,
    has_changed: bool,
    is_save_due: bool,
    has_warned: bool,
}

/// What an event has cost its sender.
pub(super) struct Debit {
    /// The event's place among those that its batch offers to the store.
    at: usize,
    address: IpAddr,
    bytes: u64,
}

impl DailyQuota {
    /// `None` if addresses have no quota.
    pub(crate) fn open(config: &Config) -> Option<Self> {
        let bytes_max = bytes_max(config)?;
        let usage = read_json(&config.db, FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} is not usable; all addresses get a new quota");
            None
        });
        let mut usage: Usage = usage.unwrap_or_default();
        let has_changed = usage.advance(clock::steady());
        Some(Self {
            bytes_max,
            admins: config.admin.pubkeys.iter().copied().collect(),
            clients: config.clients.clone(),
            state: Mutex::new(State { usage, has_changed, ..State::default() }),
            dir: Mutex::new(config.db.clone()),
        })
    }

    /// `None` for an event that is free. A debit must go to [`Self::settle`].
    pub(super) fn charge(
        &self,
        origin: &Origin,
        event: EventRef<'_>,
        at: usize,
        policy: &Policy,
    ) -> Result<Option<Debit>, Reason> {
        let Source::Client { conn, .. } = &origin.source else { return Ok(None) };
        let is_request = matches!(event.kind(), Kind::DELETION | Kind::VANISH);
        if (policy.rules.retention.keeps_for_good(event) && !is_request)
            || self.admins.contains(&event.pubkey())
            || policy.is_member(&event.pubkey())
            || self.clients.exempts(conn.client.address)
        {
            return Ok(None);
        }
        let address = conn.client.address;
        let bytes = event_bytes(event);
        let allowed = if is_request { REQUEST_QUOTAS * self.bytes_max } else { self.bytes_max };
        let mut state = self.state.lock();
        let Some(used) = state.usage.add(address, bytes, allowed) else {
            if !std::mem::replace(&mut state.has_warned, true) {
                tracing::warn!(
                    %address,
                    bytes_max = self.bytes_max,
                    "an address has used up clients.stored_bytes_per_day; if it is your proxy, see \
                     clients.trusted_proxies"
                );
            }
            let text = "this address has stored too much within a day; try again tomorrow";
            return Err(Reason::new(Prefix::RateLimited, text));
        };
        let step = self.bytes_max.div_ceil(SAVED_FRACTION);
        state.has_changed = true;
        state.is_save_due |= used % step < bytes;
        Ok(Some(Debit { at, address, bytes }))
    }

    /// Refunds the events of a batch that were not stored.
    pub(super) fn settle(&self, debits: &[Debit], outcomes: &[Option<Outcome>]) {
        for debit in debits {
            if !matches!(outcomes[debit.at], None | Some(Outcome::Stored)) {
                self.state.lock().usage.subtract(debit.address, debit.bytes);
            }
        }
    }

    /// To be called every second. True if [`Self::save`] is due.
    pub(crate) fn tick(&self) -> bool {
        let mut state = self.state.lock();
        if state.usage.advance(clock::steady()) {
            state.has_changed = true;
            state.is_save_due = true;
            state.has_warned = false;
        }
        std::mem::take(&mut state.is_save_due)
    }

    /// Blocks.
    pub(crate) fn save(&self) {
        let dir = self.dir.lock();
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.has_changed) {
            return;
        }
        let usage = state.usage.clone();
        drop(state);
        if let Err(error) = write_json(&dir, FILE, &usage) {
            self.state.lock().has_changed = true;
            tracing::warn!(%error, "{FILE} could not be saved, so a restart may renew quotas");
        }
    }
}

/// The default needs signs that the relay is public, and that it can tell the addresses of its clients
/// apart. Behind an unknown proxy all of them would share one quota.
fn bytes_max(config: &Config) -> Option<u64> {
    let clients = &config.clients;
    if let Some(chosen) = clients.stored_bytes_per_day {
        return chosen.map(|bytes| bytes as u64);
    }
    let has_rates = clients.events_per_s.is_some() || clients.bytes_per_s.is_some();
    let knows_addresses = !clients.trusted_proxies.is_empty() || config.tls.key_file.is_some();
    let bytes = config.store.events_bytes_max? as u64 / DEFAULT_FRACTION;
    (has_rates && knows_addresses && !config.policy.authors_only).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_applies_only_to_a_public_relay_that_knows_addresses() {
        let cases: [(fn(&mut Config), Option<u64>); 7] = [
            (|_| {}, Some(20_000)),
            (|config| config.clients.trusted_proxies.clear(), None),
            (|config| config.clients.events_per_s = None, None),
            (|config| config.store.events_bytes_max = None, None),
            (|config| config.policy.authors_only = true, None),
            (|config| config.clients.stored_bytes_per_day = Some(None), None),
            (|config| config.clients.stored_bytes_per_day = Some(Some(5_000)), Some(5_000)),
        ];
        for (number, (change, expected)) in cases.into_iter().enumerate() {
            let mut config = Config::default();
            config.store.events_bytes_max = Some(2_000_000);
            config.clients.events_per_s = Some(20);
            config.clients.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
            change(&mut config);
            assert_eq!(bytes_max(&config), expected, "case {number}");
        }
    }
}
