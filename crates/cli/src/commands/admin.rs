//! `admin`: sends a NIP-86 request to a running relay, either through its control socket or over
//! HTTP, signed with the operator's key (NIP-98).

mod list;
mod list_input;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_mirror::{Connector, RelayAddress};
use zeolite_policy::{FollowUp, Moderation, encode_requests, entry_field, manage};
use zeolite_proto::Kind;
use zeolite_settings::read;

use self::list_input::Entry;
use super::invite::describe_invitation;
use super::{Exit, running_relay, terminal};
use crate::args::AdminArgs;
use zeolite_relay::cli::clock;
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::cli::data_dir::SecretKey;
use zeolite_relay::cli::system::random_bytes;
use zeolite_relay::config::Config;

const KEY_ENV_VAR: &str = "ZEOLITE_ADMIN_KEY";

/// HTTP authorisation (NIP-98).
const HTTP_AUTH_KIND: Kind = Kind(27_235);

/// One less than the minimum length of an invite code, so that the two can't be confused.
const LIFETIME_CHARS_MAX: usize = 11;

/// With more arguments than this, the list probably comes from `xargs`, which may have split it.
const TYPED_PARAMS_MAX: usize = 100;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn run(args: &AdminArgs, config: &Config) -> anyhow::Result<Exit> {
    let relay = AdminTarget::find(args, config)?;
    let method = &args.method;
    let entries = match args.params.split_first() {
        Some((first, rest)) if first == "-" && entry_field(method).is_some() => {
            let entries = list::read_stdin(method, rest);
            let entries = entries.context("cannot use the list, so nothing was changed")?;
            if !args.dry_run {
                list::check(&relay, method, &entries)?;
            }
            entries
        }
        _ => match &entries_in_arguments(args)?[..] {
            [entry] => return send(&relay, args, &entry.params).map(|()| Exit::Done),
            entries => entries.to_vec(),
        },
    };
    if args.dry_run {
        list::preview(&relay, method, &entries)?;
    } else {
        list::apply(&relay, method, &entries)?;
    }
    Ok(Exit::Done)
}

fn entries_in_arguments(args: &AdminArgs) -> anyhow::Result<Vec<Entry>> {
    let requests = encode_requests(&args.method, &params_with_code(args)).map_err(|why| {
        if args.params.len() <= TYPED_PARAMS_MAX {
            return anyhow!(why);
        }
        anyhow!(
            "{why}. Any other part of the list that xargs passes separately does apply; to check a \
             whole list first, use `admin {} - < FILE`",
            args.method
        )
    })?;
    let all = requests.len();
    let entry = |(nth, params)| Entry { place: format!("entry {nth} of {all}"), params };
    Ok((1..).zip(requests).map(entry).collect())
}

/// Sends one request and prints the response.
fn send(relay: &AdminTarget, args: &AdminArgs, params: &[Value]) -> anyhow::Result<()> {
    let request = json!({ "method": args.method, "params": params });
    if args.dry_run {
        let effects = relay.call(&dry_run_request(&request))?;
        let effects = effects.map_err(|reason| anyhow!("{reason}; nothing was changed"))?.result;
        return print_effects(&args.method, &effects);
    }
    let effects = preview_ban(relay, &request)?;
    let Success { result, message } = relay.call(&request)?.map_err(anyhow::Error::msg)?;
    if args.method == "createclaim" {
        return print_invitation(relay, result.as_str().or(params.first().and_then(Value::as_str)));
    }
    print(result)?;
    if let Some(message) = message {
        terminal::say(message);
    }
    if let Some(events) = effects["events"].as_u64() {
        terminal::say(format_args!("{events} events are being removed"));
    }
    Ok(())
}

/// The effects of a ban, or null for any other request.
fn preview_ban(relay: &AdminTarget, request: &Value) -> anyhow::Result<Value> {
    // Try the request on an empty local policy to learn its side effect.
    let follow_up = manage(&mut Moderation::default(), request.to_string().as_bytes());
    if !matches!(
        follow_up,
        Ok(FollowUp::RemoveAuthor(_) | FollowUp::RemoveEvent(_) | FollowUp::RemoveAddress(_))
    ) {
        return Ok(Value::Null);
    }
    // Ignore a rejected dry run: other relays lack `dryrun`, and the ban reports its own errors.
    Ok(relay.call(&dry_run_request(request))?.map(|effects| effects.result).unwrap_or_default())
}

