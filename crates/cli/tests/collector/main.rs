//! `zeolite-mirror` with several upstreams, with people, and with the tables of a configuration, against
//! relays on loopback. Every list names only servers of its own test.

#![allow(missing_docs, reason = "a test crate has no callers")]

#[allow(dead_code, reason = "the mirror's tests use the rest")]
#[path = "../mirror/fake_relay.rs"]
mod fake_relay;
#[allow(dead_code, reason = "the mirror's tests use the rest")]
#[path = "../mirror/login_policy.rs"]
mod login_policy;
#[allow(dead_code, reason = "the mirror's tests use the rest")]
#[path = "../mirror/support.rs"]
mod support;
#[allow(dead_code, reason = "the mirror's tests use the rest")]
#[path = "../mirror/tcp_server.rs"]
mod tcp_server;

// The guides need the same relays and people, and a program of their own would take long to link.
#[path = "../guides/mod.rs"]
mod guides;

mod collector;
mod context;
mod guards;
mod history;
mod live;
mod people;
mod refusals;
mod reports;
mod restarts;
mod restore;
mod routing;
mod tables;
mod upstream;
mod upstreams;
mod verdicts;
