//! What `init` must know: from its flags, or else by questions on a terminal.

use std::io::{self, IsTerminal, Write};

use anyhow::{anyhow, bail, ensure};
use clap::ValueEnum;
use zeolite_mirror::RelayAddress;
use zeolite_proto::PubKey;
use zeolite_settings::read;
use zeolite_settings::secrets::{SECRET_KEY, has_secret};

use crate::args::{InitArgs, RelayPurpose};
use crate::commands::terminal;

const PURPOSES: &str = "\
  public    everyone may read and write
  private   only invited members may read and write
  personal  it collects your events and those of your follows, and only you may write
Which relay do you want?";

pub(super) struct Answers {
    pub purpose: RelayPurpose,
    pub address: RelayAddress,
    pub owner: PubKey,
    pub name: String,
    /// Only a personal relay has one.
    pub indexer: Option<RelayAddress>,
}

impl Answers {
    pub(super) fn collect(args: &InitArgs) -> anyhow::Result<Self> {
        let purpose = match args.purpose {
            Some(purpose) => purpose,
            None => answer(None, "public, private or personal", PURPOSES, |text| {
                RelayPurpose::from_str(text, true)
                    .map_err(|_| anyhow!("write one of the three words"))
            })?,
        };
        let is_personal = purpose == RelayPurpose::Personal;
        ensure!(is_personal || args.from.is_none(), "--from is only for a personal relay");
        let question = "Which domain points to this machine, such as relay.example.com?";
        let address = answer(args.domain.as_deref(), "--domain", question, read_address)?;
        let question = "What is your public key (npub1...)?";
        let owner =
            answer(args.owner.as_deref(), "--owner", question, |text| Ok(read::pubkey(text)?))?;
        let mut indexer = None;
        if is_personal {
            let question = "Which relay has your relay list? Many are on wss://purplepag.es.";
            indexer = Some(answer(args.from.as_deref(), "--from", question, read_address)?);
        }
        // Whoever has given all that is needed as flags is asked nothing.
        let name = if args.name.is_some() || (is_interactive() && args.domain.is_none()) {
            let question = format!("What is the relay's name? [{}]", address.host());
            answer(args.name.as_deref(), "--name", &question, read_name)?
        } else {
            String::new()
        };
        let name = if name.is_empty() { address.host().to_owned() } else { name };
        Ok(Self { purpose, address, owner, name, indexer })
    }
}

fn read_address(text: &str) -> anyhow::Result<RelayAddress> {
    let address = RelayAddress::read(text)?;
    ensure!(!address.url().contains(['?', '#']), "a relay's URL has no ? or #");
    Ok(address)
}

fn read_name(text: &str) -> anyhow::Result<String> {
    ensure!(!has_secret(text), SECRET_KEY);
    ensure!(!text.contains(char::is_control), "a name is one line of text");
    Ok(text.trim().to_owned())
}

fn is_interactive() -> bool {
    io::stdin().is_terminal()
}

/// Reads the value of a flag. Without one, it asks until the answer can be read.
fn answer<T>(
    given: Option<&str>,
    flag: &str,
    question: &str,
    read: impl Fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if let Some(text) = given {
        return read(text).map_err(|error| anyhow!("{flag}: {error}"));
    }
    ensure!(
        is_interactive(),
        "{flag} is missing, and there is no terminal to ask on; write for example\n  \
         zeolite-relay init private --domain relay.example.com --owner npub1..."
    );
    loop {
        match read(&ask(question)?) {
            Ok(value) => return Ok(value),
            Err(error) => terminal::say(format_args!("That does not work: {error}")),
        }
    }
}

/// False without a terminal.
pub(super) fn confirm(question: &str) -> anyhow::Result<bool> {
    if !is_interactive() {
        return Ok(false);
    }
    Ok(matches!(&*ask(&format!("{question} [y/N]"))?.to_lowercase(), "y" | "yes"))
}

fn ask(question: &str) -> anyhow::Result<String> {
    write!(io::stderr(), "{question} ")?;
    let mut line = String::new();
    if io::stdin().read_line(&mut line)? == 0 {
        bail!("the input has ended; nothing was written");
    }
    Ok(line.trim().to_owned())
}
