//! Parses `cluster.nats_key_file`: an NKey seed, or a `.creds` file with a JWT and a seed.
//!
//! The NATS client's own parser is too strict about line endings. Errors never quote the file.

use std::sync::Arc;

use async_nats::{AuthError, ConnectOptions};
use nkeys::KeyPair;

use super::NatsError::{self, Misconfigured};

pub(super) struct Credentials<'a> {
    jwt: Option<&'a str>,
    seed: &'a str,
    key: KeyPair,
}

impl<'a> Credentials<'a> {
    pub(super) fn parse(file: &'a str) -> Result<Self, NatsError> {
        let wrong = |why: &str| {
            Misconfigured(format!(
                "cluster.nats_key_file {why}; it needs a user's seed (SU...) from `nk -gen user`, \
                 or a whole .creds file from `nsc generate creds`"
            ))
        };
        let lines = file.split(['\r', '\n']).map(str::trim);
        let lines: Vec<_> = lines.filter(|line| !line.is_empty()).collect();
        let section = |name: &str| {
            let is_start = |line: &&str| {
                line.starts_with("---") && line.contains("BEGIN") && line.contains(name)
            };
            let start = lines.iter().position(is_start)?;
            Some(lines.get(start + 1).copied().unwrap_or_default())
        };
        let bare_seed = || lines.iter().copied().find(|line| line.starts_with("SU"));
        let seed = section("SEED").or_else(bare_seed).ok_or_else(|| wrong("holds no seed"))?;
        if !seed.starts_with("SU") {
            return Err(wrong("does not contain a user seed"));
        }
        let key = KeyPair::from_seed(seed).map_err(|_| wrong("holds a damaged seed"))?;
        let jwt = section("JWT");
        if jwt.is_some_and(|jwt| jwt.split('.').count() != 3) {
            return Err(wrong("holds a damaged JWT"));
        }
        Ok(Self { jwt, seed, key })
    }

    pub(super) fn apply(self, options: ConnectOptions) -> ConnectOptions {
        let Some(jwt) = self.jwt else { return options.nkey(self.seed.to_owned()) };
        let key = Arc::new(self.key);
        options.jwt(jwt.to_owned(), move |nonce| {
            let key = Arc::clone(&key);
            async move { key.sign(&nonce).map_err(AuthError::new) }
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use rand::seq::IndexedRandom;
    use zeolite_testkit::for_seeds;

    use super::*;

    const JWT: &str = "eyJ0eXAiOiJKV1QifQ.eyJzdWIiOiJVIn0.c2ln-_";

    fn creds(seed: &str) -> [&str; 7] {
        [
            "-----BEGIN NATS USER JWT-----",
            JWT,
            "------END NATS USER JWT------",
            "SUCH text between the sections means nothing.",
            "-----BEGIN USER NKEY SEED-----",
            seed,
            "------END USER NKEY SEED------",
        ]
    }

    #[test]
    fn credentials_parse_with_any_line_endings_and_whitespace() {
        let seed = KeyPair::new_user().seed().unwrap();
        let creds = creds(&seed);
        for_seeds(100, |rng| {
            for (lines, jwt) in [(&creds[..], Some(JWT)), (&creds[4..], None), (&creds[5..6], None)]
            {
                let mut pick = |choices: &[&'static str]| *choices.choose(rng).unwrap();
                let start = pick(&["", "\n", " "]).to_owned();
                let between = pick(&["\n", "\r\n", "\r", "\n\n", " \r\n\t\r\n "]);
                let file = start + &lines.join(between) + pick(&["", "\n", "\r\n", "\n\n "]);
                let credentials = Credentials::parse(&file).unwrap();
                assert_eq!((credentials.jwt, credentials.seed), (jwt, &*seed));
            }
        });
    }

    #[test]
    fn invalid_credentials_error_gives_the_cause() {
        let seed = KeyPair::new_user().seed().unwrap();
        let account = KeyPair::new_account().seed().unwrap();
        for (file, why) in [
            (String::new(), "holds no seed;"),
            (creds(&seed)[..3].join("\n"), "holds no seed;"),
            (creds(&account).join("\n"), "not contain a user seed"),
            (seed[..50].to_owned(), "damaged seed"),
            (creds(&seed).join("\n").replace(JWT, &seed), "damaged JWT"),
        ] {
            let error = Credentials::parse(&file).err().unwrap().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn error_for_corrupt_file_never_leaks_the_seed() {
        let seed = KeyPair::new_user().seed().unwrap();
        for_seeds(500, |rng| {
            let mut file = creds(&seed).join("\n");
            let start = rng.random_range(0..file.len());
            let end = file.len().min(start + rng.random_range(0..70));
            file.replace_range(start..end, ["", "\n", "é", "A"].choose(rng).unwrap());
            if let Err(error) = Credentials::parse(&file) {
                let error = error.to_string();
                assert!((0..seed.len() - 6).all(|at| !error.contains(&seed[at..at + 6])));
            }
        });
    }
}
