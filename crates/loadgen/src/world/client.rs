//! Fills the relays of a world, and reads them, as an anonymous client.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use tokio::time::timeout;
use zeolite_proto::{Event, EventId, Filter};

use crate::corpus::{Author, SEED, Unsigned};
use crate::drivers::{block_on, now};
use crate::members;
use crate::message::Message;
use crate::socket::{Socket, Target};

/// Events that are sent before their answers are read.
const WINDOW: usize = 100;

/// Ids in one query; no relay of a world cuts so short an answer.
const IDS_MAX: usize = 500;

const SILENCE: Duration = Duration::from_secs(60);

async fn connect(relay: SocketAddr) -> anyhow::Result<Socket> {
    Socket::connect(&Target::new(&format!("ws://{relay}"), None, SILENCE)?, 0).await
}

/// Returns when each event is answered. A refusal is an answer: [`served`] tells what the relay has.
pub fn publish(relay: SocketAddr, events: &[Event]) -> anyhow::Result<()> {
    block_on(async {
        let mut socket = connect(relay).await?;
        for window in events.chunks(WINDOW) {
            for event in window {
                socket.sender().queue(event);
            }
            socket.sender().flush().await?;
            let mut answers = 0;
            while answers < window.len() {
                let reading = socket.read(|message, _| {
                    // Some relays refuse an event with a notice alone.
                    answers += usize::from(matches!(message, Message::Ok(..) | Message::Notice(_)));
                });
                timeout(SILENCE, reading).await.context("the relay does not answer events")??;
            }
        }
        Ok(())
    })
}

/// Publishes an event that is dated now, which the relay must accept. Returns its id unless the
/// relay withholds it.
pub fn publish_new(relay: SocketAddr, kind: u16) -> anyhow::Result<Option<EventId>> {
    // No corpus has this author.
    let author = Author::new(SEED, usize::MAX);
    let tags = [vec!["p".to_owned(), author.pubkey.to_string()]];
    let content = format!("published at {:?}", UNIX_EPOCH.elapsed()?);
    let event = Unsigned::new(&author, now().0, kind, &tags, &content).sign(&author);
    block_on(async { members::publish(&mut connect(relay).await?, &event, "").await })?;
    Ok(served(relay, &[event])?.pop())
}

/// Those of the events that a relay returns when it is asked for their ids.
pub fn served(relay: SocketAddr, events: &[Event]) -> anyhow::Result<Vec<EventId>> {
    block_on(async {
        let mut socket = connect(relay).await?;
        let mut served = Vec::new();
        for events in events.chunks(IDS_MAX) {
            let filter = Filter::new().ids(events.iter().map(Event::id)).limit(IDS_MAX as u64);
            served.extend(socket.ask(&filter.to_string()).await?.ids);
        }
        Ok(served)
    })
}
