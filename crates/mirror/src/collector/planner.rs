//! From lists to "which relay is asked for whom". It is a pure function.
//!
//! | of a person | is asked for at |
//! |---|---|
//! | lists | the named upstreams |
//! | events | the `write` relays of kind 10002 |
//! | mentions | its `read` relays |
//! | gift wraps | the relays of kind 10050 |
//!
//! Where a person has no relay that can be called, the named upstreams take its place. For a restore they
//! are asked for the people's events in any case, since they may have newer versions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use zeolite_client::RelayAddress;
use zeolite_client::guard::{check_url, host_key};
use zeolite_proto::{PubKey, relay_url_without_query};

use super::lists::{Lists, PersonLists};
use super::wants::{Topic, Wants, count_people};
use crate::settings::{Inboxes, Settings};

/// URLs of one host that are called. Most paths in lists are invented, and show what the root does, so
/// the root is asked for the people of all further ones.
pub(super) const HOST_URLS_MAX: usize = 8;

/// URLs that are called. A crawl of the whole network finds 17,000, of which 5,000 are worth a visit.
const URLS_MAX: usize = 20_000;

/// Redirects in a row that are followed.
const REDIRECTS_MAX: usize = 3;

pub(super) type Url = Arc<str>;

/// What the collector has learned by its visits.
pub(super) trait Experience {
    /// Whether this person's lists were asked for. Until then nobody knows whom not to call.
    fn is_looked_up(&self, person: &PubKey) -> bool;
    fn is_down(&self, url: &str) -> bool;
    fn moved_to(&self, url: &str) -> Option<&str>;
}

/// One relay of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Route {
    pub address: RelayAddress,
    pub is_named: bool,
    /// The relay stands in a list of the people themselves, and not only in those of their follows.
    pub is_own: bool,
    /// Why it is never called.
    pub forbidden: Option<String>,
    /// Whether anybody may call it, so that what it serves without a login is public.
    pub is_open: bool,
    pub wants: Wants,
    /// The people whose events are confirmed there.
    pub confirms: Wants,
    /// The people whose events are put back there.
    pub restores: Wants,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub routes: BTreeMap<Url, Route>,
    /// For a restore, the write relays of each named person, also those that may not be called.
    pub write_relays: BTreeMap<PubKey, BTreeSet<Url>>,
    pub people: u64,
    pub people_without_list: u64,
    pub urls_left_out: u64,
}

impl Route {
    fn new(address: RelayAddress, is_named: bool) -> Self {
        Self {
            address,
            is_named,
            is_own: false,
            forbidden: None,
            is_open: false,
            wants: Wants::new(),
            confirms: Wants::new(),
            restores: Wants::new(),
        }
    }
}

/// The plan of a collector without people: every named upstream, with the filters of the settings.
pub(super) fn named_only(settings: &Settings) -> Plan {
    let named =
        settings.upstreams().iter().map(|it| (it.url().into(), Route::new(it.clone(), true)));
    Plan { routes: named.collect(), ..Plan::default() }
}

pub(super) fn plan(settings: &Settings, lists: &Lists, experience: &dyn Experience) -> Plan {
    let people_lists = lists.people.iter().filter_map(|person| lists.everybody.get(person));
    let mut planner = Planner {
        settings,
        experience,
        plan: named_only(settings),
        blocked: Blocked::of(people_lists.flat_map(|lists| &lists.blocked)),
        entries: HashMap::new(),
    };
    // The people's own lists may forbid the relays of their follows.
    let is_ready = lists.people.iter().all(|person| experience.is_looked_up(person));
    for (person, own) in &lists.everybody {
        planner.add_to_named(Topic::Lists, *person);
        if is_ready && experience.is_looked_up(person) {
            planner.add_person(*person, own, lists.people.contains(person));
        }
    }
    planner.bound_hosts();
    planner.bound_urls();
    planner.add_confirmations(&lists.people);
    Plan { people: lists.everybody.len() as u64, ..planner.plan }
}

/// Reads an entry of a list. People leave out the scheme, and add blanks and queries.
pub(super) fn read_url(entry: &str) -> Option<RelayAddress> {
    let entry = entry.trim();
    let is_bare = !entry.contains("://") && entry.contains('.');
    let url = if is_bare { format!("wss://{entry}") } else { entry.to_owned() };
    RelayAddress::parse(&relay_url_without_query(&url)?).ok()
}

/// Relays never to call. An entry without a path stands for all URLs of its host.
#[derive(Default)]
struct Blocked(HashSet<(String, String)>);

impl Blocked {
    fn of<'a>(entries: impl IntoIterator<Item = &'a String>) -> Self {
        let addresses = entries.into_iter().filter_map(|entry| read_url(entry));
        Self(addresses.map(|address| (host_key(&address), address.path())).collect())
    }

    fn has(&self, address: &RelayAddress) -> bool {
        let has = |path: String| self.0.contains(&(host_key(address), path));
        !self.0.is_empty() && (has("/".to_owned()) || has(address.path()))
    }
}

struct Planner<'a> {
    settings: &'a Settings,
    experience: &'a dyn Experience,
    plan: Plan,
    blocked: Blocked,
    /// The relay of each entry that was met; `None` if it is no URL.
    entries: HashMap<&'a str, Option<RelayAddress>>,
}

impl<'a> Planner<'a> {
    fn add_to_named(&mut self, topic: Topic, person: PubKey) {
        for address in self.settings.upstreams() {
            self.route(address).wants.insert((topic, person));
        }
    }

