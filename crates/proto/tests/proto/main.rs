//! Tests of events, filters and messages.

mod client_msg;
mod event;
mod filter;
mod from_relay;
mod oracle;
mod record;
mod support;
