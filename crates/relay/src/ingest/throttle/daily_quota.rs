//! Limits how much can be stored in a day, and so how much history a flood can evict. Each IP
//! address has a quota, and a store with a size limit has a [`budget`] for all clients together.
//!
//! The admitter charges for a verified event, and refunds the charge if it is not stored. A new
//! version of a profile, list or article costs only its growth. Both limits also apply while the
//! store has free space, because filling that space evicts older events later.

mod budget;
mod lookups;
mod store_budget;
mod usage;

use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Instant;

use parking_lot::Mutex;
use rustc_hash::FxBuildHasher;
use serde::{Deserialize, Serialize};
use zeolite_policy::Policy;
use zeolite_proto::{Address, EventRef, Kind, Outcome, Prefix, PubKey, Reason};
use zeolite_store::event_bytes;

pub(crate) use self::lookups::recipient;
pub(crate) use self::store_budget::{BudgetSetup, Established, StoreBudget};
use self::store_budget::{Payment, SavedBudget};
use self::usage::Usage;
use crate::config::{ClientsConfig, Config};
use crate::conn::rejections::{RejectedShare, Rejections};
use crate::data_dir::{read_json, write_json};
use crate::ingest::origin::Source;
use crate::ingest::replaced_version::Replacement;
use crate::ingest::throttle::Offer;
use crate::system::clock;

const FILE: &str = "addresses.json";

/// The default quota is at least `store.events_bytes_max` divided by this.
const DEFAULT_QUOTA_DIVISOR: u64 = 100;

/// The default quota also covers this many days of the relay's usual traffic, all of which may come
/// through one proxy or mirror. Two daily uploads of twice the usual size can share a 30-hour window.
const DEFAULT_QUOTA_USUAL_DAYS: u64 = 5;

/// The default quota grows at most this many times, so one IP address cannot displace much history.
const DEFAULT_QUOTA_GROWTH_MAX: u64 = 8;

/// Deletions and requests to vanish are accepted up to this multiple of the quota. They are never
/// evicted, so without a limit one IP address could fill the disk with them.
const DELETION_QUOTA_FACTOR: u64 = 2;

/// Usage is saved whenever an IP uses another 1/16 of its quota, so a crash loses less than that.
const SAVES_PER_QUOTA: u64 = 16;

pub(crate) struct DailyQuota {
    /// The quota of each IP address, or the minimum of the default quota.
    bytes_max: Option<u64>,
    pub(crate) budget: Option<StoreBudget>,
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
    /// Recent attempts, with each author counted as one user.
    rejections: Rejections,
}

/// The content of [`FILE`].
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    #[serde(flatten)]
    usage: Usage,
    budget: Option<SavedBudget>,
}

/// Within one batch, the greatest growth among a sender's versions of each event address. The store
/// keeps only one of those versions.
pub(crate) type Reservations = HashMap<(Option<IpAddr>, Address), u64>;

/// The provisional charge for one event.
pub(crate) struct Debit {
    /// Set if the quota of this IP address applies.
    sender: Option<IpAddr>,
    /// Set if the budget applies.
    payment: Option<Payment>,
    /// How much the store grows if the event is stored.
    growth_bytes: u64,
    reserved_bytes: u64,
    /// Set if a later version in the batch would free the event's space.
    version_of: Option<Address>,
}

