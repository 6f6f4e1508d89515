//! `admin`: gives an order to a running relay (NIP-86): over its control socket, or over HTTP and
//! signed with the operator's key (NIP-98).

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_mirror::{Connector, RelayAddress};
use zeolite_policy::encode_params;
use zeolite_proto::Kind;

use super::{Exit, running_relay, terminal};
use crate::args::AdminArgs;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::secret_key::SecretKey;
use zeolite_relay::system::clock;
use zeolite_relay::system::random_bytes;

const KEY_VARIABLE: &str = "ZEOLITE_ADMIN_KEY";

/// HTTP authorisation (NIP-98).
const HTTP_AUTH: Kind = Kind(27_235);

const ANSWER_MAX: Duration = Duration::from_secs(30);

pub(crate) fn run(args: &AdminArgs, config: &Config) -> anyhow::Result<Exit> {
    let body = body(&args.method, &args.params)?.to_string();
    if let Some(url) = &args.url {
        return send_signed(args, url, body);
    }
    let has_key = args.key.is_some() || std::env::var_os(KEY_VARIABLE).is_some();
    match running_relay(config) {
        Ok(relay) => print(relay.administer(body)?),
        Err(_) if has_key => {
            let url = local_url(config);
            terminal::say(format_args!(
                "sending the signed request to {url}; --url names another relay"
            ));
            send_signed(args, &url, body)
        }
        Err(error) => Err(error.context("without --url or --key, admin needs a local relay")),
    }
}

/// The URL of `listen` from this machine.
fn local_url(config: &Config) -> String {
    let mut address = config.listen;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let scheme = if config.tls.key_file.is_some() { "wss" } else { "ws" };
    format!("{scheme}://{address}")
}

fn send_signed(args: &AdminArgs, url: &str, body: String) -> anyhow::Result<Exit> {
    let address = RelayAddress::parse(url)?;
    let key = match &args.key {
        Some(path) => SecretKey::read_private(path)?,
        None => SecretKey::parse(&std::env::var(KEY_VARIABLE).with_context(|| {
            format!("no key: name its file with --key, or set {KEY_VARIABLE}")
        })?)?,
    };
    let token = token(&key, url, body.as_bytes());
    let token = HeaderValue::from_str(&token).context("the token is base64")?;
    let connector = Connector::new(address, args.ca.as_deref(), ANSWER_MAX)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (status, answer) = runtime.block_on(connector.order(token, body.into()))?;
    report(&connector.address, status, &answer)
}

fn body(method: &str, params: &[String]) -> anyhow::Result<Value> {
    let params = encode_params(method, params).map_err(anyhow::Error::msg)?;
    Ok(json!({ "method": method, "params": params }))
}

fn token(key: &SecretKey, url: &str, body: &[u8]) -> String {
    let payload = faster_hex::hex_string(&Sha256::digest(body));
    // A relay takes an authorisation once; the same order in the same second needs another.
    let once = faster_hex::hex_string(&random_bytes::<8>());
    let tags = json!([["u", url], ["method", "POST"], ["payload", payload], ["nonce", once]]);
    let (_, event) = key.sign(HTTP_AUTH, &tags, clock::now());
    format!("Nostr {}", STANDARD.encode(event.to_string()))
}

fn report(address: &RelayAddress, status: StatusCode, answer: &[u8]) -> anyhow::Result<Exit> {
    let Ok(mut answer) = serde_json::from_slice::<Value>(answer) else {
        bail!(
            "{address} answered {status} and no JSON: it may offer no administration, which needs its \
             setting admin.pubkeys"
        );
    };
    if let Some(error) = answer["error"].as_str() {
        bail!("{address} refused: {error}");
    }
    print(answer["result"].take())
}

fn print(result: Value) -> anyhow::Result<Exit> {
    match result {
        Value::Array(entries) => {
            terminal::print(entries.iter().map(Value::to_string).collect::<Vec<_>>().join("\n"))?;
        }
        Value::Bool(true) => terminal::print("done")?,
        other => terminal::print(other)?,
    }
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_url_is_that_of_listen() {
        let mut config = Config::default();
        assert_eq!(local_url(&config), "ws://127.0.0.1:7447");
        for (listen, url) in [("0.0.0.0:80", "ws://127.0.0.1:80"), ("[::]:80", "ws://[::1]:80")] {
            config.listen = listen.parse().unwrap();
            assert_eq!(local_url(&config), url);
        }
    }
}
