//! Pace and back-off of connections, for each host and for all.

#[derive(Default)]
pub(crate) struct Hosts {}