impl DailyQuota {
    /// Loads the saved usage. Returns `None` if neither a daily quota nor a budget applies.
    pub(crate) fn open(config: &Config, setup: Option<BudgetSetup<'_>>) -> Option<Self> {
        let bytes_max = bytes_max(config);
        if bytes_max.is_none() && setup.is_none() {
            return None;
        }
        let saved = read_json(&config.db, FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} is unreadable; resetting all per-IP quotas");
            None
        });
        let Saved { mut usage, budget } = saved.unwrap_or_default();
        let has_changed = usage.advance(clock::steady());
        let admins = Vec::from_iter(config.admin.pubkeys.iter().copied());
        let is_new = budget.is_none();
        let quota = Self {
            bytes_max,
            budget: setup.map(|setup| StoreBudget::open(setup, budget, &admins)),
            admins,
            clients: config.clients.clone(),
            state: Mutex::new(State { usage, has_changed, ..State::default() }),
            dir: Mutex::new(config.db.clone()),
        };
        if is_new {
            // Recovery after a crash needs a starting point.
            quota.save();
        }
        Some(quota)
    }

    /// Charges the sender, or returns `None` if exempt. Pass the debit to [`Self::settle`].
    /// `replacement` looks up the version that the event replaces.
    pub(crate) fn charge(
        &self,
        offer: &Offer<'_>,
        replacement: impl FnOnce() -> Option<Replacement>,
        reservations: &mut Reservations,
    ) -> Result<Option<Debit>, Reason> {
        let Offer { origin, event, policy, now, removes_events } = *offer;
        let client = match &origin.source {
            Source::Client { conn, .. } => Some(&conn.client),
            Source::Mirror(..) => None,
        };
        if is_exempt(event, policy, &self.admins)
            || client.is_some_and(|client| self.clients.exempts(client.address))
        {
            return Ok(None);
        }
        let client = client.filter(|client| self.bytes_max.is_some() && !client.is_hidden());
        let sender = client.map(|client| client.address);
        let budget = self.budget.as_ref().filter(|it| it.applies(origin, event, policy, now));
        if sender.is_none() && budget.is_none() {
            return Ok(None);
        }

        let replacement = replacement().filter(|replacement| !replacement.is_archived);
        let freed_bytes = replacement.as_ref().map_or(0, |replacement| replacement.previous_bytes);
        let growth_bytes = event_bytes(event).saturating_sub(freed_bytes);
        let version_of = replacement.map(|replacement| replacement.address);
        let mut unshared = 0;
        let reserved = match &version_of {
            Some(address) => reservations.entry((sender, address.clone())).or_default(),
            None => &mut unshared,
        };
        let reserved_bytes = growth_bytes.saturating_sub(*reserved);
        if let Some(sender) = sender {
            self.charge_address(sender, event, reserved_bytes)?;
        }
        let payment =
            budget.map(|budget| budget.charge(origin, event, reserved_bytes, now, removes_events));
        let payment = payment.transpose().inspect_err(|_| {
            if let Some(sender) = sender {
                self.state.lock().usage.subtract(sender, reserved_bytes);
            }
        })?;
        *reserved += reserved_bytes;
        Ok(Some(Debit { sender, payment, growth_bytes, reserved_bytes, version_of }))
    }

    /// Adds `bytes` to an IP address's usage, unless that would exceed its quota.
    fn charge_address(
        &self,
        address: IpAddr,
        event: EventRef<'_>,
        bytes: u64,
    ) -> Result<(), Reason> {
        let Some(mut bytes_max) = self.bytes_max else { return Ok(()) };
        if let (None, Some(budget)) = (self.clients.stored_bytes_per_day, &self.budget) {
            let usual_bytes = budget.usual_bytes_per_day().saturating_mul(DEFAULT_QUOTA_USUAL_DAYS);
            bytes_max = usual_bytes.clamp(bytes_max, DEFAULT_QUOTA_GROWTH_MAX * bytes_max);
        }
        let allowed = if is_request(event) { DELETION_QUOTA_FACTOR * bytes_max } else { bytes_max };
        let mut state = self.state.lock();
        let used = if bytes == 0 { Some(0) } else { state.usage.add(address, bytes, allowed) };
        state.rejections.record(FxBuildHasher.hash_one(event.pubkey()), address, used.is_none());
        let Some(used) = used else {
            if !std::mem::replace(&mut state.has_warned, true) {
                tracing::warn!(
                    %address,
                    bytes_max,
                    "an address has used up clients.stored_bytes_per_day; if it is your proxy, see \
                     clients.trusted_proxies"
                );
            }
            let text = "your IP address has used up its daily storage quota; try again tomorrow";
            return Err(Reason::new(Prefix::RateLimited, text));
        };
        state.has_changed = true;
        state.is_save_due |= used % bytes_max.div_ceil(SAVES_PER_QUOTA) < bytes;
        Ok(())
    }

    /// Adjusts a batch's provisional charges to match what was actually stored. Call before the commit.
    pub(crate) fn settle<'a>(
        &self,
        debits: impl DoubleEndedIterator<Item = (&'a Debit, &'a Option<Outcome>)>,
    ) {
        let mut replaced = HashSet::new();
        // Iterate in reverse, because only the last stored version of an event address survives.
        for (debit, outcome) in debits.rev() {
            let is_kept = matches!(outcome, None | Some(Outcome::Stored))
                && debit.version_of.as_ref().is_none_or(|address| replaced.insert(address));
            let due_bytes = if is_kept { debit.growth_bytes } else { 0 };
            if let Some((budget, payment)) = self.budget.as_ref().zip(debit.payment.as_ref()) {
                budget.settle(payment, due_bytes);
            }
            let Some(sender) = debit.sender else { continue };
            if due_bytes > debit.reserved_bytes {
                // An earlier version has reserved the rest, and is refunded below.
                self.state.lock().usage.add(sender, due_bytes - debit.reserved_bytes, u64::MAX);
            } else if due_bytes < debit.reserved_bytes {
                self.state.lock().usage.subtract(sender, debit.reserved_bytes - due_bytes);
            }
        }
        if self.budget.as_ref().is_some_and(StoreBudget::must_save) {
            self.save();
        }
    }

    /// Returns a warning if the quota rejects many authors. Call once a second.
    pub(crate) fn rejections(&self, now: Instant) -> Option<String> {
        let RejectedShare { rejected, users, busiest } = self.state.lock().rejections.tick(now)?;
        Some(format!(
            "clients.stored_bytes_per_day rejects {rejected} of {users} recent authors, most of them \
             at {busiest}"
        ))
    }

    /// Call once a second. True if [`Self::save`] is due.
    pub(crate) fn tick(&self) -> bool {
        let is_budget_due = self.budget.as_ref().is_some_and(StoreBudget::tick);
        let mut state = self.state.lock();
        if state.usage.advance(clock::steady()) {
            state.has_changed = true;
            state.is_save_due = true;
            state.has_warned = false;
        }
        std::mem::take(&mut state.is_save_due) || is_budget_due
    }

    /// Writes the usage to disk if it has changed. Performs blocking IO.
    pub(crate) fn save(&self) {
        let dir = self.dir.lock();
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.has_changed) && self.budget.is_none() {
            return;
        }
        let usage = state.usage.clone();
        drop(state);
        let saved = Saved { usage, budget: self.budget.as_ref().map(StoreBudget::to_saved) };
        if let Err(error) = write_json(&dir, FILE, &saved) {
            self.state.lock().has_changed = true;
            tracing::warn!(%error, "{FILE} could not be saved, so a restart may renew quotas");
        }
    }
}

