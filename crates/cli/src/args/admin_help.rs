//! The help of `admin`.

use zeolite_policy::methods;

/// The methods that the relay has beside those of the policy: name, parameters and effect.
const RELAY_METHODS: [(&str, &str, &str); 9] = [
    ("listreportedpubkeys", "", "lists reported people who are not banned"),
    ("listrecentevents", "[ID|RANGE]", "lists the newest events with their senders' addresses"),
    (
        "deleteeventsfrom",
        "RANGE [SINCE] [UNTIL]",
        "removes the events that an address has recently stored",
    ),
    ("listupstreams", "", "lists the relays that mirrors connect to, with their states"),
    (
        "createclaim",
        "[CODE] [LIFETIME] [USES]",
        "makes an invitation; without CODE, with a random one",
    ),
    ("listclaims", "", "lists the invite codes that can be used"),
    ("listinvitations", "[CODE]", "lists all invitations with link, maker, state and uses"),
    ("deleteclaim", "CODE", "ends an invitation; those who joined by it stay"),
    ("revokeclaim", "CODE", "also removes who joined by it, and all whom they invited"),
];

/// The width of a method with its parameters. A longer one has its effect on the next line.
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
KEY is a public key, in hex or as npub1... CODE is an invite code or its link. Invitations need
invites.enabled, and `zeolite-relay invite` is the short way to make one.

A method that bans, blocks or allows, or takes that back, accepts several entries before the reason.
Each becomes a request, up to the first that fails. Put a text of several words in quotes.

SINCE and UNTIL are ages such as 2h or 30min, or dates, and refer to when an event arrived.
deleteeventsfrom spares members' events and established profiles and lists; see its --dry-run.

A method says on standard error what it has changed, or why nothing did. It fails if something else
overrides it, such as the configuration. The relay refuses to ban its own key or an administrator, and to
block a trusted proxy, a node, or with --url your own address.

A name, description or icon that is set here overrides the configuration. An empty one ('') gives it
back.

On the relay's machine, run this as the relay's user or as root, with its --config or --db. That
needs no key.

From elsewhere, --url must be one of the relay's relay.urls, and your public key one of its
admin.pubkeys. The secret key, 64 hex digits or nsec1..., is read from the file named by --key, which
only you may read (chmod 600), or from the variable ZEOLITE_ADMIN_KEY. It is sent nowhere.

With a key and without --url, the request goes to the relay that runs on the store. If there is none, it
goes to the address of the setting listen, by default ws://127.0.0.1:7447.

Examples:
  zeolite-relay admin --config /etc/zeolite/relay.toml banpubkey npub1... spam
  zeolite-relay admin --config /etc/zeolite/relay.toml unallowpubkey npub1...
  xargs zeolite-relay admin --config /etc/zeolite/relay.toml banpubkey < keys.txt
  zeolite-relay admin --url wss://relay.example --key ./admin.key listbannedpubkeys";