/// Prints the result of a dry run of `method`.
fn print_effects(method: &str, effects: &Value) -> anyhow::Result<()> {
    if let Some(members) = effects["members"].as_u64() {
        return terminal::print(format_args!("{members} members would be removed"));
    }
    terminal::print(format_args!("{} events would be removed", effects["events"]))?;
    let date = |name: &str| jiff::Timestamp::from_second(effects[name].as_i64()?).ok();
    if let Some((first, last)) = date("first_arrival").zip(date("last_arrival")) {
        terminal::print(format_args!("they arrived between {first} and {last}"))?;
    }
    if let Some(note) = effects["note"].as_str() {
        terminal::print(note)?;
    }
    print_breakdown(effects)?;
    if let Some(codes @ 1..) = effects["invitations"].as_u64() {
        terminal::print(format_args!("{codes} invite codes would be closed"))?;
    }
    if method == "blockip" {
        terminal::print(format_args!("{} connections would be closed", effects["connections"]))?;
    }
    Ok(())
}

/// Prints a dry run's event counts by kind, recipient, author and exemption reason, where present.
fn print_breakdown(effects: &Value) -> anyhow::Result<()> {
    let entries = |name: &str| effects[name].as_array().map_or(&[][..], Vec::as_slice);
    let print_row = |entry: &Value, label: &str| {
        terminal::print(format_args!(
            "{:>8}  {label}",
            entry["events"].as_u64().unwrap_or_default()
        ))
    };
    for entry in entries("kinds") {
        print_row(entry, &format!("of kind {}", entry["kind"]))?;
    }
    for entry in entries("recipients") {
        print_row(entry, &format!("to {}", entry["pubkey"].as_str().unwrap_or_default()))?;
    }
    for entry in entries("authors") {
        print_row(entry, &format!("by {}", entry["pubkey"].as_str().unwrap_or_default()))?;
    }
    let all_authors = effects["author_count"].as_u64().unwrap_or_default();
    let unlisted = all_authors.saturating_sub(entries("authors").len() as u64);
    if unlisted > 0 {
        terminal::print(format_args!("{:>8}  and by {unlisted} more authors", ""))?;
    }
    for entry in entries("spared") {
        let reason = entry["reason"].as_str().unwrap_or_default();
        terminal::print(format_args!("{} events would be spared: {reason}", entry["events"]))?;
    }
    Ok(())
}

/// Returns the parameters, inserting an empty CODE if it was omitted, as in `createclaim 2d`.
fn params_with_code(args: &AdminArgs) -> Vec<String> {
    let is_lifetime = |text: &String| {
        let has_unit = text.contains(char::is_alphabetic);
        text == "any" || (has_unit && text.len() <= LIFETIME_CHARS_MAX && read::age(text).is_ok())
    };
    let mut params = args.params.clone();
    if args.method == "createclaim" && params.len() < 3 && params.first().is_some_and(is_lifetime) {
        params.insert(0, String::new());
    }
    params
}

/// Prints the invite code to stdout for scripts, and its link and expiry to stderr.
fn print_invitation(relay: &AdminTarget, code: Option<&str>) -> anyhow::Result<()> {
    let code = code.context("the relay did not return the new code; see listclaims")?;
    terminal::print(code)?;
    // Ignore failures: other relay implementations don't support `listinvitations`.
    let listed = relay.call(&json!({ "method": "listinvitations", "params": [code] }));
    let Ok(Ok(Success { result: listed, .. })) = listed else { return Ok(()) };
    let Some(link) = listed[0]["link"].as_str() else { return Ok(()) };
    terminal::say(describe_invitation(&listed[0]));
    terminal::say(link);
    Ok(())
}

/// The relay to administer, and how to reach it.
enum AdminTarget {
    Local(RunningRelay),
    Remote { url: String, key: SecretKey, connector: Box<Connector> },
}

/// The response to an admin request. `Err` holds the reason for a rejection.
type Reply = Result<Success, String>;

#[derive(Debug, PartialEq)]
struct Success {
    result: Value,
    /// What changed, or why nothing did. Only zeolite sends this field.
    message: Option<String>,
}

impl Success {
    /// Returns `None` unless the response is an object with a `result` field.
    fn from_response(response: &Value) -> Option<Self> {
        let message = response["message"].as_str().map(str::to_owned);
        Some(Self { result: response.get("result")?.clone(), message })
    }
}

impl AdminTarget {
    fn find(args: &AdminArgs, config: &Config) -> anyhow::Result<Self> {
        if let Some(url) = &args.url {
            return Self::remote(args, url.clone());
        }
        let has_key = args.key.is_some() || std::env::var_os(KEY_ENV_VAR).is_some();
        match running_relay(config) {
            Ok(relay) => Ok(Self::Local(relay)),
            Err(_) if has_key => {
                let url = local_url(config);
                terminal::say(format_args!(
                    "sending the signed request to {url}; use --url for a different relay"
                ));
                Self::remote(args, url)
            }
            Err(error) => Err(error.context("without --url or --key, admin needs a local relay")),
        }
    }

