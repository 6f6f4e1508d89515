//! Measures batch verification time per signature, compared with libsecp256k1.
//!
//! Run `just bench-bip340`, or `cargo bench -p bip340-batch`; `-- --short` runs fewer rounds.
//! Messages are random, as they don't affect the time. Every signature has a different key, which
//! is the worst case for a batch.
//!
//! The implementations alternate every few milliseconds, so background load affects them equally.
//! The fastest round is reported, to approximate an idle machine.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::time::Instant;

use bip340_batch::{Backend, SignedMessage, Verifier};
use k256::schnorr::SigningKey;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use secp256k1::{XOnlyPublicKey, schnorr};

/// Runs one benchmark round, and returns the number of signatures verified.
type BenchRound<'a> = Box<dyn FnMut() -> usize + 'a>;

fn main() {
    let is_short = std::env::args().any(|arg| arg == "--short");
    let (rounds, lens): (_, &[usize]) = if is_short {
        (20, &[1, 2, 4, 16, 64, 256, 1024])
    } else {
        (50, &[1, 2, 4, 8, 16, 64, 256, 1024, 4096])
    };
    let signed = sign(4096);
    let backends: Vec<_> =
        Backend::ALL.into_iter().filter(|backend| backend.is_available()).collect();
    println!(
        "Time per signature in us, with a different key for each; fastest of {rounds} rounds. The \
         ratio compares libsecp256k1 with the last backend, which this CPU uses.\n"
    );
    let heads: String =
        backends.iter().map(|backend| format!(" {} |", backend_name(*backend))).collect();
    println!("| batch | libsecp256k1 |{heads} ratio | saved, us |");
    println!("|---:|---:|{}---:|---:|", "---:|".repeat(backends.len()));
    for &len in lens {
        let mut columns = vec![libsecp256k1_round(&signed)];
        columns.extend(backends.iter().map(|backend| batch_round(&signed, len, *backend)));
        let mut best = vec![f64::INFINITY; columns.len()];
        for _ in 0..rounds {
            for (column, best) in columns.iter_mut().zip(&mut best) {
                let start = Instant::now();
                let signatures = column();
                *best = best.min(start.elapsed().as_secs_f64() * 1e6 / signatures as f64);
            }
        }
        let library = best[0];
        let used = best[backends.len()];
        let cells: String = best.iter().map(|us| format!(" {us:.1} |")).collect();
        println!("| {len} |{cells} {:.1} | {:.1} |", library / used, library - used);
    }
}

fn backend_name(backend: Backend) -> &'static str {
    match backend {
        Backend::Portable => "portable",
        Backend::Avx2 => "AVX2",
        Backend::Ifma => "AVX-512 IFMA",
    }
}

fn sign(count: usize) -> Vec<SignedMessage> {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let signed = (0..count).map(|_| {
        let key = SigningKey::from_bytes(&rng.random::<[u8; 32]>().into()).expect("a key");
        let message: [u8; 32] = rng.random();
        let signature = key.sign_raw(&message, &rng.random()).expect("a random nonce works");
        (key.verifying_key().to_bytes().into(), message, signature.to_bytes())
    });
    signed.collect()
}

/// Verifies signatures individually. Keys are pre-parsed, to match the [`Verifier`]'s key cache.
fn libsecp256k1_round(signed: &[SignedMessage]) -> BenchRound<'_> {
    let parse = |(key, ..): &SignedMessage| XOnlyPublicKey::from_byte_array(*key).expect("a key");
    let keys: Vec<_> = signed.iter().map(parse).collect();
    Box::new(move || {
        for (key, (_, message, signature)) in keys.iter().zip(signed).take(64) {
            let signature = schnorr::Signature::from_byte_array(*signature);
            assert!(schnorr::verify(&signature, message, key).is_ok());
        }
        64
    })
}

fn batch_round(signed: &[SignedMessage], len: usize, backend: Backend) -> BenchRound<'_> {
    let verifier = Verifier::with_backend(1 << 16, backend);
    let mut batches = signed.chunks(len).cycle();
    let group_len = 512usize.div_ceil(len);
    Box::new(move || {
        for batch in batches.by_ref().take(group_len) {
            assert!(verifier.verify_batch(batch).iter().all(|is_valid| *is_valid));
        }
        group_len * len
    })
}
