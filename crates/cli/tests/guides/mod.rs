//! The commands of the manual's guides, as they are written.

mod changes;
mod cluster;
mod guide;
mod library;
mod people;
mod relays;
mod settings;
