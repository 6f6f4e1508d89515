//! The clients of a private relay with invitations (NIP-43). Each function fails if an answer is wrong.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use zeolite_proto::Event;
pub use zeolite_proto::{EventId, PubKey};

use crate::corpus::{Author, Unsigned, is_signed, on_all_cores};
use crate::drivers::{block_on, now};
use crate::message::Message;
use crate::socket::{Refused, Socket, Target};

const NOTE: u16 = 1;
const MEMBER_LIST: u16 = 13_534;
const JOIN: u16 = 28_934;
const LEAVE: u16 = 28_936;

/// The first request of a member after the login.
const NEWEST_NOTE: &str = r#"{"kinds":[1],"limit":1}"#;

/// What the relay signs about one person. The numbers are kinds.
#[derive(Clone, Copy, Debug)]
pub enum Notice {
    Joined = 8_000,
    Removed = 8_001,
}

/// The relay's signed list of members.
#[derive(Debug)]
pub struct MemberList {
    /// The size of the message that publishes it.
    pub bytes: usize,
    pub keys: HashSet<PubKey>,
}

fn sign(author: &Author, kind: u16, tag: &[&str]) -> Event {
    let tags = [tag.iter().map(|text| (*text).to_owned()).collect()];
    Unsigned::new(author, now().0, kind, &tags, "").sign(author)
}

/// Gives the time until the `OK`, which must be true and begin with `prefix`.
pub(crate) async fn publish(
    socket: &mut Socket,
    event: &Event,
    prefix: &str,
) -> anyhow::Result<Duration> {
    let mut answer = None;
    let text = event.message();
    let asking = socket.request(&text, |message, elapsed| {
        if let Message::Ok(id, is_accepted, reason) = message
            && id == event.id()
        {
            answer = Some((is_accepted, reason, elapsed));
        }
        answer.is_some()
    });
    asking.await?;
    let (is_accepted, reason, elapsed) = answer.context("there is no OK")?;
    let kind = event.kind();
    ensure!(is_accepted && reason.starts_with(prefix), "kind {kind}: OK {is_accepted} {reason:?}");
    Ok(elapsed)
}

async fn log_in(relay: &Target, person: &Author) -> anyhow::Result<Socket> {
    let mut socket = Socket::connect(relay, 0).await?;
    socket.await_challenge().await?;
    socket.log_in(&relay.url, person).await?;
    Ok(socket)
}

/// Lets people join, with one request in flight on each socket. Gives the times until the `OK`.
pub fn join(
    relay: &Target,
    people: &[Author],
    code: &str,
    sockets: usize,
) -> anyhow::Result<Vec<Duration>> {
    let requests = on_all_cores(people, |person| sign(person, JOIN, &["claim", code]));
    let shares = requests.chunks(requests.len().div_ceil(sockets).max(1));
    let clients = shares.map(async |share| {
        let mut socket = Socket::connect(relay, 0).await?;
        let mut times = Vec::new();
        for request in share {
            times.push(publish(&mut socket, request, "info:").await?);
        }
        anyhow::Ok(times)
    });
    Ok(block_on(async { try_join_all(clients).await })?.concat())
}

/// Lets members leave, and checks that they can no longer read.
pub fn leave(relay: &Target, members: &[Author]) -> anyhow::Result<()> {
    block_on(async {
        for member in members {
            let mut socket = log_in(relay, member).await?;
            publish(&mut socket, &sign(member, LEAVE, &["-"]), "info:").await?;
            let Err(error) = socket.ask(NEWEST_NOTE).await else {
                bail!("{} can read after leaving", member.pubkey);
            };
            let refused = error.downcast::<Refused>()?;
            ensure!(refused.reason.starts_with("restricted:"), "{refused}");
        }
        Ok(())
    })
}

/// Publishes the note that [`read`] asks for.
pub fn post(relay: &Target, member: &Author) -> anyhow::Result<EventId> {
    let note = sign(member, NOTE, &["t", "welcome"]);
    block_on(async { publish(&mut log_in(relay, member).await?, &note, "").await })?;
    Ok(note.id())
}

/// One member after the other connects, logs in and reads the note. Gives the time that each took.
pub fn read(relay: &Target, members: &[&Author], note: EventId) -> anyhow::Result<Vec<Duration>> {
    block_on(async {
        let mut times = Vec::new();
        for member in members {
            let start = Instant::now();
            let answer = log_in(relay, member).await?.subscribe(NEWEST_NOTE, |_, _| {}).await?;
            times.push(start.elapsed());
            ensure!(answer.ids == [note], "{} did not get the note", member.pubkey);
        }
        Ok(times)
    })
}

/// Waits until `reader` has got a notice about each of the people.
pub fn await_notices(
    relay: &Target,
    reader: &Author,
    notice: Notice,
    people: &[Author],
) -> anyhow::Result<()> {
    let mut missing: HashSet<String> = people.iter().map(|it| it.pubkey.to_string()).collect();
    let request = json!(["REQ", "notices", {"kinds": [notice as u16], "#p": missing}]).to_string();
    let waiting = async {
        let mut socket = log_in(relay, reader).await?;
        let asking = socket.request(&request, |message, _| {
            if let Message::Event(_, _, json) = message
                && let Ok(event) = Event::from_json(json)
            {
                for key in event.tag_values("p") {
                    missing.remove(key);
                }
            }
            missing.is_empty()
        });
        asking.await
    };
    block_on(waiting).with_context(|| format!("{} notices are missing", missing.len()))?;
    Ok(())
}

/// The list that `own_key` has signed.
pub fn member_list(relay: &Target, reader: &Author, own_key: PubKey) -> anyhow::Result<MemberList> {
    let filter = json!({"kinds": [MEMBER_LIST], "authors": [own_key.to_string()]}).to_string();
    let mut text = None;
    block_on(async {
        log_in(relay, reader)
            .await?
            .subscribe(&filter, |_, json| text = Some(json.to_owned()))
            .await
    })?;
    let list = Event::from_json(&text.context("the relay has no list of members")?)?;
    ensure!(list.pubkey() == own_key && is_signed(list.view()), "the list has a wrong signature");
    let keys = list.tag_values("member").map(PubKey::from_hex).collect::<Result<_, _>>()?;
    Ok(MemberList { bytes: list.message().len(), keys })
}
