//! The commands of the manual's guides, as they are written.

mod guide;
mod people;
mod relays;
