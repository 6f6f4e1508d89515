//! The settings of one mirror: those of a `[[mirror]]` table, which are also flags of
//! `zeolite-mirror`.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;

use sha2::{Digest, Sha256};
use zeolite_client::{Proxy, RelayAddress, wall_clock};
use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{Filter, Kind, PubKey, Timestamp};
use zeolite_settings::*;

use crate::limits::Limits;

/// Which way events are copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// From the upstream to the local side.
    #[default]
    Down,
    /// From the local side to the upstream.
    Up,
    /// In both directions.
    Both,
}

impl Direction {
    /// Whether the mirror downloads events.
    pub fn is_down(self) -> bool {
        self != Self::Up
    }

    /// Whether the mirror uploads events.
    pub fn is_up(self) -> bool {
        self != Self::Down
    }
}

/// How differences are found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Use NIP-77, falling back to paginated `REQ` if the upstream does not support it.
    #[default]
    Auto,
    /// Use only NIP-77.
    Negentropy,
    /// Use only paginated `REQ`.
    Req,
}

/// Whose mentions and gift wraps are collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Inboxes {
    /// The configured people and their follows.
    #[default]
    All,
    /// Only the configured people.
    People,
    /// Nobody.
    None,
}

/// Which relays a mirror authenticates to (NIP-42).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuthAt {
    /// Only the configured upstreams.
    #[default]
    Named,
    /// Also the relays in the people's own lists, but not their follows' relays.
    People,
    /// Every relay.
    All,
}

/// Which safety checks a restore skips. It never sends private kinds or protected events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoreAnyway {
    /// Every check applies.
    #[default]
    None,
    /// A restore does not wait for relays that could not be read, which may have deletions or newer versions.
    Unread,
    /// A restore sends events that no relay is known to have served without authentication.
    Unconfirmed,
    /// A restore skips all checks.
    All,
    /// A restore sends lists that have lost most of the entries of an earlier version.
    Shrunk,
    /// A restore sends replaceable events whose newer version may have been deleted or have expired.
    Withdrawn,
}

impl RestoreAnyway {
    /// Whether a restore may send events that are not confirmed as public.
    pub fn sends_unconfirmed(self) -> bool {
        matches!(self, Self::Unconfirmed | Self::All)
    }

    pub(crate) fn ignores_unread(self) -> bool {
        matches!(self, Self::Unread | Self::All)
    }

    pub(crate) fn sends_withdrawn(self) -> bool {
        matches!(self, Self::Withdrawn | Self::All)
    }

    pub(crate) fn sends_shrunk_lists(self) -> bool {
        matches!(self, Self::Shrunk | Self::All)
    }
}

