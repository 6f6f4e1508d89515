//! Drives the machine's components: advances them, routes their events and schedules catch-ups.

mod advance;
mod collector_setup;
mod dispatch;
mod inputs;
mod saved_state;
pub(super) mod schedule;
pub(super) mod state_tracker;