pub(super) fn is_request(event: EventRef<'_>) -> bool {
    matches!(event.kind(), Kind::DELETION | Kind::VANISH)
}

/// Whether the event is neither limited nor charged, whoever sends it.
fn is_exempt(event: EventRef<'_>, policy: &Policy, admins: &[PubKey]) -> bool {
    (policy.rules.retention.keeps_for_good(event) && !is_request(event))
        || admins.contains(&event.pubkey())
        || policy.is_member(&event.pubkey())
}

/// The configured or default quota. The default applies only if the relay appears to be public and
/// to see real client IPs, since all clients behind an unknown proxy would share one quota.
fn bytes_max(config: &Config) -> Option<u64> {
    let clients = &config.clients;
    if let Some(chosen) = clients.stored_bytes_per_day {
        return chosen.map(|bytes| bytes as u64);
    }
    let has_rates = clients.events_per_s.is_some() || clients.bytes_per_s.is_some();
    let knows_addresses = !clients.trusted_proxies.is_empty() || config.tls.key_file.is_some();
    let bytes = config.store.events_bytes_max? as u64 / DEFAULT_QUOTA_DIVISOR;
    (has_rates && knows_addresses && !config.policy.authors_only).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_quota_applies_only_to_public_relay_that_sees_client_ips() {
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
