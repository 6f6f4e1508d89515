//! Keys by number, and the events that they sign.

use std::io;
use std::thread::{available_parallelism, scope};

use k256::schnorr::signature::hazmat::{PrehashSigner, PrehashVerifier};
use k256::schnorr::{Signature, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};
use zeolite_proto::{Event, EventId, EventParser, EventRef, PubKey};

/// A tag: its name and its values.
pub(crate) type Tag = Vec<String>;

#[derive(Debug)]
pub struct Author {
    key: SigningKey,
    pub pubkey: PubKey,
}

impl Author {
    /// Equal arguments give equal keys.
    pub fn new(seed: u64, number: usize) -> Self {
        let secret = Sha256::digest(format!("zeolite author {seed} {number}"));
        let key = SigningKey::from_slice(&secret).expect("only one hash in 2^128 is no key");
        let pubkey = PubKey(key.verifying_key().to_bytes().into());
        Self { key, pubkey }
    }

    /// Many keys, made on all cores.
    pub fn many(seed: u64, count: usize) -> Vec<Self> {
        let numbers: Vec<usize> = (0..count).collect();
        on_all_cores(&numbers, |number| Self::new(seed, *number))
    }
}

pub(crate) struct Unsigned {
    pub(crate) id: EventId,
    /// The event as JSON, up to the digits of the signature.
    json: String,
}

impl Unsigned {
    pub(crate) fn new(
        author: &Author,
        created_at: u64,
        kind: u16,
        tags: &[Tag],
        content: &str,
    ) -> Self {
        let pubkey = author.pubkey;
        let tags = serde_json::to_string(tags).expect("strings are JSON");
        let content = serde_json::to_string(content).expect("a string is JSON");
        // NIP-01: what the id is the hash of.
        let text = format!(r#"[0,"{pubkey}",{created_at},{kind},{tags},{content}]"#);
        let id = EventId(Sha256::digest(text).into());
        let json = format!(
            r#"{{"id":"{id}","pubkey":"{pubkey}","created_at":{created_at},"kind":{kind},"tags":{tags},"content":{content},"sig":""#
        );
        Self { id, json }
    }

    /// Writes a line with twice the id in place of a signature.
    pub(crate) fn write_forged(&self, out: &mut impl io::Write) -> io::Result<()> {
        let Self { id, json } = self;
        writeln!(out, "{json}{id}{id}\"}}")
    }

    /// Signs without randomness: equal events are equal bytes.
    pub(crate) fn sign(&self, author: &Author) -> Event {
        let signature =
            author.key.sign_prehash(&self.id.0).expect("no hash in use gives a nonce of 0");
        let json = format!("{}{}\"}}", self.json, faster_hex::hex_string(&signature.to_bytes()));
        EventParser::new().parse(&json).expect("generated events are valid")
    }
}

/// Whether the signature is the author's (BIP-340).
pub fn is_signed(event: EventRef<'_>) -> bool {
    let Ok(key) = VerifyingKey::from_bytes(&event.pubkey().0.into()) else { return false };
    let Ok(signature) = Signature::try_from(&event.sig().0[..]) else { return false };
    key.verify_prehash(&event.id().0, &signature).is_ok()
}

/// Maps a list on all cores; the results keep its order.
pub(crate) fn on_all_cores<In: Sync, Out: Send>(
    inputs: &[In],
    work: impl Fn(&In) -> Out + Sync,
) -> Vec<Out> {
    let cores = available_parallelism().map_or(1, usize::from);
    let work = &work;
    scope(|scope| {
        let parts = inputs.chunks(inputs.len().div_ceil(cores).max(1));
        let threads: Vec<_> = parts
            .map(|part| scope.spawn(move || part.iter().map(work).collect::<Vec<_>>()))
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("the work panicked")).collect()
    })
}
