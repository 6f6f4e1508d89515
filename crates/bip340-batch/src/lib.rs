//! Fast verification of many BIP-340 (Schnorr) signatures, as Bitcoin and Nostr use them.
//!
//! ```
//! use bip340_batch::Verifier;
//!
//! let verifier = Verifier::new(10_000); // remembers 10,000 public keys; share it between threads
//! let (public_key, message, signature) = ([1; 32], [2; 32], [3; 64]);
//! assert!(!verifier.verify(&public_key, &message, &signature));
//! assert_eq!(verifier.verify_batch(&[(public_key, message, signature); 20]), [false; 20]);
//! ```
//!
//! [`Verifier::verify_batch`] answers for each signature, as [`Verifier::verify`] does, in a fraction
//! of the time. It tests one equation with random coefficients for the whole batch. If that fails,
//! it finds the wrong signatures by halving. Processors with AVX-512 IFMA compute eight sums at
//! once. `DESIGN.md` explains the mathematics and why the answers are right.
//! `just bench-bip340` compares it with libsecp256k1.
//!
//! No input makes the functions panic. They do not run in constant time: all inputs are public.

#![warn(missing_docs)]
#![deny(unsafe_code)]

mod backend;
mod batch;
mod field;
mod glv;
mod hash;
mod key_cache;
mod limits;
mod point;
mod single;
mod verifier;

pub use backend::Backend;
pub use verifier::{SignedMessage, Verifier};
