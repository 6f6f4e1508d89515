//! Decodes fuzzer input into a batch of signatures, and checks the results against k256.
//!
//! ```text
//! item  = index in the pool 1 | change
//! change = 0                                nothing
//!        | 1 | place 1 | mask 1             a byte of the item is changed
//!        | 2 | part 1 | index in the pool 1 a quarter comes from another item
//!        | 3 | part 1 | bytes 32            a quarter is replaced
//!        | n | seed 1                       corrupted by `adversary::corrupt` in its way n - 4
//! ```
//!
//! Valid signatures cannot be guessed, so the fuzzer picks them from a pool.
//!
//! The same input also makes one new signature, whose validity is known without asking k256:
//!
//! ```text
//! single = signer 1 | factors 1 | message
//! ```

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::OnceLock;

use bip340_batch::{Backend, SignedMessage, Verifier};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::adversary::{self, Signer};

/// Large enough for equal points to share a bucket, and for two levels of bisection.
const ITEMS_MAX: usize = 48;

/// Keeps the cache of checked items within about 30 MB.
const CHECKED_ITEMS_MAX: usize = 100_000;

/// Panics if single verification or `backend` gives a wrong result.
pub(crate) fn check(data: &[u8], backend: Backend) {
    if let Some(single) = read_single(data) {
        let is_valid = Verifier::new(0).verify(&single.key, single.message, &single.signature);
        assert_eq!(is_valid, single.is_valid, "a new signature");
    }
    let items = read_batch(data);
    let expected: Vec<bool> = items.iter().map(check_alone).collect();
    let results = Verifier::with_backend(16, backend).verify_batch(&items);
    assert_eq!(results, expected, "{backend:?}");
}

/// Compares single verification with k256, and returns the result. It is cached, because k256 is
/// slow under instrumentation, and a mutated input keeps most of its items.
fn check_alone(item: &SignedMessage) -> bool {
    thread_local! {
        static CHECKED: RefCell<HashMap<SignedMessage, bool>> = RefCell::default();
    }
    CHECKED.with_borrow_mut(|checked| {
        if checked.len() == CHECKED_ITEMS_MAX {
            checked.clear();
        }
        *checked.entry(*item).or_insert_with(|| {
            let expected = adversary::expected(item);
            let (key, message, signature) = item;
            let is_valid = Verifier::new(0).verify(key, message, signature);
            assert_eq!(is_valid, expected, "single verification");
            expected
        })
    })
}

/// A signature of a message of any length.
pub(crate) struct Single<'a> {
    pub(crate) key: [u8; 32],
    pub(crate) message: &'a [u8],
    pub(crate) signature: [u8; 64],
    pub(crate) is_valid: bool,
}

/// The arguments of [`Signer::sign`]: valid, an odd y, the identity, 2 R, the negated key, s = k,
/// s = 0 and the negated s.
pub(crate) const FACTORS: [(i8, i8); 8] =
    [(1, 1), (-1, 1), (0, 1), (2, 1), (1, -1), (1, 0), (0, 0), (-1, -1)];

/// Decodes a single signature from `data`. `None` if it is too short.
pub(crate) fn read_single(data: &[u8]) -> Option<Single<'_>> {
    static SIGNERS: OnceLock<Vec<Signer>> = OnceLock::new();
    let signers =
        SIGNERS.get_or_init(|| adversary::edge_case_signers(&mut ChaCha8Rng::seed_from_u64(0)));
    let ([signer, factors], message) = data.split_first_chunk()?;
    let signer = &signers[usize::from(*signer) % signers.len()];
    let factors = FACTORS[usize::from(*factors) % FACTORS.len()];
    let signature = signer.sign(message, factors.0, factors.1);
    Some(Single { key: signer.key, message, signature, is_valid: factors == (1, 1) })
}

/// Decodes a batch from `data`, ignoring a truncated last item.
pub(crate) fn read_batch(mut data: &[u8]) -> Vec<SignedMessage> {
    let mut items = Vec::new();
    while items.len() < ITEMS_MAX {
        let Some(item) = read_item(&mut data) else { break };
        items.push(item);
    }
    items
}

fn read_item(data: &mut &[u8]) -> Option<SignedMessage> {
    let mut item = valid_item_from_pool(read_byte(data)?);
    match read_byte(data)? {
        0 => {}
        1 => {
            let (position, mask) = (usize::from(read_byte(data)?) % 128, read_byte(data)?);
            let mut bytes = to_bytes(&item);
            bytes[position] ^= mask;
            item = from_bytes(&bytes);
        }
        2 => {
            let (part, other) =
                (read_byte(data)?, to_bytes(&valid_item_from_pool(read_byte(data)?)));
            let range = field_range(part);
            let mut bytes = to_bytes(&item);
            bytes[range.clone()].copy_from_slice(&other[range]);
            item = from_bytes(&bytes);
        }
        3 => {
            let mut bytes = to_bytes(&item);
            bytes[field_range(read_byte(data)?)].copy_from_slice(data.split_off(..32)?);
            item = from_bytes(&bytes);
        }
        mutation => {
            let seed = read_byte(data)?;
            let mut rng = ChaCha8Rng::seed_from_u64(seed.into());
            adversary::corrupt(
                &mut item,
                &valid_item_from_pool(seed),
                (mutation - 4) % adversary::CORRUPTIONS,
                &mut rng,
            );
        }
    }
    Some(item)
}

fn read_byte(data: &mut &[u8]) -> Option<u8> {
    data.split_off_first().copied()
}

fn field_range(part: u8) -> std::ops::Range<usize> {
    let start = usize::from(part % 4) * 32;
    start..start + 32
}

fn valid_item_from_pool(index: u8) -> SignedMessage {
    static POOL: OnceLock<Vec<SignedMessage>> = OnceLock::new();
    let pool = POOL.get_or_init(|| {
        let mut rng = ChaCha8Rng::seed_from_u64(0);
        let mut pool = adversary::valid_items(&mut rng, 64);
        pool.extend(adversary::crafted_items(&mut rng));
        pool
    });
    pool[usize::from(index) % pool.len()]
}

fn to_bytes((key, message, signature): &SignedMessage) -> [u8; 128] {
    let mut bytes = [0; 128];
    bytes[..32].copy_from_slice(key);
    bytes[32..64].copy_from_slice(message);
    bytes[64..].copy_from_slice(signature);
    bytes
}

fn from_bytes(bytes: &[u8; 128]) -> SignedMessage {
    let part = |start: usize| bytes[start..start + 32].try_into().expect("a quarter");
    (part(0), part(32), bytes[64..].try_into().expect("the other half"))
}
