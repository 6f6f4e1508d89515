//! Fetches the newest `limit` matches of a filter from a relay. `zeolite_client` handles rate
//! limiting and interprets rejections.

use std::cmp::Reverse;
use std::slice;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use zeolite_client::{
    Action, Client, Connection, Ending, Incoming, NextStep, Refusal, Refused, RejectedRequest,
    Reply, Requester,
};
use zeolite_proto::{Event, Filter, FromRelay, Timestamp};

use crate::limits::{SYNC_REFUSALS_MAX, SYNC_RESEND_AFTER};

pub(super) enum Failure {
    /// Another attempt may succeed.
    Temporary(String),
    /// The relay permanently rejects every chunk of the filter.
    Refused(String),
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        let text = format!("the relay refuses the filter: {}", refused.text);
        if refused.kind.may_pass() { Self::Temporary(text) } else { Self::Refused(text) }
    }
}

/// Returns the matches newest first, skipping rejected filter chunks. `timeout` is per request.
pub(super) async fn newest(
    mut connection: Connection,
    filter: &Filter,
    timeout: Duration,
) -> Result<Vec<Event>, Failure> {
    let limit = filter.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
    if limit == 0 {
        return Ok(Vec::new());
    }
    let mut client = Client::new(timeout, false, 0.0);
    connection.reconnect(Duration::ZERO);
    for input in connection.next(true).await {
        match input {
            Incoming::Connected { limits, .. } => client.connect(limits),
            Incoming::Disconnected { reason } => return Err(Failure::Temporary(reason)),
            _ => {}
        }
    }
    let start = Instant::now();
    let mut query =
        Query { connection, client, start, filter, limit, events: Vec::new(), page: Vec::new() };
    query.fetch_chunks().await?;
    query.connection.close().await;
    Ok(query.events)
}

struct Query<'a> {
    connection: Connection,
    client: Client,
    /// The instant from which `client` measures time.
    start: Instant,
    filter: &'a Filter,
    limit: usize,
    events: Vec<Event>,
    /// The timestamps of the events in the latest response.
    page: Vec<Timestamp>,
}

