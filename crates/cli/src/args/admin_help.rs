//! Builds the text of `admin --help`.

use zeolite_policy::methods;

/// Admin methods defined outside `zeolite_policy`, as (name, parameters, description).
const RELAY_METHODS: [(&str, &str, &str); 12] = [
    ("listreportedpubkeys", "", "lists reported people who are not banned"),
    ("dismissreports", "KEY", "dismisses the current reports about a person"),
    (
        "listrecentevents",
        "[ID|KEY|RANGE]",
        "lists newly stored and rejected events with their sources",
    ),
    ("listauditlog", "[TEXT] [COUNT]", "lists who changed or deleted what, newest first"),
    (
        "deleteeventsfrom",
        "RANGE [SINCE] [UNTIL]",
        "removes the events recently stored from an IP range",
    ),
    ("freenonmemberquota", "[SINCE]", "removes non-members' latest burst, or all since then"),
    ("listupstreams", "", "lists the mirrors' upstream relays and their states"),
    ("createclaim", "[CODE] [LIFETIME] [USES]", "creates an invitation; CODE is random by default"),
    ("listclaims", "", "lists the invite codes that are still valid"),
    ("listinvitations", "[CODE]", "lists all invitations with link, creator, state and uses"),
    ("deleteclaim", "CODE", "cancels an invitation; members who used it stay"),
    ("revokeclaim", "CODE", "also removes those members and everyone they invited"),
];

/// Width of the usage column. Longer entries push their description to the next line.
const USAGE_CHARS: usize = 36;

pub(super) fn admin_help() -> String {
    let all =
        methods().map(|method| (method.name, method.params, method.about)).chain(RELAY_METHODS);
    let mut help = "Methods:\n".to_owned();
    for (name, params, about) in all {
        let mut usage = format!("{name} {params}");
        if usage.len() > USAGE_CHARS {
            help += &format!("  {}\n", std::mem::take(&mut usage));
        }
        help += &format!("  {usage:<USAGE_CHARS$}  {about}\n");
    }
    format!("{help}\n{ADMIN_HELP}")
}

const ADMIN_HELP: &str = "\
KEY is a public key (hex or npub1...). CODE is an invite code or invite link. Invitations
require invites.enabled, and `zeolite-relay invite` is the easiest way to create one.

Methods that ban, block or allow, and those that undo them, accept several entries before the
reason. They are saved as one change, up to the first entry that is rejected. Put quotes around
text that contains spaces.

With - in place of the entries, they read a list from standard input, and change nothing unless
all of it is valid. It may be one entry per line with # comments, CSV with the entries in its first
column, a JSON array, or the output of a list method. Its reasons take precedence over yours.

SINCE and UNTIL are dates, or ages such as 2h or 30min, and refer to when an event arrived.
deleteeventsfrom keeps members' events and established profiles and lists; preview it with
--dry-run.

Each method reports on standard error what it changed, or why nothing changed. It fails if
something else, such as the configuration, overrides it. The relay will not ban its own key or
an administrator, and will not block a trusted proxy, a cluster node or (with --url) your own IP
address.

A name, description or icon set here overrides the configuration. Set it to '' to go back to the
configured value.

On the relay's machine, run this as the relay's user or as root, with the relay's --config or
--db. No key is needed.

From another machine, --url must be listed in the relay's relay.urls, and your public key in its
admin.pubkeys. Your secret key (64 hex digits or nsec1...) is read from the --key file, which
must be readable only by you (chmod 600), or from ZEOLITE_ADMIN_KEY. The key itself is never
sent.

With a key but no --url, the request goes to the relay running on the store. If there is none,
it goes to the listen address, by default ws://127.0.0.1:7447.

Examples:
  zeolite-relay admin --config /etc/zeolite/relay.toml banpubkey npub1... spam
  zeolite-relay admin --config /etc/zeolite/relay.toml unallowpubkey npub1...
  zeolite-relay admin --config /etc/zeolite/relay.toml banpubkey - spam < keys.txt
  zeolite-relay admin --url wss://relay.example --key ./admin.key listbannedpubkeys";
