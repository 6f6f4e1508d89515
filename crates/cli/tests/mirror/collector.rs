//! `zeolite-mirror` with several upstreams, with people, and with the tables of a configuration, against
//! relays on loopback. Every list names only servers of its own test.

mod context;
mod guards;
mod history;
mod live;
pub(crate) mod people;
mod refusals;
mod reports;
mod restarts;
mod restore;
mod routing;
pub(crate) mod runs;
mod tables;
pub(crate) mod upstream;
mod upstreams;
mod verdicts;
