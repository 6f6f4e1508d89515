//! End-to-end tests of mirrors and collectors over real sockets, against zeolite, third-party
//! relays and faulty upstreams.

#![allow(missing_docs, reason = "a test crate has no callers")]

// The guide tests share the collector fixtures, and a separate test binary would be slow to link.
#[path = "../guides/mod.rs"]
mod guides;
#[path = "../terminal/mod.rs"]
mod terminal;

mod auth;
mod collector;
mod collector_relay;
mod compression;
mod cpu_features;
mod directions;
mod down_policy;
mod ephemeral;
mod event_size_limit;
mod fake_relay;
mod fake_relay_auth;
mod findings;
mod forwarding;
mod hostile;
mod http_errors;
mod interop;
mod keyed_copies;
mod kills;
mod listen;
mod members_only;
mod private_uploads;
mod proxy;
mod rejections;
mod relay_to_relay;
mod reload;
mod removals;
mod repeats;
mod retention;
mod running_relay;
mod shared_connections;
mod signature_verifier;
mod status;
mod stopped_relay;
mod summary;
mod support;
mod sync_state;
mod tcp_server;
mod tls;
mod transient_failures;
mod unsigned;
mod up_policy;
mod uploads;
mod verdict;
