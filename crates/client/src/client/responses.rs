//! Turns a relay's responses and rejections into request outcomes.
//!
//! A `NOTICE` has no subscription id, so it is attached to every pending request. If such a request
//! then gets an empty result, or no response at all, it counts as rejected.

use std::time::Duration;

use zeolite_proto::{EoseHint, Event};

use super::{
    Client, Complaint, Ending, NoticeDuringRequest, OpenRequest, RejectionStreak, Reply, RequestId,
    Requester,
};
use crate::refusal::{Refusal, Refused};

/// Pending messages count as dropped if the relay stays silent this long after an error notice. The
/// longer timeout below applies if the notice is vague.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);
const VAGUE_NOTICE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to retry unclassified rejections, as long as their messages keep changing.
const UNCLEAR_RETRY_TIMEOUT: Duration = Duration::from_secs(6);

impl Client {
    fn request_index(&self, sub: &str) -> Option<usize> {
        self.requests.iter().position(|request| *request.sub == *sub)
    }

    /// Handles an `EVENT`, and returns the request that it belongs to.
    pub fn take_event(&mut self, sub: &str, event: &Event) -> Option<(Requester, RequestId)> {
        let request = self.count_event(sub)?;
        self.learned.record_event_size(event);
        Some(request)
    }

    /// Like [`Self::take_event`], for an event that could not be parsed.
    pub fn count_event(&mut self, sub: &str) -> Option<(Requester, RequestId)> {
        let at = self.request_index(sub)?;
        let request = &mut self.requests[at];
        request.events += 1;
        Some((request.requester, request.id))
    }

    pub fn take_eose(&mut self, sub: &str, hint: EoseHint) -> Option<Reply> {
        let at = self.request_index(sub).filter(|at| !self.requests[*at].is_live)?;
        self.note_progress();
        let request = &mut self.requests[at];
        let OpenRequest { id, requester, sent_at, bytes, filters, events, .. } = *request;
        let mut notice = request.notice.take();
        if let Some(NoticeDuringRequest { refusal: None, text, .. }) = &notice {
            if events > 0 {
                self.harmless_notice = Some(text.clone());
            }
            if requester == Requester::Tail || self.harmless_notice.as_ref() == Some(text) {
                notice = None;
            }
        }
        if let Some(notice) = notice.take_if(|_| events == 0) {
            let ending = self.ending_after_notice(requester, sent_at, notice);
            self.close(id);
            return Some(Reply { requester, id, ending });
        }
        self.note_answer(requester, sent_at, bytes);
        if requester == Requester::Tail {
            self.requests[at].is_live = true;
        } else {
            // A multi-filter result says nothing about the per-filter result limit.
            self.learned.record_result_count(if filters == 1 { events } else { 0 });
            self.close(id);
        }
        let is_clean = notice.is_none();
        let hint = if is_clean { hint } else { EoseHint::None };
        Some(Reply { requester, id, ending: Ending::Answered { hint, is_clean } })
    }

    pub fn take_closed(&mut self, sub: &str, text: &str) -> Option<Reply> {
        let at = self.request_index(sub)?;
        self.note_progress();
        let request = self.requests.remove(at);
        let OpenRequest { id, requester, sent_at, is_live, .. } = request;
        let refused = Refused::new(Refusal::of_request(text, None), text);
        if self.closed_means_eose(&request, &refused) {
            self.note_answer(requester, sent_at, request.bytes);
            self.learned.record_result_count(if request.filters == 1 { request.events } else { 0 });
            let is_clean = request.notice.is_none();
            return Some(Reply {
                requester,
                id,
                ending: Ending::Answered { hint: EoseHint::None, is_clean },
            });
        }
        self.trouble(format!("REQ refused: {text}"));
        if let Some(wait) = refused.retry_delay() {
            self.pacer.wait_until(self.now + wait);
        }
        let ending = if is_live {
            Ending::Refused(refused)
        } else {
            self.judge(requester, sent_at, refused)
        };
        Some(Reply { requester, id, ending })
    }

    /// Whether a `CLOSED` should be treated as `EOSE`. The chorus relay sends an empty one after a
    /// query by ids, and `auth-required` after a result from which it has withheld events.
    fn closed_means_eose(&mut self, request: &OpenRequest, refused: &Refused) -> bool {
        if refused.text.is_empty() {
            return request.is_by_ids;
        }
        let may_be_redacted = request.requester != Requester::Tail
            && refused.may_mean_withheld_events()
            && !self.login.may_succeed_after(request.sent_at);
        if may_be_redacted
            && request.events > 0
            && request.filters == 1
            && self.redaction_message.is_none()
        {
            self.redaction_message = Some(refused.text.clone());
        }
        may_be_redacted && self.redaction() == Some(&refused.text)
    }

    pub fn redaction(&self) -> Option<&str> {
        self.redaction_message.as_deref()
    }

    /// Handles a `NOTICE`. Set `is_shared` if messages other than `REQ`s are pending too.
    pub fn take_notice(&mut self, text: &str, is_shared: bool) {
        let refusal = Refusal::classify_notice(text);
        let is_unambiguous = self.pending_requests() == 1 && !is_shared;
        for request in self.requests.iter_mut().filter(|request| !request.is_live) {
            if refusal.is_some() || request.notice.is_none() {
                request.notice =
                    Some(NoticeDuringRequest { refusal, text: text.to_owned(), is_unambiguous });
            }
        }
        let Some(kind) = refusal else { return };
        if matches!(kind, Refusal::RateLimited | Refusal::Crowded) {
            self.pacer.slow_down(self.now, self.last_sent_at);
            self.queued_closes.append(&mut self.recent_closes);
        }
        self.complaint = Some(Complaint { refused: Refused::new(kind, text), at: self.now });
    }

