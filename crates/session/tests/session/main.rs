//! Tests of the protocol of one connection.

mod commands;
mod events;
mod login;
mod reconciliation;
mod robustness;
mod support;
