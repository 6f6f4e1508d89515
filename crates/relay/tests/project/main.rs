//! Repository-wide checks: dependency rules, import cycles, `unsafe` code, and documentation links.

#![allow(missing_docs, reason = "a test crate has no callers")]

mod architecture;
mod doc_links;
mod import_cycles;
mod unsafe_code;