    pub fn complaint_deadline(&self) -> Option<Duration> {
        let Complaint { refused, at } = self.complaint.as_ref()?;
        let is_vague = matches!(refused.kind, Refusal::Unclear | Refusal::Failed | Refusal::Final);
        let silence = if is_vague { VAGUE_NOTICE_TIMEOUT } else { NOTICE_TIMEOUT };
        Some(self.progress_at.max(*at) + silence)
    }

    /// Once an error notice is followed by silence, returns it and fails the affected requests.
    pub fn take_dropped(&mut self) -> Option<(Complaint, Vec<Reply>)> {
        self.complaint_deadline().filter(|at| self.now >= *at)?;
        let complaint = self.complaint.take()?;
        let is_dropped = |request: &OpenRequest| {
            request.events == 0
                && request.notice.as_ref().is_some_and(|notice| notice.refusal.is_some())
        };
        let mut replies = Vec::new();
        while let Some(request) = self.requests.iter_mut().find(|request| is_dropped(request)) {
            let OpenRequest { id, requester, sent_at, bytes, .. } = *request;
            let notice = request.notice.take().expect("dropped requests have a notice");
            if notice.refusal == Some(Refusal::TooLarge) {
                self.suspect_size(bytes);
            }
            replies.push(Reply {
                requester,
                id,
                ending: self.ending_after_notice(requester, sent_at, notice),
            });
            self.close(id);
        }
        Some((complaint, replies))
    }

    /// Closes requests sent before `sent_before` that got no response, and reports them as
    /// retryable (`Unclear`). Some relays drop messages that arrive right after the handshake.
    pub fn take_unanswered(&mut self, sent_before: Duration) -> Vec<Reply> {
        let early = self.requests.iter().filter(|request| request.sent_at < sent_before);
        let replies: Vec<Reply> = early
            .filter(|request| !request.is_live && request.events == 0 && request.notice.is_none())
            .map(|&OpenRequest { requester, id, .. }| Reply {
                requester,
                id,
                ending: Ending::Again(Refusal::Unclear),
            })
            .collect();
        replies.iter().for_each(|reply| self.close(reply.id));
        replies
    }

    fn ending_after_notice(
        &mut self,
        requester: Requester,
        sent_at: Duration,
        notice: NoticeDuringRequest,
    ) -> Ending {
        let kind = match notice.refusal {
            Some(kind @ (Refusal::RateLimited | Refusal::Crowded | Refusal::Failed)) => kind,
            Some(kind) if notice.is_unambiguous => kind,
            _ => Refusal::Unclear,
        };
        self.judge(requester, sent_at, Refused::new(kind, notice.text))
    }

    /// Records a successful response to a message of size `bytes` that was sent at `sent_at`.
    pub fn note_answer(&mut self, requester: Requester, sent_at: Duration, bytes: usize) {
        self.rejection_streaks[requester as usize] = None;
        self.largest_accepted_bytes = self.largest_accepted_bytes.max(bytes);
        self.pacer.on_success(sent_at);
    }

    /// Briefly delays further messages, after a response that suggests a transient failure.
    pub fn pause(&mut self) {
        self.pacer.pause(self.now);
    }

    /// Decides whether to retry a rejected message that was sent at `sent_at`, and applies backoff.
    pub fn judge(&mut self, requester: Requester, sent_at: Duration, refused: Refused) -> Ending {
        let now = self.now;
        if requester != Requester::Upload {
            self.refusals += 1;
            self.pacer.on_rejection(now);
            if refused.is_about_kinds() {
                self.pacer.limit_to_one_request();
            }
        }
        if self.login.may_fix_rejection(refused.kind, &refused.text, sent_at, now) {
            let was_early = self.login.deadline().is_some();
            if !was_early {
                self.pacer.back_off(now, sent_at);
            }
            return Ending::Again(Refusal::Auth);
        }
        let retry_timeout = match refused.kind {
            Refusal::RateLimited | Refusal::Crowded => self.retry_timeouts.rate_limit,
            Refusal::Failed => self.retry_timeouts.relay_error,
            Refusal::Unclear => self.timeout.min(UNCLEAR_RETRY_TIMEOUT),
            Refusal::TooLarge | Refusal::LongList | Refusal::Auth | Refusal::Final => {
                return Ending::Refused(refused);
            }
        };
        let streak = self.rejection_streaks[requester as usize].get_or_insert_with(|| {
            RejectionStreak { since: now, text: refused.text.clone(), text_since: now }
        });
        if streak.text != refused.text {
            streak.text.clone_from(&refused.text);
            streak.text_since = now;
        }
        // Concurrent requests may share one transient failure, so only a later one is a repeat.
        let is_repeated = sent_at > streak.text_since;
        if now - streak.since >= retry_timeout || (is_repeated && refused.kind == Refusal::Unclear)
        {
            return Ending::Refused(refused);
        }
        if refused.kind == Refusal::Crowded {
            self.learned.record_subscription_limit(self.requests.len());
        }
        if refused.kind == Refusal::RateLimited {
            self.pacer.slow_down(now, sent_at);
        } else {
            self.pacer.back_off(now, sent_at);
        }
        Ending::Again(refused.kind)
    }
}
