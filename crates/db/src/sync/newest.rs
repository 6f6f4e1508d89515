//! Asks a relay for the newest matches of a filter with a limit.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::timeout;
use zeolite_mirror::{Connection, Input, split_filter};
use zeolite_proto::{Event, Filter, FromRelay};

/// The newest first. A long filter is asked for piece by piece, and each answer may take `patience`.
pub(super) async fn newest(
    mut connection: Connection,
    filter: &Filter,
    patience: Duration,
) -> Result<Vec<Event>, String> {
    let limit = filter.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
    if limit == 0 {
        return Ok(Vec::new());
    }
    connection.reconnect(Duration::ZERO);
    if let Some(Input::Disconnected { reason }) = connection.next(true).await.pop() {
        return Err(reason);
    }
    let mut events: Vec<Event> = Vec::new();
    for (number, mut piece) in split_filter(filter).into_iter().enumerate() {
        // Older events cannot be among the newest any more.
        piece.since = piece.since.max(events.get(limit - 1).map(Event::created_at));
        let sub = format!("p{number}");
        let answer = timeout(patience, ask(&mut connection, &sub, &piece, limit));
        events.extend(answer.await.map_err(|_| "the relay does not finish its answer")??);
        events.sort_by_key(|event| (Reverse(event.created_at()), event.id()));
        events.dedup();
        events.truncate(limit);
    }
    connection.close().await;
    Ok(events)
}

async fn ask(
    connection: &mut Connection,
    own: &str,
    filter: &Filter,
    limit: usize,
) -> Result<Vec<Event>, String> {
    connection.send(format!(r#"["REQ","{own}",{filter}]"#));
    let mut events = Vec::new();
    let mut is_complete = false;
    while !is_complete && events.len() < limit {
        for input in connection.next(true).await {
            match input {
                Input::Disconnected { reason } => return Err(reason),
                Input::Received(FromRelay::Closed { sub, text })
                    if *sub == *own && !is_complete =>
                {
                    return Err(format!("the relay refuses the filter: {text}"));
                }
                Input::Received(FromRelay::Eose { sub, .. }) => is_complete |= *sub == *own,
                Input::Received(FromRelay::Event { event, .. }) if filter.matches(event.view()) => {
                    events.push(event);
                }
                _ => {}
            }
        }
    }
    connection.send(format!(r#"["CLOSE","{own}"]"#));
    Ok(events)
}