    fn remote(args: &AdminArgs, url: String) -> anyhow::Result<Self> {
        let address = RelayAddress::parse(&url)?;
        let key = match &args.key {
            Some(path) => SecretKey::read_private(path)?,
            None => SecretKey::parse(&std::env::var(KEY_ENV_VAR).with_context(|| {
                format!("no key: pass a key file with --key, or set {KEY_ENV_VAR}")
            })?)?,
        };
        let connector = Connector::new(address, args.ca.as_deref(), RESPONSE_TIMEOUT)?.into();
        Ok(Self::Remote { url, key, connector })
    }

    fn call(&self, request: &Value) -> anyhow::Result<Reply> {
        match self {
            Self::Local(relay) => {
                let (method, params) = (&request["method"], &request["params"]);
                let request = json!({ "explain": true, "method": method, "params": params });
                let response = relay.administer(request.to_string());
                let success = response.and_then(|response| {
                    Success::from_response(&response).context("the relay returned no result")
                });
                Ok(success.map_err(|error| format!("{error:#}")))
            }
            Self::Remote { url, key, connector } => {
                let body = request.to_string();
                let token = nip98_token(key, url, body.as_bytes());
                let token = HeaderValue::from_str(&token).context("the token is base64")?;
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                let (status, response) = runtime.block_on(connector.order(token, body.into()))?;
                Ok(parse_reply(&connector.address, status, &response))
            }
        }
    }
}

fn dry_run_request(request: &Value) -> Value {
    let params = request["params"].as_array().into_iter().flatten();
    let params: Vec<_> = std::iter::once(&request["method"]).chain(params).collect();
    json!({ "method": "dryrun", "params": params })
}

/// Returns the URL at which this machine can reach the `listen` address.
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

fn nip98_token(key: &SecretKey, url: &str, body: &[u8]) -> String {
    let payload = faster_hex::hex_string(&Sha256::digest(body));
    // Tokens are single-use, so identical requests within one second need a nonce to differ.
    let once = faster_hex::hex_string(&random_bytes::<8>());
    let tags = json!([["u", url], ["method", "POST"], ["payload", payload], ["nonce", once]]);
    let (_, event) = key.sign(HTTP_AUTH_KIND, &tags, clock::now());
    format!("Nostr {}", STANDARD.encode(event.to_string()))
}

fn parse_reply(address: &RelayAddress, status: StatusCode, response: &[u8]) -> Reply {
    let Ok(response @ Value::Object(_)) = serde_json::from_slice(response) else {
        return Err(format!(
            "{address} answered {status} without JSON; remote administration may be off (it needs \
             admin.pubkeys)"
        ));
    };
    match (response["error"].as_str(), Success::from_response(&response)) {
        (Some(error), _) if !error.is_empty() => Err(format!("{address} refused: {error}")),
        (_, Some(Success { result: Value::Bool(false), .. })) => {
            Err(format!("{address} answered false: it did not carry out the request"))
        }
        (_, Some(success)) if status.is_success() => Ok(success),
        _ => Err(format!("{address} answered {status} without a result")),
    }
}

fn print(result: Value) -> anyhow::Result<()> {
    match result {
        Value::Array(entries) => {
            terminal::print(entries.iter().map(Value::to_string).collect::<Vec<_>>().join("\n"))?;
        }
        Value::Bool(true) => terminal::print("done")?,
        other => terminal::print(other)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn false_result_is_an_error() {
        let address = RelayAddress::parse("wss://relay.example").unwrap();
        let read = |response: &str| parse_reply(&address, StatusCode::OK, response.as_bytes());
        assert!(read(r#"{"result":false}"#).unwrap_err().contains("did not carry out"));
        let done = Success { result: true.into(), message: None };
        assert_eq!(read(r#"{"result":true,"error":""}"#), Ok(done));
    }

    #[test]
    fn local_url_maps_wildcard_address_to_loopback() {
        let mut config = Config::default();
        assert_eq!(local_url(&config), "ws://127.0.0.1:7447");
        for (listen, url) in [("0.0.0.0:80", "ws://127.0.0.1:80"), ("[::]:80", "ws://[::1]:80")] {
            config.listen = listen.parse().unwrap();
            assert_eq!(local_url(&config), url);
        }
    }
}
