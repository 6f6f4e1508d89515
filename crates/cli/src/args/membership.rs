//! The arguments of `init` and `invite`.

use clap::{Args, ValueEnum};

pub(super) const INIT_HELP: &str = "\
It writes the file that --config names, by default relay.toml, and prints the next steps. On a terminal
it asks for what the flags leave out. With the Debian package, run `sudo zeolitectl init`.

It replaces a file only after a question or with --force. The old file then stays beside the new one,
which keeps its store.

--domain decides how clients reach the relay:
  relay.example                     through a reverse proxy, which adds TLS
  192.168.1.20, umbrel.local:4848   directly and without TLS, by default on port 7447
  NAME.onion                        through Tor, with limits for each connection

Examples:
  zeolite-relay init
  zeolite-relay init private --domain club.example --owner npub1... --name 'The Allotment'
  zeolite-relay init personal --domain me.example --owner npub1... --from wss://indexer.example";

pub(super) const INVITE_HELP: &str = "\
The link opens the relay's page in a browser, and can be pasted into Flotilla. It is the only line of
standard output. Whoever has it can use it; `admin deleteclaim LINK` ends it.

Examples:
  zeolite-relay invite --config relay.toml
  zeolite-relay invite --config relay.toml --expires 2d --uses 10";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum RelayPurpose {
    /// Everyone may read and write
    Public,
    /// Only invited members may read and write
    Private,
    /// The relay collects your events and those of your follows, and only you may write
    Personal,
}

#[derive(Args, Debug)]
#[non_exhaustive]
pub struct InitArgs {
    /// What the relay is for
    #[arg(value_enum)]
    pub purpose: Option<RelayPurpose>,
    /// The domain that points to this machine, or the relay's whole URL
    #[arg(long)]
    pub domain: Option<String>,
    /// Your public key, which makes you the administrator
    #[arg(long, value_name = "NPUB")]
    pub owner: Option<String>,
    /// The name that people see [default: the domain]
    #[arg(long)]
    pub name: Option<String>,
    /// For a personal relay: a relay that has your relay list
    #[arg(long, value_name = "URL")]
    pub from: Option<String>,
    /// Replace an existing file without a question
    #[arg(long)]
    pub force: bool,
}

#[derive(Args, Debug)]
#[non_exhaustive]
pub struct InviteArgs {
    /// How long the link works, such as 12h or 2d, or never [default: invites.age_s_max, which is 7d]
    #[arg(long, value_name = "TIME", value_parser = read_lifetime)]
    pub expires: Option<String>,
    /// How many people can join by it, or any
    #[arg(long, value_name = "N", default_value = "1", value_parser = read_uses)]
    pub uses: String,
}

/// Returns the parameter of `createclaim`.
fn read_lifetime(text: &str) -> Result<String, String> {
    if matches!(text, "never" | "any") {
        return Ok("any".to_owned());
    }
    // A number alone would be seconds, and was hardly meant so.
    let age_s =
        zeolite_settings::read::age(text).ok().filter(|_| text.contains(char::is_alphabetic));
    let age_s = age_s.filter(|age_s| (1..=u32::MAX.into()).contains(age_s));
    age_s
        .map(|age_s| age_s.to_string())
        .ok_or_else(|| "write a time with its unit, such as 30min, 12h or 2d, or never".to_owned())
}

/// Returns the parameter of `createclaim`.
fn read_uses(text: &str) -> Result<String, String> {
    match text.parse::<u32>() {
        Ok(1..) => Ok(text.to_owned()),
        _ if matches!(text, "any" | "unlimited") => Ok(String::new()),
        _ => Err("write a number of people, 1 or more, or any".to_owned()),
    }
}
