//! The generated corpora and worlds.

#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]

mod corpus;
mod messenger_corpus;
mod sample;
mod world;