    fn add_person(&mut self, person: PubKey, lists: &'a PersonLists, is_own: bool) {
        self.plan.urls_left_out += lists.left_out;
        let blocked = Blocked::of(&lists.blocked);
        let mut add = |topic, entries| self.add_list((topic, person), entries, &blocked, is_own);
        let has_list = add(Topic::Events, &lists.write);
        let mut lacking = if has_list { vec![] } else { vec![Topic::Events] };
        if is_own && self.settings.restore {
            self.add_to_named(Topic::Events, person);
        }
        let has_inboxes = match self.settings.inboxes {
            Inboxes::All => true,
            Inboxes::People => is_own,
            Inboxes::None => false,
        };
        if has_inboxes {
            if !self.add_list((Topic::Mentions, person), &lists.read, &blocked, is_own) {
                lacking.push(Topic::Mentions);
            }
            // Most people have no list for gift wraps, since they get none (NIP-17).
            let has_inbox =
                self.add_list((Topic::GiftWraps, person), &lists.inbox, &blocked, is_own);
            if !has_inbox && !has_list {
                lacking.push(Topic::GiftWraps);
            }
        }
        self.plan.people_without_list += u64::from(!has_list);
        for topic in lacking {
            self.add_to_named(topic, person);
        }
    }

    /// False if none of the relays can be called.
    fn add_list(
        &mut self,
        want: (Topic, PubKey),
        entries: &'a [String],
        blocked: &Blocked,
        is_own: bool,
    ) -> bool {
        let restores = self.settings.restore && is_own && want.0 == Topic::Events;
        let mut is_served = false;
        for entry in entries {
            let Some(address) = self.read(entry) else { continue };
            let is_down = self.experience.is_down(address.url());
            if restores {
                self.plan.write_relays.entry(want.1).or_default().insert(address.url().into());
            }
            let route = self.route(&address);
            if route.forbidden.is_some() || (blocked.has(&address) && !route.is_named) {
                continue;
            }
            route.wants.insert(want);
            route.restores.extend(restores.then_some(want));
            route.is_own |= is_own;
            is_served |= !is_down;
        }
        is_served
    }

    /// The relay that an entry leads to, after redirects. A relay that is never called redirects nowhere.
    fn read(&mut self, entry: &'a str) -> Option<RelayAddress> {
        if let Some(address) = self.entries.get(entry) {
            return address.clone();
        }
        let mut address = read_url(entry);
        for _ in 0..REDIRECTS_MAX {
            let source = address.as_ref().filter(|it| self.forbid(it).is_none());
            let target = source.and_then(|it| self.experience.moved_to(it.url()));
            let Some(target) = target.and_then(read_url) else { break };
            address = Some(target);
        }
        self.plan.urls_left_out += u64::from(address.is_none());
        self.entries.insert(entry, address.clone());
        address
    }

    fn forbid(&self, address: &RelayAddress) -> Option<String> {
        if self.blocked.has(address) {
            return Some("the people's list of kind 10006 says never to call it".to_owned());
        }
        let checked = if self.settings.allow_private { Ok(()) } else { check_url(address) };
        checked.err().map(|why| why.to_string())
    }

    fn route(&mut self, address: &RelayAddress) -> &mut Route {
        if !self.plan.routes.contains_key(address.url()) {
            let route =
                Route { forbidden: self.forbid(address), ..Route::new(address.clone(), false) };
            self.plan.routes.insert(address.url().into(), route);
        }
        self.plan.routes.get_mut(address.url()).expect("it was just added")
    }

    fn add_confirmations(&mut self, people: &BTreeSet<PubKey>) {
        let own: Wants = people.iter().map(|person| (Topic::Events, *person)).collect();
        for route in self.plan.routes.values_mut() {
            // A secret path or a private address may take the place of a login.
            let is_plain = || {
                route.address.path() == "/"
                    && (self.settings.allow_private || check_url(&route.address).is_ok())
            };
            route.is_open = !route.is_named || route.is_own || is_plain();
            if route.is_open {
                route.confirms = route.wants.intersection(&own).copied().collect();
            }
        }
    }

    /// The URLs that lists name, those of the people first, and then those of many follows.
    fn listed_by_rank(&self) -> Vec<Url> {
        let mut listed: Vec<_> = self.plan.routes.iter().filter(|(_, it)| !it.is_named).collect();
        listed.sort_by_cached_key(|(url, route)| {
            (Reverse(route.is_own), Reverse(count_people(&route.wants)), url.len())
        });
        listed.into_iter().map(|(url, _)| Arc::clone(url)).collect()
    }

    fn bound_hosts(&mut self) {
        let mut hosts: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for url in self.listed_by_rank() {
            hosts.entry(host_key(&self.plan.routes[&url].address)).or_default().push(url);
        }
        for urls in hosts.into_values().filter(|urls| urls.len() > HOST_URLS_MAX) {
            let best = &self.plan.routes[&urls[0]].address;
            let root = RelayAddress::parse(&format!("{}://{}", best.scheme(), best.authority()));
            let Ok(root) = root else { continue };
            let others = urls.into_iter().filter(|url| **url != *root.url());
            let mut wants = BTreeSet::new();
            for url in others.skip(HOST_URLS_MAX - 1) {
                wants.extend(self.plan.routes.remove(&url).into_iter().flat_map(|it| it.wants));
                self.plan.urls_left_out += 1;
            }
            let root = self.route(&root);
            if root.forbidden.is_none() {
                root.wants.extend(wants);
            }
        }
    }

    fn bound_urls(&mut self) {
        if self.plan.routes.len() > URLS_MAX {
            for url in self.listed_by_rank().into_iter().skip(URLS_MAX) {
                self.plan.routes.remove(&url);
                self.plan.urls_left_out += 1;
            }
        }
        self.plan
            .routes
            .retain(|_, it| it.is_named || it.forbidden.is_some() || !it.wants.is_empty());
    }
}

#[cfg(test)]
mod tests;
