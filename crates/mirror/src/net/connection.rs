//! The client's connection, with a machine's [`Input`]s.

use std::time::Duration;

use zeolite_client::{Connector, Incoming};

use crate::machine::Input;

/// At most one connection, or the attempt to make one.
pub struct Connection(zeolite_client::Connection);

impl Connection {
    /// Without `asks_limits`, [`Input::Connected`] will have none.
    pub fn new(connector: Connector, asks_limits: bool) -> Self {
        Self(zeolite_client::Connection::new(connector, asks_limits))
    }

    pub(super) fn of_client(connection: zeolite_client::Connection) -> Self {
        Self(connection)
    }

    pub(super) fn connector(&self) -> &Connector {
        self.0.connector()
    }

    /// Closes the connection and makes another one after a while: no sooner than `after`, nor than a
    /// `Retry-After` of the relay allows.
    pub fn reconnect(&mut self, after: Duration) {
        self.0.reconnect(after);
    }

    /// The next inputs. Pending while messages are not wanted and the connection is up.
    pub async fn next(&mut self, wants_messages: bool) -> Vec<Input> {
        self.0.next(wants_messages).await.into_iter().map(input).collect()
    }

    pub fn send(&self, text: String) {
        self.0.send(text);
    }

    /// Closes the connection in order, if the relay allows it in time.
    pub async fn close(&mut self) {
        self.0.close().await;
    }
}

fn input(incoming: Incoming) -> Input {
    match incoming {
        Incoming::Connected { wall, limits } => Input::Connected { wall, limits },
        Incoming::Disconnected { reason } => Input::Disconnected { reason },
        Incoming::Received(message) => Input::Received(message),
        Incoming::Unreadable(why) => Input::Unreadable(why),
    }
}