settings! {
/// What a mirror syncs, with which relay, and how. The same settings make up a `[[mirror]]` table.
pub struct Settings {
    /// URL of the upstream relay. Use urls for more than one.
    url: RelayAddress = "ws://localhost", address().required();
    /// Several upstream relays, instead of url. An event that is on more than one is downloaded only once.
    urls: Vec<RelayAddress>, list(address());
    /// Collect these people's events from the relays in their relay lists (outbox model, NIP-65). The lists are fetched from the upstreams.
    people: Vec<PubKey>, list(pubkey()) => relay_hints: read_relay_hints;
    /// Also collect everyone these people follow.
    follows: bool = false, switch();
    /// Whose mentions and gift wraps to collect: all, people or none. "all" includes follows; "people" does not.
    inboxes: Inboxes = "all", one_of(&[
        ("all", Inboxes::All), ("people", Inboxes::People), ("none", Inboxes::None)]);
    /// Also fetch the notes that collected events reply to, repost or quote, and every author's profile.
    context: bool = false, switch();
    /// Never connect to these relays, even if a relay list names them. A URL without a path blocks the whole host.
    blocked_relays: Vec<RelayAddress>, list(address());
    /// Republish the people's own public events to any of their write relays that are missing them.
    restore: bool = false, switch();
    /// Safety check to skip when restoring: unread, unconfirmed, shrunk, withdrawn, all or none. "unread" restores even if a relay could not be read, "unconfirmed" also sends events not known to be readable without authentication, "shrunk" lists that have lost most of their entries, and "withdrawn" events whose newer version may have been deleted or have expired.
    restore_anyway: RestoreAnyway = "none", one_of(&[
        ("none", RestoreAnyway::None), ("unread", RestoreAnyway::Unread),
        ("unconfirmed", RestoreAnyway::Unconfirmed), ("shrunk", RestoreAnyway::Shrunk),
        ("withdrawn", RestoreAnyway::Withdrawn), ("all", RestoreAnyway::All)]);
    /// Allow relay lists to point to private, loopback or link-local IP addresses.
    allow_private: bool = false, switch();
    /// Name of the mirror in metrics and logs. Defaults to the first upstream's host, or "people", with a suffix if that name is taken.
    name: String, text_if("1 to 64 letters, digits, dots, dashes, colons and underscores", |text| {
        text.len() <= NAME_CHARS_MAX && text.chars().all(is_name_char)
    });
    /// Sync direction: down (from the upstream), up (to it) or both.
    dir: Direction = "down", one_of(&[
        ("down", Direction::Down), ("up", Direction::Up), ("both", Direction::Both)]);
    /// Also upload private events, to a replica of your own. Otherwise a mirror sends only what an anonymous client may read, and so holds back private kinds and all events of a members-only relay.
    private: Option<bool>, optional(switch());
    /// Mirror only events that match this filter. Every event is checked against it.
    filter: Filter = "{}", filter();
    /// Several filters, instead of one. An event is mirrored if it matches any of them.
    filters: Vec<Filter>, filters();
    /// Mirror only events created at or after this time.
    since: Option<u64>, optional(time());
    /// Mirror only events created at or before this time.
    until: Option<u64>, optional(end_time());
    /// Sync method: auto, negentropy or req. "negentropy" uses only NIP-77, "req" uses only paginated REQ, and "auto" tries NIP-77 and falls back to REQ.
    mode: Mode = "auto", one_of(&[
        ("auto", Mode::Auto), ("negentropy", Mode::Negentropy), ("req", Mode::Req)]);
    /// Stream new events only, with no backfill. Stored events are neither compared nor read.
    live_only: bool = false, switch();
    /// Reread everything at startup. Discards the progress saved by earlier runs and what they learned about relays.
    full: bool = false, switch();
    /// Skip signature verification for this upstream's events, and accept protected ones (NIP-70).
    trust: bool = false, switch();
    /// Store events from any author, even if policy.authors_only restricts writing to members.
    all_authors: bool = false, switch();
    /// Download vanish requests (NIP-62) even if the filter's kinds exclude them.
    vanish: bool = false, switch();
    /// Interval between audits, which catch backdated events.
    audit_s: u64 = 3_600, seconds(60, 31_536_000);
    /// Timeout for connecting to the upstream, for retrying a failed connection, and for a stalled response.
    timeout_s: u64 = 30, seconds(1, 3_600);
    /// File containing the secret key for authentication (NIP-42). It must be readable only by its owner.
    auth_key_file: Option<PathBuf>, optional(path());
    /// Where to authenticate with that key: named, people or all. "named" means the upstreams you name, "people" adds the relays in the people's own relay lists, and "all" means every relay.
    auth_at: AuthAt = "named", one_of(&[
        ("named", AuthAt::Named), ("people", AuthAt::People), ("all", AuthAt::All)]);
    /// Write policy plugin that approves each event before it is uploaded. Works like policy.plugin.
    up_plugin: Option<String>, optional(parsed("a string"));
    /// Write policy plugin that approves each downloaded event, or "none". Defaults to policy.plugin.
    down_plugin: Option<String>, optional(parsed("a string"));
    /// Proxy for outgoing connections: a URL, none or environment. "environment" uses ALL_PROXY, HTTPS_PROXY or HTTP_PROXY.
    proxy: Proxy = "environment",
        from_text("environment, none, or a socks5:// or http:// URL", Proxy::parse);
    fields {
        /// End after the first complete catch-up instead of staying live.
        once: bool = false;
        /// Count the differences and move nothing. Implies `once`. With `restore`, the people are still
        /// collected, since that decides what would be sent: use a copy of a store that must not change.
        dry_run: bool = false;
        /// The relays that the `nprofile` of a person names. They count if the person has no relay list.
        relay_hints: Vec<(PubKey, String)> = Vec::new();
        /// The kinds that a mirror between two relays holds back unless `private` is set. With `None`, they
        /// are all the [confidential](Kind::is_confidential) kinds. A store knows its own private kinds.
        private_kinds: Option<BTreeSet<Kind>> = None;
        /// Bounds that tests lower.
        limits: Limits = Limits::default();
    }
} }

