//! Runs the commands in the manual's guides, exactly as written.

mod cluster;
mod feed;
mod library;
mod migration_and_upgrade;
mod personal_and_private;
mod public_relay;
mod runner;
mod schedules;
mod settings;
