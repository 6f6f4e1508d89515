//! The generated corpora and worlds.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]

mod corpus;
mod messenger_corpus;
mod sample;
mod world;