settings! {
/// Resource limits that all mirrors of one process share.
pub struct Budget {
    /// Maximum number of connections across all mirrors. If there are more upstreams, they take turns.
    sockets_max: usize = 256, integer(2, 65_536);
    /// Memory limit for downloads across all mirrors. With less memory, fewer upstreams catch up at a time.
    memory_bytes_max: usize = "128M", size("8M", "64G");
} }

/// Mirror names are limited because they become metric labels.
const NAME_CHARS_MAX: usize = 64;

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':')
}

fn address() -> Form<RelayAddress> {
    from_reader("a ws or wss URL", RelayAddress::read)
}

/// Extracts the `nprofile` relay hints from an already validated `people` value.
fn read_relay_hints(people: &Value) -> Vec<(PubKey, String)> {
    let person = from_reader("a person", |text| Ok((read::pubkey(text)?, read::relay_hints(text))));
    let people: Vec<(PubKey, Vec<String>)> = (list(person).read)(people).unwrap_or_default();
    let mut hints = Vec::new();
    for (person, urls) in people {
        hints.extend(urls.into_iter().map(|url| (person, url)));
    }
    hints
}

fn filter() -> Form<Filter> {
    let form =
        Form::new("a NIP-01 filter as a JSON string, such as '{\"kinds\":[0,1]}'".into(), text);
    let read = Box::new(move |value: &_| {
        read_filter(&(form.read)(value)?).map_err(|why| format!("is not usable: {why}"))
    });
    Form { accepts: form.accepts, is_required: false, read }
}

fn filters() -> Form<Vec<Filter>> {
    let read = Box::new(|value: &Value| {
        let texts = filter_texts(value).ok_or("must be a list of filters")?;
        let numbered = (1..).zip(texts).map(|(number, text)| {
            read_filter(&text)
                .map_err(|why| format!("has an unusable filter number {number}: {why}"))
        });
        numbered.collect()
    });
    Form { accepts: "a list of filters, or a JSON array of them".into(), is_required: false, read }
}

fn filter_texts(value: &Value) -> Option<Vec<String>> {
    if let Value::Array(entries) = value {
        return entries.iter().map(text).collect();
    }
    let filters: Vec<serde_json::Value> = serde_json::from_str(value.as_str()?).ok()?;
    Some(filters.iter().map(ToString::to_string).collect())
}

/// A conflict between `people`, or a related setting, and the other settings.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum PeopleConflict {
    #[error("{setting} needs people; list their public keys")]
    NoPeople { setting: &'static str },
    #[error("{setting} needs {other}")]
    Needs { setting: &'static str, other: &'static str },
    #[error("people cannot be combined with dir; to send their own events back, use restore")]
    Direction,
    #[error("people cannot be combined with private; a restore never sends private events")]
    Private,
    #[error(
        "people cannot be combined with live_only, which would skip their stored relay lists; to \
         limit the backfill, use since"
    )]
    LiveOnly,
    #[error(
        "people cannot be combined with --dry-run, because their relay lists must be stored first"
    )]
    DryRun,
    #[error("people replaces authors and #p; remove those fields from the filter")]
    FilterNamesPeople,
}

/// Parses a filter. Rejects unknown fields, since ignoring them would match more than intended, and
/// relative times, which would change the filter at every start.
fn read_filter(text: &str) -> Result<Filter, String> {
    if text.starts_with('[') {
        return Err("it is a list; put several filters into `filters`".into());
    }
    let filter = read::filter(text, None).map_err(|error| error.to_string())?;
    match filter {
        Filter { limit: Some(_), .. } => Err("a mirror does not support limit; use since".into()),
        Filter { search: Some(_), .. } => Err("a search cannot be mirrored".into()),
        _ => Ok(filter),
    }
}

const TIME_FORMATS: &str =
    "seconds since 1970, a date such as 2026-01-31, or an age such as 12h or 30d";

fn time() -> Form<u64> {
    from_reader(TIME_FORMATS, |text| match read_time(text, wall_clock())? {
        time if time <= CREATED_AT_MAX => Ok(time),
        _ => Err(read::ValueError::new("that is later than any event can be dated")),
    })
}

/// Like [`time`], but clamps values beyond the maximum timestamp instead of rejecting them.
fn end_time() -> Form<u64> {
    from_reader(TIME_FORMATS, |text| Ok(read_time(text, wall_clock())?.min(CREATED_AT_MAX)))
}

/// Accepts `90m` as minutes. Confusing it with months is harmless, as a mirror removes nothing.
fn read_time(text: &str, now: Timestamp) -> Result<u64, read::ValueError> {
    let text = read::tidy(text);
    let minutes = text.strip_suffix('m').map(|number| format!("{number}min"));
    Ok(read::time(minutes.as_deref().unwrap_or(text), now)?.0)
}

