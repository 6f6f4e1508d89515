//! The text of the configuration that `init` writes.

use toml::Value;

use super::answers::Answers;
use super::route::{Route, Transport};
use super::site::Site;
use crate::args::RelayPurpose;

const ADDRESS_LIMITS: &str = r#"# The limits for each address.
connections_max = 100
events_per_s = 20
queries_per_s = 200
bytes_per_s = "1 MB"
sent_bytes_per_s = "5 MB"
"#;

const CONNECTION_LIMITS: &str = r#"# All clients arrive from one address, so the limits are for each connection.
connection_events_per_s = 20
connection_queries_per_s = 200
connection_bytes_per_s = "1 MB"
"#;

const EVICTABLE_LISTS: &str = r#"
# Count other people's profiles and lists toward the size limit. They are evicted after their
# author's last event. Without this rule they are kept forever, and can fill the disk.
[[retention]]
kinds = [0, 3, "10000-19999"]
age_s_max = "100y"
"#;

pub(super) fn render(answers: &Answers, site: &Site) -> String {
    let owner = Value::from(answers.owner.to_npub());
    let store = store(answers.purpose, site, &owner);
    let (title, own_part) = match answers.purpose {
        RelayPurpose::Public => {
            ("A public relay: everyone may read and write.", store + EVICTABLE_LISTS)
        }
        RelayPurpose::Private => {
            ("A private relay: only invited members may read and write.", private(&owner, &store))
        }
        RelayPurpose::Personal => (
            "A personal relay: it fills itself, and only you may write.",
            personal(answers, &owner, &store),
        ),
    };
    let db = Value::from(site.db.to_string_lossy().as_ref());
    let listen = Value::from(answers.route.listen.to_string());
    let name = Value::from(answers.name.as_str());
    let url = Value::from(answers.route.address.url());
    let clients = clients(&answers.route);
    let metrics = metrics(&answers.route);
    format!(
        r#"# {title}
# `zeolite-relay config --example` explains all settings. After a change, run `reload`.

# The directory with the events, the members and the relay's key. `backup` copies it.
db = {db}
# The address to which clients connect, or the proxy in front of the relay.
listen = {listen}

[relay]
# What people see in their apps and on the relay's page.
name = {name}
# description = "For those who grow their own food."
# How to reach you: an npub or an email address.
contact = {owner}
# The public address. Logins and invitations name it.
urls = [{url}]

[admin]
# These keys may ban and invite, also on the relay's page.
pubkeys = [{owner}]

[clients]
{clients}
{metrics}{own_part}"#
    )
}

fn clients(route: &Route) -> String {
    let limits = match route.transport {
        Transport::Anonymous => CONNECTION_LIMITS,
        _ => ADDRESS_LIMITS,
    };
    if route.trusted_proxies.is_empty() {
        return limits.to_owned();
    }
    let proxies = Value::from(route.trusted_proxies.clone());
    format!(
        "# A reverse proxy at this address names that of each client. Otherwise its clients share one.
trusted_proxies = {proxies}
{limits}"
    )
}

fn metrics(route: &Route) -> String {
    let listen = route.metrics_listen;
    format!(
        r#"[metrics]
# Keeps /metrics from the relay's clients, to whom it would show when private events arrive.
# Prometheus scrapes this address. Each relay on a machine needs its own port.
listen = "{listen}"

"#
    )
}

/// Only a public relay has the size limit in force: strangers cannot fill the others.
fn store(purpose: RelayPurpose, site: &Site, owner: &Value) -> String {
    let comment_sign = if purpose == RelayPurpose::Public { "" } else { "# " };
    let size_limit = Value::from(site.size_limit.as_str());
    format!(
        r#"[store]
# Above this size the oldest events are removed. Without it, all stay. The value is chosen for
# this disk, which also needs room for the search index, profiles and lists.
{comment_sign}events_bytes_max = {size_limit}

# Yours stay in any case.
[[retention]]
authors = [{owner}]
"#
    )
}

fn private(owner: &Value, store: &str) -> String {
    format!(
        r#"[policy]
# Only members may write. These keys need no invitation.
authors_only = true
authors = [{owner}]

[auth]
# Only members may read, after a login. Most apps also send each post to the person's other
# relays, and upload pictures unencrypted to a public server: that is not private.
members_only = true

[invites]
# People join by a link, which `invite` prints.
enabled = true
# Lets every member invite, and not only administrators.
# by_members = true

[live]
# A signer's answer waits so long for a phone that has switched apps.
ephemeral_keep_s = 120

{store}"#
    )
}

fn personal(answers: &Answers, owner: &Value, store: &str) -> String {
    let indexers = Value::from(Vec::from_iter(answers.indexer.iter().map(|indexer| indexer.url())));
    format!(
        r#"[policy]
# Only you may write. Others cannot even send you a message here.
authors_only = true
authors = [{owner}]
stranger_events_bytes_max = 0

[auth]
# Lets only you read, after a login. Otherwise anybody can read the public events.
# members_only = true

{store}
[[mirror]]
# These relays provide the relay lists, which lead to everything else.
urls = {indexers}
people = [{owner}]
follows = true
# Also the notes that these people answer, repost or quote.
context = true
# What mentions you, and not what mentions your follows.
inboxes = "people"
# Most relays show your private messages only after a login. To copy them, name a file with your secret key.
# auth_key_file = "owner.key"
# auth_at = "people"
# Stores what it collects, although only you may write.
all_authors = true
"#
    )
}
