//! The arguments of `init` and `invite`.

use clap::{Args, ValueEnum};

pub(super) const INIT_HELP: &str = "\
Writes the file named by --config (default: relay.toml) and prints the next steps. On a
terminal, it prompts for anything you did not pass as a flag. If you installed the Debian
package, run `sudo zeolitectl init` instead.

An existing file is replaced only if you confirm or pass --force. A copy of the old file is
saved next to the new one, and the new configuration uses the same store.

--domain determines how clients reach the relay:
  relay.example                     through a reverse proxy that terminates TLS
  192.168.1.20, umbrel.local:4848   directly, without TLS (default port: 7447)
  NAME.onion                        through Tor, with per-connection rate limits

Examples:
  zeolite-relay init
  zeolite-relay init private --domain club.example --owner npub1... --name 'The Allotment'
  zeolite-relay init personal --domain me.example --owner npub1... --from wss://indexer.example";

pub(super) const INVITE_HELP: &str = "\
The link opens the relay's web UI in a browser, and can also be pasted into Flotilla. It is the
only line on standard output. Anyone who has the link can use it. To cancel it, run `admin
deleteclaim LINK`.

Examples:
  zeolite-relay invite --config relay.toml
  zeolite-relay invite --config relay.toml --expires 2d --uses 10";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RelayPurpose {
    /// Anyone can read and write
    Public,
    /// Only invited members can read and write
    Private,
    /// Backs up your events and your follows' events; only you can write
    Personal,
}

#[derive(Args, Debug)]
pub struct InitArgs {
    /// Type of relay
    #[arg(value_enum)]
    pub purpose: Option<RelayPurpose>,
    /// Domain name that points to this machine, or the relay's full URL
    #[arg(long)]
    pub domain: Option<String>,
    /// Your public key, which becomes the relay's administrator
    #[arg(long, value_name = "NPUB")]
    pub owner: Option<String>,
    /// Display name of the relay [default: the domain]
    #[arg(long)]
    pub name: Option<String>,
    /// For a personal relay, a relay to fetch your relay list (NIP-65) from
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,
    /// Overwrite an existing file without asking
    #[arg(long)]
    pub force: bool,
}

#[derive(Args, Debug)]
pub struct InviteArgs {
    /// When the link expires, such as 12h, 2d or never [default: invites.age_s_max, normally 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    pub expires: Option<String>,
    /// How many people can use the link, or "any"
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_uses)]
    pub uses: String,
}

/// Converts `--expires` to the LIFETIME parameter of `createclaim`.
fn parse_lifetime(text: &str) -> Result<String, String> {
    if matches!(text, "never" | "any") {
        return Ok("any".to_owned());
    }
    // Require a unit: a bare number would mean seconds, which is almost certainly a mistake.
    let age_s =
        zeolite_settings::read::age(text).ok().filter(|_| text.contains(char::is_alphabetic));
    let age_s = age_s.filter(|age_s| (1..=u32::MAX.into()).contains(age_s));
    age_s.map(|age_s| age_s.to_string()).ok_or_else(|| {
        "expected a duration with a unit, such as 30min, 12h or 2d, or never".to_owned()
    })
}

/// Converts `--uses` to the USES parameter of `createclaim`. Empty means unlimited.
fn parse_uses(text: &str) -> Result<String, String> {
    match text.parse::<u32>() {
        Ok(1..) => Ok(text.to_owned()),
        _ if matches!(text, "any" | "unlimited") => Ok(String::new()),
        _ => Err("expected a number of people (1 or more), or any".to_owned()),
    }
}