impl Settings {
    /// Moves `since` and `until` into the filter, makes the first of `urls` the `url`, and names the
    /// mirror if it has no name. Fails if the settings contradict each other or one of the `others`.
    pub fn complete(&mut self, others: &[Self]) -> Result<(), String> {
        if self.up_plugin.is_some() && !self.dir.is_up() && !self.restore {
            return Err("up_plugin needs dir = \"up\" or \"both\", or restore".to_owned());
        }
        if self.down_plugin.is_some() && !self.dir.is_down() {
            return Err("down_plugin needs dir = \"down\" or \"both\"".to_owned());
        }
        self.check_people().map_err(|conflict| conflict.to_string())?;
        if let Some(both) = self.upstreams().iter().find(|url| self.blocked_relays.contains(url)) {
            return Err(format!(
                "{both} is both an upstream and in blocked_relays; remove it from one of them"
            ));
        }
        let mut seen = HashSet::new();
        self.urls.retain(|address| seen.insert(address.url().to_owned()));
        if let Some(first) = self.urls.first() {
            self.url = first.clone();
        }
        // Hash the filters before adding relative times, which differ at every start.
        let suffix = self.name_suffix();
        if !self.filters.is_empty() && self.filter != Filter::default() {
            return Err("filter and filters are both set; move the filter into filters".to_owned());
        }
        if self.live_only && (self.is_one_shot() || self.full) {
            let why = "a live-only mirror reads no stored events and never finishes";
            return Err(format!("{why}; omit --once, --dry-run and --full"));
        }
        let Self { filter, filters, since, until, .. } = self;
        let filters = if filters.is_empty() { std::slice::from_mut(filter) } else { filters };
        let (since, until) = (since.take(), until.take());
        for filter in filters {
            merge_time_bound("since", since, &mut filter.since)?;
            merge_time_bound("until", until, &mut filter.until)?;
            if filter.matches_nothing() {
                return Err("the filter matches nothing".to_owned());
            }
        }
        if self.name.is_empty() {
            self.name = self.default_name(&suffix, others);
        }
        if others.iter().any(|other| other.name == self.name) {
            return Err(format!("the name {:?} is used twice", self.name));
        }
        Ok(())
    }

    /// Fails if a setting requires `people` and there are none, or conflicts with `people`.
    pub(crate) fn check_people(&self) -> Result<(), PeopleConflict> {
        if self.restore_anyway != RestoreAnyway::None && !self.restore {
            return Err(PeopleConflict::Needs { setting: "restore_anyway", other: "restore" });
        }
        if self.people.is_empty() {
            let given = [
                ("follows", self.follows),
                ("inboxes", self.inboxes != Inboxes::default()),
                ("context", self.context),
                ("blocked_relays", !self.blocked_relays.is_empty()),
                ("restore", self.restore),
                ("allow_private", self.allow_private),
                ("auth_at", self.auth_at != AuthAt::default()),
            ];
            return match given.into_iter().find(|(_, is_given)| *is_given) {
                Some((setting, _)) => Err(PeopleConflict::NoPeople { setting }),
                None => Ok(()),
            };
        }
        let names_people = |filter: &Filter| {
            filter.authors.is_some() || filter.tags.iter().any(|tag| tag.letter == b'p')
        };
        if self.dir != Direction::Down {
            Err(PeopleConflict::Direction)
        } else if self.sends_private() {
            Err(PeopleConflict::Private)
        } else if self.live_only {
            Err(PeopleConflict::LiveOnly)
        } else if self.dry_run && !self.restore {
            Err(PeopleConflict::DryRun)
        } else if self.all_filters().iter().any(names_people) {
            Err(PeopleConflict::FilterNamesPeople)
        } else if self.auth_at != AuthAt::Named && self.auth_key_file.is_none() {
            Err(PeopleConflict::Needs { setting: "auth_at", other: "auth_key_file" })
        } else {
            Ok(())
        }
    }

    /// Whether uploads include the events that an anonymous client may not read.
    pub fn sends_private(&self) -> bool {
        self.private == Some(true)
    }

    /// The upstreams that the settings name: `urls`, or else `url`.
    pub fn upstreams(&self) -> &[RelayAddress] {
        if self.urls.is_empty() { std::slice::from_ref(&self.url) } else { &self.urls }
    }

