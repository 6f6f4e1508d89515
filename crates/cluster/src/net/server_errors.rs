//! Logs the asynchronous errors that a NATS server sends, such as permission violations.
//!
//! When a permission is missing, a request just times out and a subscription stays silent, so these
//! errors are the only way to learn the cause.

use std::time::Instant;

use async_nats::{Event, ServerError};
use parking_lot::Mutex;
use zeolite_proto::LogThrottle;

use crate::limits::ERROR_LOG_INTERVAL;

/// Logs each line once per interval, since requests are retried twice a second.
pub(super) struct ServerErrorLog(Mutex<LogThrottle<String>>);

impl Default for ServerErrorLog {
    fn default() -> Self {
        Self(Mutex::new(LogThrottle::new(1, ERROR_LOG_INTERVAL)))
    }
}

impl ServerErrorLog {
    pub(super) fn log(&self, event: &Event) {
        let Event::ServerError(error) = event else { return };
        let line = explain(error);
        if self.should_log(&line, Instant::now()) {
            tracing::warn!("{line}");
        }
    }

    fn should_log(&self, line: &str, now: Instant) -> bool {
        self.0.lock().allows(line.to_owned(), now)
    }
}

fn explain(error: &ServerError) -> String {
    let ServerError::Other(text) = error else {
        return format!(
            "NATS reports \"{error}\"; check cluster.nats_key_file and the server's log"
        );
    };
    let Some((operation, subject)) = parse_violation(text) else {
        return format!(
            "NATS reports {text:?}; see the server's log, and the limits of the account"
        );
    };
    format!(
        "NATS denies the permission to {operation} to {subject:?}; allow that subject in the \
         `{operation}` permissions of the user in cluster.nats_key_file, then reload NATS and this \
         node. docs/cluster-nats.md lists all subjects"
    )
}

/// Extracts the operation and subject from `Permissions Violation for Publish to "events"`.
fn parse_violation(text: &str) -> Option<(&'static str, String)> {
    let (what, rest) = text.split_once('"')?;
    let (subject, _) = rest.split_once('"')?;
    let what = what.to_ascii_lowercase();
    let what = what.strip_prefix("permissions violation for ")?;
    let operation = if what.starts_with("subscription") { "subscribe" } else { "publish" };
    Some((operation, wildcard_subject(subject)))
}

/// Replaces the varying suffix of inbox, decision and watcher subjects with the wildcard `>`.
fn wildcard_subject(subject: &str) -> String {
    let prefixes = ["_INBOX.", "$KV.cluster.decisions.", "$JS.API.CONSUMER.CREATE.KV_cluster."];
    match prefixes.into_iter().find(|prefix| subject.starts_with(prefix)) {
        Some(prefix) => format!("{prefix}>"),
        None => subject.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_error_reports_operation_and_subject() {
        for (text, expected) in [
            (r#"Permissions Violation for Publish to "events""#, r#"publish to "events""#),
            (
                r#"Permissions Violation for Subscription to "live" using queue "q""#,
                r#"subscribe to "live""#,
            ),
            (
                r#"Permissions Violation for Subscription to "_INBOX.a.*""#,
                r#"subscribe to "_INBOX.>""#,
            ),
            ("maximum subscriptions exceeded\u{1b}", r#""maximum subscriptions exceeded\u{1b}""#),
        ] {
            let line = explain(&ServerError::Other(text.into()));
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn repeated_error_is_logged_once_per_interval() {
        let errors = ServerErrorLog::default();
        let now = Instant::now();
        assert_eq!(["a", "b", "a"].map(|line| errors.should_log(line, now)), [true, true, false]);
        assert!(errors.should_log("a", now + ERROR_LOG_INTERVAL));
    }
}
