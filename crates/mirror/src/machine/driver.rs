//! Drives the machine's components: advances them, routes their events and schedules catch-ups.

mod advance;
mod collector_setup;
mod dispatch;
mod inputs;
pub(super) mod live_downloads;
mod live_only;
pub(super) mod live_uploads;
mod saved_state;
pub(super) mod schedule;
pub(super) mod state_tracker;