    /// Whether the mirror has several upstreams or tracks people. If so, its progress includes a
    /// [`Collection`](crate::Collection).
    pub fn is_collector(&self) -> bool {
        self.urls.len() > 1 || !self.people.is_empty()
    }

    /// Distinguishes mirrors of one host, regardless of their order in the config file. Names are
    /// public and a URL path may be secret, so this is a hash too short to identify a long path.
    fn name_suffix(&self) -> String {
        let ways = [self.dir.is_down(), self.dir.is_up()].map(u8::from);
        let filters: Vec<String> = self.all_filters().iter().map(Filter::to_string).collect();
        let mut text = format!("{} {}", self.url.url(), filters.join(" "));
        text.extend(self.urls.iter().skip(1).map(RelayAddress::url));
        text.extend(self.people.iter().map(PubKey::to_string));
        faster_hex::hex_string(&Sha256::new_with_prefix(ways).chain_update(text).finalize()[..3])
    }

    /// The host or "people", plus `suffix` and then a number if the name is taken. An exact
    /// duplicate of another mirror is a mistake, so it gets the same name and is rejected later.
    fn default_name(&self, suffix: &str, others: &[Self]) -> String {
        let with_tail = |tail: String| {
            let host = if self.people.is_empty() { self.url.authority() } else { "people" };
            let host = host.chars().filter(|c| is_name_char(*c));
            host.take(NAME_CHARS_MAX - tail.len()).chain(tail.chars()).collect::<String>()
        };
        let numbered = (2..=others.len()).map(|number| format!("-{suffix}-{number}"));
        let mut names =
            [String::new(), format!("-{suffix}")].into_iter().chain(numbered).map(with_tail);
        let is_free = |name: &String| {
            let owner = others.iter().find(|other| other.name == *name);
            owner.is_none_or(|owner| *owner == Self { name: name.clone(), ..self.clone() })
        };
        names.find(is_free).expect("there are more names than others")
    }

    /// Whether this is a one-shot run, rather than a continuous one.
    pub(crate) fn is_one_shot(&self) -> bool {
        self.once || self.dry_run
    }

    /// The effective filters: `filters`, or else `filter`. An event must match at least one.
    pub fn all_filters(&self) -> &[Filter] {
        if self.filters.is_empty() { std::slice::from_ref(&self.filter) } else { &self.filters }
    }
}

fn merge_time_bound(
    key: &str,
    given: Option<u64>,
    within: &mut Option<Timestamp>,
) -> Result<(), String> {
    if given.is_some() && within.is_some() {
        return Err(format!("{key} is also set in the filter"));
    }
    *within = given.map(Timestamp).or(*within);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(tables: &[(&str, u64)]) -> Result<Vec<String>, String> {
        let mut mirrors: Vec<Settings> = Vec::new();
        for (url, since) in tables {
            let url = RelayAddress::parse(url).expect("a URL");
            let mut mirror = Settings { url, since: Some(*since), ..Settings::default() };
            mirror.complete(&mirrors)?;
            mirrors.push(mirror);
        }
        Ok(mirrors.into_iter().map(|mirror| mirror.name).collect())
    }

    #[test]
    fn default_names_are_independent_of_since_and_config_order() {
        let first = names(&[("ws://a", 1), ("ws://a/x", 1), ("ws://a/y", 1)]).expect("names");
        let later = names(&[("ws://a", 2), ("ws://a/y", 2), ("ws://a/x", 2)]).expect("names");
        assert_eq!(first[0], "a");
        assert_eq!([&first[1], &first[2]], [&later[2], &later[1]]);
        let long = format!("ws://{}", "a".repeat(70));
        let alike = names(&[(&long, 1), (&long, 2), (&long, 3), (&long, 4)]).expect("names");
        assert!(alike.iter().all(|name| name.len() == NAME_CHARS_MAX), "{alike:?}");
        assert!(names(&[("ws://a", 1), ("ws://a", 2), ("ws://a", 2)]).is_err());
    }

    #[test]
    fn times_are_absolute_or_ages() {
        for (text, expected) in [
            ("1700000000", Some(1_700_000_000)),
            ("90m", Some(994_600)),
            ("12h", Some(956_800)),
            ("30d", Some(0)),
            ("h", None),
            ("1.5h", Some(994_600)),
            ("2026-01-01", Some(1_767_225_600)),
            ("99999999999999999999w", None),
            ("1700000000000", None),
        ] {
            assert_eq!(read_time(text, Timestamp(1_000_000)).ok(), expected, "{text}");
        }
    }
}