impl Query<'_> {
    fn chunks(&self) -> std::vec::IntoIter<Filter> {
        self.client.known().lists().split(self.filter).into_iter()
    }

    async fn fetch_chunks(&mut self) -> Result<(), Failure> {
        let mut chunks = self.chunks();
        let mut is_served = false;
        let mut refusals = Vec::new();
        while let Some(mut chunk) = chunks.next()
            && (is_served || refusals.len() < SYNC_REFUSALS_MAX)
        {
            // Once we have `limit` events, anything older than the last of them is irrelevant.
            chunk.since = chunk.since.max(self.events.get(self.limit - 1).map(Event::created_at));
            match self.paginate(chunk.clone()).await? {
                None => is_served = true,
                Some(refused) if refused.kind.may_pass() && refused.kind != Refusal::Unclear => {
                    return Err(refused.into());
                }
                Some(refused) if self.narrow(&chunk, &refused, is_served) => chunks = self.chunks(),
                Some(refused) => refusals.push(refused),
            }
        }
        match refusals.into_iter().max_by_key(|refused| refused.kind.may_pass()) {
            Some(refused) if !is_served => Err(refused.into()),
            _ => Ok(()),
        }
    }

    fn narrow(&mut self, chunk: &Filter, refused: &Refused, is_served: bool) -> bool {
        let request = RejectedRequest::query(slice::from_ref(self.filter), chunk);
        let step =
            self.client.known_mut().take_next_step(request.allows_trials(!is_served), refused);
        step != NextStep::GiveUp
    }

    /// Paginates while the relay may be capping its responses. Returns the first page's rejection.
    async fn paginate(&mut self, mut chunk: Filter) -> Result<Option<Refused>, Failure> {
        let mut earlier_events = self.events.len();
        let mut refusal = self.fetch_page(&chunk).await?;
        if refusal.is_some() {
            return Ok(refusal);
        }
        while refusal.is_none()
            && self.events.len() < self.limit
            && self.page.len() >= self.client.known().largest_answer()
            && let Some(&oldest) = self.page.iter().min()
            && oldest.0 > 0
            && chunk.until.is_none_or(|until| oldest <= until)
        {
            // If one timestamp fills a whole page, skip past it. The mirror fetches the rest.
            let has_new = self.events.len() > earlier_events;
            chunk.until = Some(if has_new { oldest } else { oldest.saturating_sub(1) });
            earlier_events = self.events.len();
            refusal = self.fetch_page(&chunk).await?;
        }
        Ok(None)
    }

    /// Fetches one page, retrying as `client` advises. Returns the rejection, if any.
    async fn fetch_page(&mut self, chunk: &Filter) -> Result<Option<Refused>, Failure> {
        loop {
            while !self.client.may_send() {
                self.exchange(self.client.free_at()).await?;
            }
            let ending = self.request_once(chunk).await?;
            self.events.sort_by_key(|event| (Reverse(event.created_at()), event.id()));
            self.events.dedup();
            self.events.truncate(self.limit);
            match ending {
                Some(Ending::Again(_)) => {}
                Some(Ending::Refused(refused)) => return Ok(Some(refused)),
                Some(Ending::Answered { .. }) | None => return Ok(None),
            }
        }
    }

    /// Sends one `REQ`. Returns `None` if it stops early at `limit`, which some relays ignore.
    async fn request_once(&mut self, chunk: &Filter) -> Result<Option<Ending>, Failure> {
        self.client.flush_closes();
        let request = self.client.ask(Requester::Paging, slice::from_ref(chunk));
        let late_at = self.client.now() + self.client.timeout();
        let mut repeat_at =
            (self.client.now() < SYNC_RESEND_AFTER).then(|| self.client.now() + SYNC_RESEND_AFTER);
        self.page.clear();
        while self.page.len() < self.limit {
            let deadlines = [repeat_at, self.client.complaint_deadline()];
            let deadline = deadlines.into_iter().flatten().fold(late_at, Duration::min);
            if let Some(reply) = self.exchange(deadline).await? {
                return Ok(Some(reply.ending));
            }
            if let Some(at) = repeat_at.take_if(|at| self.client.now() >= *at)
                && let Some(reply) = self.client.take_unanswered(at).pop()
            {
                return Ok(Some(reply.ending));
            }
            if self.client.now() >= late_at {
                return Err(Failure::Temporary("the relay does not finish its answer".into()));
            }
        }
        self.client.close(request);
        Ok(None)
    }

    /// Sends the client's queued messages, then handles the next input to arrive before `deadline`.
    async fn exchange(&mut self, deadline: Duration) -> Result<Option<Reply>, Failure> {
        // `Send` is the only possible action, since this client never authenticates or uploads.
        while let Some(Action::Send(text)) = self.client.next_action() {
            self.connection.send(text);
        }
        let inputs = timeout_at(self.start + deadline, self.connection.next(true)).await;
        self.client.set_now(self.start.elapsed());
        let mut reply = None;
        for input in inputs.unwrap_or_default() {
            match input {
                Incoming::Disconnected { reason } => return Err(Failure::Temporary(reason)),
                Incoming::Received(message) => reply = self.handle(message).or(reply),
                _ => {}
            }
        }
        Ok(reply.or_else(|| self.client.take_dropped()?.1.pop()))
    }

    fn handle(&mut self, message: FromRelay) -> Option<Reply> {
        match message {
            FromRelay::Eose { sub, hint } => return self.client.take_eose(&sub, hint),
            FromRelay::Closed { sub, text } => return self.client.take_closed(&sub, &text),
            FromRelay::Notice { text } => self.client.take_notice(&text, false),
            FromRelay::Event { sub, event } if self.filter.matches(event.view()) => {
                self.client.take_event(&sub, &event)?;
                self.page.push(event.created_at());
                self.events.push(event);
            }
            _ => {}
        }
        None
    }
}
