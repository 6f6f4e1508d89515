//! NIP-98 authentication for admin requests, with replay protection.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use hyper::StatusCode;
use parking_lot::Mutex;
use zeolite_policy::{HTTP_AUTH_AGE_S_MAX, read_http_auth};
use zeolite_proto::{PubKey, Timestamp};

use crate::cluster::Node;
use crate::data_dir::{USED_REQUESTS_FILE as FILE, read_json, write_json};
use crate::system::signature::has_valid_signature;

pub(super) struct AdminAuth {
    admins: BTreeSet<PubKey>,
    own_urls: Vec<String>,
    dir: PathBuf,
    /// The replay cache: maps each used token's signature to its `created_at`. Entries are
    /// persisted until they expire. Only administrators' tokens are added, so nobody else can fill
    /// it.
    ///
    /// The event id would not do as a key: a request signed twice in one second has the same id.
    used: Mutex<BTreeMap<String, u64>>,
}

impl AdminAuth {
    /// Loads the replay cache from the data directory `dir`. `own_urls` must be normalised.
    pub(super) fn open(admins: BTreeSet<PubKey>, own_urls: Vec<String>, dir: &Path) -> Self {
        let used = read_json(dir, FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "{FILE} is unreadable, so the last minute's requests can be replayed");
            None
        });
        Self { admins, own_urls, dir: dir.into(), used: Mutex::new(used.unwrap_or_default()) }
    }

    /// Marks a token as used and persists that. Returns false if it was already used.
    fn mark_used(&self, signature: String, at: Timestamp, now: Timestamp) -> io::Result<bool> {
        let mut used = self.used.lock();
        if used.contains_key(&signature) {
            return Ok(false);
        }
        used.retain(|_, at| now.0.abs_diff(*at) <= HTTP_AUTH_AGE_S_MAX);
        used.insert(signature.clone(), at.0);
        write_json(&self.dir, FILE, &*used).inspect_err(|_| _ = used.remove(&signature))?;
        Ok(true)
    }

    /// Marks a token that another node received. Fails if it is too old for our replay cache.
    pub(super) fn mark_used_for_peer(
        &self,
        signature: String,
        at: Timestamp,
        now: Timestamp,
    ) -> anyhow::Result<bool> {
        anyhow::ensure!(now.0.abs_diff(at.0) <= HTTP_AUTH_AGE_S_MAX, "the token has expired");
        Ok(self.mark_used(signature, at, now)?)
    }

    /// Returns the administrator who signed the request, or the HTTP status and error message.
    pub(super) fn check(
        &self,
        token: Option<&str>,
        body: &[u8],
        now: Timestamp,
        node: Option<&Node>,
    ) -> Result<PubKey, (StatusCode, String)> {
        let refused = |why: &str| Err((StatusCode::UNAUTHORIZED, why.to_owned()));
        let event = read_http_auth(token, body, &self.own_urls, now)
            .map_err(|fault| (StatusCode::UNAUTHORIZED, fault))?;
        let (admin, at) = (event.view().pubkey(), event.view().created_at());
        let signature = event.view().sig().to_string();
        if !self.admins.contains(&admin) {
            let why = "this key is not an administrator (admin.pubkeys)";
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        }
        if !has_valid_signature(&event) {
            return refused("the authorisation's signature is wrong");
        }
        let mut is_new = self.mark_used(signature.clone(), at, now);
        if let (Ok(true), Some(node)) = (&is_new, node) {
            let claimed = node.mark_token_used(signature, at);
            is_new = Ok(claimed.map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why))?);
        }
        match is_new {
            Ok(true) => Ok(admin),
            Ok(false) => refused(
                "this request was carried out already; to repeat it, sign it again a second later",
            ),
            Err(error) => {
                tracing::error!(%error, "{FILE} cannot be written");
                let why =
                    format!("the request was not carried out: {FILE} cannot be written: {error}");
                Err((StatusCode::INTERNAL_SERVER_ERROR, why))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;
    use sha2::{Digest, Sha256};
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn tokens_with_same_id_but_different_signatures_are_both_accepted() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let mut factory = Factory::new(1);
        let admins = BTreeSet::from([factory.pubkey(0).parse().expect("a key")]);
        let own_urls = vec!["wss://relay.example".to_owned()];
        let payload = faster_hex::hex_string(&Sha256::digest("{}"));
        let tags = json!([["u", own_urls[0]], ["method", "POST"], ["payload", payload]]);
        for round in 0..2 {
            // Both rounds produce the same event id, but different signatures.
            let event = factory.draft(0).kind(27_235).tags(tags.clone()).json();
            let token = format!("Nostr {}", STANDARD.encode(event));
            for status in [None, Some(StatusCode::UNAUTHORIZED)] {
                // Reopen to simulate a restart.
                let auth = AdminAuth::open(admins.clone(), own_urls.clone(), dir.path());
                let checked = auth.check(Some(&token), b"{}", Timestamp(1_700_000_000), None);
                assert_eq!(checked.err().map(|(status, _)| status), status, "in round {round}");
            }
        }
    }

    #[test]
    fn used_tokens_are_rejected_after_restart_until_they_expire() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let open = |dir: &Path| AdminAuth::open([PubKey([1; 32])].into(), Vec::new(), dir);
        for (signature, at, now, expected) in [
            ("a", 1000, 1000, true),
            ("a", 1000, 1000, false),
            ("b", 1000, 1000, true),
            ("c", 1060, 1000, true),
            ("a", 1000, 1060, false),
            ("d", 1061, 1061, true),
            ("c", 1060, 1120, false),
        ] {
            let is_new =
                open(dir.path()).mark_used(signature.into(), Timestamp(at), Timestamp(now));
            assert_eq!(is_new.expect("it can be written"), expected, "{signature} at {now}");
        }
        let path = dir.path().join(FILE);
        assert_eq!(path.metadata().expect("it is there").permissions().mode() & 0o777, 0o600);
        let used = |dir: &Path| open(dir).used.into_inner().len();
        assert_eq!(used(dir.path()), 2, "a and b are too old to be used");
        fs::write(&path, "{").expect("it can be written");
        assert_eq!(used(dir.path()), 0);
        assert!(open(&path).mark_used("e".into(), Timestamp(1), Timestamp(1)).is_err());
    }
}
