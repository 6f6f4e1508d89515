//! A secret key for signing auth events and requests, loaded from a file that only its owner can
//! read. No part of the key is ever printed.

mod parse;

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use k256::schnorr::SigningKey;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_cluster::ClusterKey;
use zeolite_proto::{EventId, Kind, PubKey, Timestamp};
use zeolite_settings::read;

use crate::config::looks_like_secret_key;
use crate::system::clock;
use crate::system::identity::open_named;

/// Maximum size of a key file. NATS credentials take a few kB.
const FILE_BYTES_MAX: u64 = 16 << 10;

pub struct SecretKey(SigningKey);

impl SecretKey {
    /// Parses a hex or `nsec` (NIP-19) key, ignoring surrounding comments, labels and public keys.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        Self::from_bytes(&parse::find_key(text)?)
    }

    pub(super) fn from_bytes(bytes: &[u8; 32]) -> anyhow::Result<Self> {
        Ok(Self(SigningKey::from_slice(bytes).ok().context("the key is not a valid secret key")?))
    }

    pub(super) fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes().into()
    }

    /// Formats the key for a key file: hex, with a trailing newline.
    pub(crate) fn to_hex(&self) -> String {
        format!("{}\n", faster_hex::hex_string(&self.to_bytes()))
    }

    /// Reads the key from a file, which must be readable by its owner only.
    pub fn read_private(path: &Path) -> anyhow::Result<Self> {
        Self::parse(&read_private_file(path)?)
            .with_context(|| format!("read the key from {}", path.display()))
    }

    pub(crate) fn cluster_key(&self) -> ClusterKey {
        ClusterKey::new(&self.0.to_bytes())
    }

    pub fn pubkey(&self) -> PubKey {
        PubKey(self.0.verifying_key().to_bytes().into())
    }

    /// Signs an event without content. Returns its id and its JSON.
    pub fn sign(&self, kind: Kind, tags: &Value, at: Timestamp) -> (EventId, Value) {
        self.sign_with_content(kind, tags, "", at)
    }

    pub(crate) fn sign_with_content(
        &self,
        kind: Kind,
        tags: &Value,
        content: &str,
        at: Timestamp,
    ) -> (EventId, Value) {
        let pubkey = self.pubkey().to_string();
        let preimage = json!([0, pubkey, at.0, kind.0, tags, content]).to_string();
        let id = EventId(Sha256::digest(preimage).into());
        // Zero auxiliary randomness is safe: BIP-340 derives the nonce from the key and message.
        // Randomness would only protect against power side channels.
        let sig = self.0.sign_raw(&id.0, &[0; 32]).expect("a nonce of a hash is never zero");
        let event = json!({
            "id": id.to_string(), "pubkey": pubkey, "created_at": at.0, "kind": kind.0,
            "tags": tags, "content": content, "sig": faster_hex::hex_string(&sig.to_bytes()),
        });
        (id, event)
    }

    /// Signs a NIP-42 auth event for a relay's challenge. Returns the event's id and JSON.
    pub(crate) fn sign_login(&self, relay_url: &str, challenge: &str) -> (EventId, String) {
        let tags = json!([["relay", relay_url], ["challenge", challenge]]);
        let (id, event) = self.sign(Kind::AUTH, &tags, clock::now());
        (id, event.to_string())
    }
}

/// Reads a file with a secret, which must be readable by its owner only.
pub(crate) fn read_private_file(path: &Path) -> anyhow::Result<String> {
    ensure!(
        !looks_like_secret_key(path),
        "expected a file path, not the key itself; put it into a file that only you may read"
    );
    let context = || format!("read the key from {}", path.display());
    let file = open_named(path).with_context(context)?;
    ensure_private(&file).with_context(context)?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).with_context(context)?;
    read::text_file(&bytes).with_context(context)
}

fn ensure_private(file: &File) -> anyhow::Result<()> {
    let mode = file.metadata()?.permissions().mode();
    ensure!(
        mode & 0o077 == 0,
        "users other than its owner can read or change it (mode {:03o}); run chmod 600 on it",
        mode & 0o777
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use bip340_batch::Verifier;
    use zeolite_proto::{ClientMsg, EventParser, TagStr};

    use super::*;

    const HEX: &str = "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa";
    const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";

    /// Uses NIP-19's example key. Errors must not quote invalid input.
    #[test]
    fn hex_and_nsec_parse_to_the_same_key() {
        let hex = SecretKey::parse(&format!("{HEX}\n")).expect("a key");
        let nsec = SecretKey::parse(NSEC).expect("a key");
        assert_eq!(hex.0.verifying_key().to_bytes(), nsec.0.verifying_key().to_bytes());
        let zeros = "0".repeat(64);
        for text in ["", &HEX[1..], &zeros, &NSEC[..60], "nsec1x", &NSEC.replace('v', "w")] {
            let error = SecretKey::parse(text).err().expect(text).to_string();
            assert!(text.is_empty() || !error.contains(text), "{error}");
        }
    }

    #[test]
    fn auth_event_has_valid_signature_relay_and_challenge() {
        let key = SecretKey::parse(HEX).expect("a key");
        let (id, json) = key.sign_login("ws://relay.example", "a \"challenge\"\u{1}");
        let text = format!("[\"AUTH\",{json}]");
        let parsed = ClientMsg::parse(&text, &mut EventParser::new());
        let Ok(ClientMsg::Auth(event)) = parsed else { panic!("{parsed:?}") };
        let event = event.view();
        assert_eq!((event.id(), event.kind()), (id, Kind::AUTH));
        assert!(Verifier::new(1).verify(&event.pubkey().0, &event.id().0, &event.sig().0));
        let tags: Vec<_> = event.tags().map(|tag| (tag.name(), tag.value())).collect();
        let text = |text: &'static [u8]| Some(TagStr::Text(text));
        let relay = (text(b"relay"), text(b"ws://relay.example"));
        assert_eq!(tags, [relay, (text(b"challenge"), text(b"a \"challenge\"\x01"))]);
    }

    #[test]
    fn key_file_readable_by_others_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = dir.path().join("key");
        std::fs::write(&path, NSEC).expect("a file can be written");
        for (mode, is_used) in [(0o600, true), (0o400, true), (0o640, false), (0o604, false)] {
            let permissions = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(&path, permissions).expect("the file is ours");
            assert_eq!(SecretKey::read_private(&path).is_ok(), is_used, "{mode:o}");
        }
        let error = SecretKey::read_private(&path).err().expect("it is not private");
        let error = format!("{error:#}");
        assert!(error.contains("chmod 600") && !error.contains("nsec1v"), "{error}");
    }
}
