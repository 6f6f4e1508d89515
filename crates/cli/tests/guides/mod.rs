//! The commands of the manual's guides, as they are written.

mod cluster;
mod guide;
mod library;
mod people;
mod relays;
