//! The fan-out's inbox. Events have priority over control messages, so that a mass disconnect
//! doesn't delay them.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use super::fanout::FanoutInput;
use crate::limits::FANOUT_INBOX_MESSAGES;

/// The default value has no channel, and serves while the admitter runs the fan-out.
#[derive(Default)]
pub(super) struct Inbox {
    channel: Option<mpsc::Receiver<FanoutInput>>,
    /// The next message from the admitter. Its messages are never reordered.
    event: Option<FanoutInput>,
    /// Lower-priority messages that have already been received from the channel.
    pub(super) control: VecDeque<FanoutInput>,
}

impl Inbox {
    pub(super) fn new(channel: mpsc::Receiver<FanoutInput>) -> Self {
        Self { channel: Some(channel), ..Self::default() }
    }

    /// Whether a message from the admitter is waiting.
    pub(super) fn has_event(&mut self) -> bool {
        while self.event.is_none()
            && self.control.len() < FANOUT_INBOX_MESSAGES
            && let Some(Ok(message)) = self.channel.as_mut().map(mpsc::Receiver::try_recv)
        {
            if message.is_from_admitter() {
                self.event = Some(message);
            } else {
                self.control.push_back(message);
            }
        }
        self.event.is_some()
    }

    pub(super) fn try_next(&mut self) -> Option<FanoutInput> {
        if self.has_event() { self.event.take() } else { self.control.pop_front() }
    }

    /// Waits for a message; `None` when every sender is gone.
    pub(super) fn wait(&mut self) -> Option<FanoutInput> {
        self.try_next().or_else(|| self.channel.as_mut()?.blocking_recv())
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::Seq;

    use super::*;
    use crate::conn::ConnId;

    fn events() -> FanoutInput {
        FanoutInput::Admitted([].into(), Vec::new())
    }

    fn inbox(messages: Vec<FanoutInput>) -> Inbox {
        let (sender, channel) = mpsc::channel(9);
        for message in messages {
            sender.try_send(message).unwrap();
        }
        Inbox::new(channel)
    }

    fn order(mut inbox: Inbox) -> Vec<String> {
        std::iter::from_fn(|| inbox.try_next()).map(|message| format!("{message:?}")).collect()
    }

    #[test]
    fn events_overtake_disconnects() {
        let leave = |conn| FanoutInput::Disconnect(ConnId(conn));
        assert_eq!(
            order(inbox(vec![leave(1), leave(2), events()])),
            ["Admitted([], [])", "Disconnect(ConnId(1))", "Disconnect(ConnId(2))"]
        );
    }

    /// A late rollback would drop the newer events from the catch-up buffer.
    #[test]
    fn events_do_not_overtake_a_rollback() {
        let order = order(inbox(vec![FanoutInput::RolledBack(Seq(1)), events()]));
        assert!(order[0].starts_with("RolledBack"), "{order:?}");
    }

    #[test]
    fn other_messages_do_not_count_as_waiting_events() {
        assert!(!inbox(vec![FanoutInput::Disconnect(ConnId(1))]).has_event());
        assert!(inbox(vec![FanoutInput::Disconnect(ConnId(1)), events()]).has_event());
    }
}
