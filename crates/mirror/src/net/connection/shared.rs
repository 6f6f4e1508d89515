//! One connection for all mirrors of a URL.

use super::{Connection, Connector};

#[derive(Default)]
pub(crate) struct SharedConnections {}

impl SharedConnections {
    /// A mirror's part of the connection to this relay. `login` is its key in hex, or empty.
    pub(crate) fn join(&self, connector: Connector, _login: &str) -> Connection {
        Connection::new(connector, true)
    }
}
