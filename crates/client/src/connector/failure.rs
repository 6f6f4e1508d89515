//! Why an attempt to connect has failed: a kind for the program, and a text for people.

use std::time::Duration;

use crate::address::RelayAddress;

/// Why there is no connection, or no connection any more, for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConnectionError(pub(super) String);

/// What kind of failure has ended an attempt to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DialFailure {
    /// The guard forbids the address, or it needs Tor. No packet was sent to it.
    Forbidden,
    /// Nothing answers at this host and port: DNS, TCP or TLS has failed, or the server is silent.
    Unreachable,
    /// A server answers, and there is no relay at this path.
    NoRelay,
    /// The server does not admit this client: 401, 402, 403 or 451.
    Denied,
    /// The server asks for patience: 429, or 503 with `Retry-After`. The pause that is left may be zero.
    Busy(Duration),
    /// The server redirects to this address.
    Moved(Box<RelayAddress>),
    /// The fault is on this machine, such as a proxy that is down or too many open files.
    Local,
}

#[derive(Debug)]
pub(super) struct DialError {
    pub kind: DialFailure,
    pub error: ConnectionError,
}

impl DialFailure {
    pub(super) fn because(self, text: impl ToString) -> DialError {
        DialError { kind: self, error: ConnectionError(text.to_string()) }
    }
}

impl DialError {
    /// Says what could not be connected to.
    pub(super) fn at(self, target: impl std::fmt::Display) -> Self {
        self.kind.because(format!("cannot connect to {target}: {}", self.error))
    }
}
