//! What requests allocate, by an allocator that counts.

mod bound;
mod heap;
mod requests;
mod scans;
