//! Connects to NATS, creates the stream, and checks that the servers are configured to make
//! acknowledged events durable.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use async_nats::jetstream::context::{CreateStreamError, CreateStreamErrorKind};
use async_nats::jetstream::stream::{Config, StorageType, Stream};
use async_nats::jetstream::{self, Context, ErrorCode};
use async_nats::rustls::pki_types::CertificateDer;
use async_nats::rustls::pki_types::pem::PemObject;
use async_nats::rustls::{ClientConfig, RootCertStore};
use async_nats::{Client, ConnectErrorKind, ConnectOptions, StatusCode};
use serde_json::Value;
use tokio::time::timeout;
use zeolite_settings::named_path::at_named_path;

use super::NatsError::{self, Misconfigured};
use super::credentials::Credentials;
use super::server_errors::ServerErrorLog;
use super::{EVENTS_SUBJECT, next, unavailable_error};
use crate::limits::{
    ANSWER_MAX, BATCH_BYTES_MAX, FETCH_MESSAGES_MAX, HEARTBEAT, MESSAGE_OVERHEAD_BYTES, REPLICAS,
    RETRY_AFTER, SERVER_REPORT_TIMEOUT, STREAM_AGE_MAX, SUBSCRIPTION_MESSAGES_MAX, TICK,
};
use crate::message::ClusterKey;
use crate::settings::Settings;

/// The subject on which servers report their configuration, imported from the system account.
const VARZ_SUBJECT: &str = "servers";

/// Earlier servers report `sync_always`, but do not fsync the Raft log of a replicated stream.
const VERSION_MIN: [u32; 3] = [2, 10, 23];

/// The HMAC context for signing the stream's id.
const STREAM_ID_CONTEXT: &[u8] = b"stream";

/// Connection settings and requirements for the NATS servers.
#[derive(Clone)]
pub struct Servers {
    pub settings: Settings,
    pub key: ClusterKey,
    /// The content of `cluster.nats_key_file`.
    pub credentials: Option<String>,
    /// The largest event that clients may send.
    pub event_bytes_max: usize,
}

/// The NATS client rereads the file for each connection, on a thread of its own. If only root may read
/// the file, we load it for the client instead.
fn trust_ca_file(options: ConnectOptions, path: &Path) -> Result<ConnectOptions, NatsError> {
    if File::open(path).is_ok() {
        return Ok(options.add_root_certificates(path.into()));
    }
    let certificates = at_named_path(path, || CertificateDer::pem_file_iter(path));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.map_err(unavailable_error)?.flatten());
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    Ok(options.tls_client_config(config))
}

impl Servers {
    /// Fails if NATS is misconfigured, but not if it is down: a node must still be able to start.
    pub async fn check_at_start(&self) -> Result<(), NatsError> {
        let check = async {
            let client = self.connect("check").await?;
            self.check_servers(&client, &BTreeSet::new()).await
        };
        match timeout(ANSWER_MAX, check).await {
            Ok(Err(error @ Misconfigured(_))) => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn connect(&self, name: &str) -> Result<Client, NatsError> {
        let errors = ServerErrorLog::default();
        let mut options = ConnectOptions::new()
            .name(format!("zeolite {name}"))
            .event_callback(move |event| {
                errors.log(&event);
                std::future::ready(())
            })
            .no_echo()
            .ignore_discovered_servers()
            .ping_interval(HEARTBEAT)
            .connection_timeout(ANSWER_MAX)
            .reconnect_delay_callback(|attempts| {
                (TICK * attempts.saturating_sub(REPLICAS) as u32).min(RETRY_AFTER)
            })
            .client_capacity(FETCH_MESSAGES_MAX)
            .subscription_capacity(SUBSCRIPTION_MESSAGES_MAX);
        if let Some(ca) = &self.settings.ca_file {
            options = trust_ca_file(options, ca)?;
        }
        if let Some(file) = &self.credentials {
            options = Credentials::parse(file)?.apply(options);
        }
        options.connect(&self.settings.nats).await.map_err(|error| match error.kind() {
            ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                Misconfigured("NATS refuses the login; check cluster.nats_key_file".into())
            }
            _ => unavailable_error(error),
        })
    }

    /// Opens the stream, creating it if necessary. Also returns the stream's id.
    pub(super) async fn open_stream(&self, client: &Client) -> Result<(Stream, String), NatsError> {
        let random = getrandom::u64().map_err(unavailable_error)?.to_be_bytes();
        let config = Config {
            name: EVENTS_SUBJECT.into(),
            subjects: vec![EVENTS_SUBJECT.into()],
            description: Some(faster_hex::hex_string(&self.key.sign(STREAM_ID_CONTEXT, &random))),
            num_replicas: REPLICAS,
            max_age: STREAM_AGE_MAX,
            max_bytes: self.settings.stream_bytes_max as i64,
            ..Config::default()
        };
        let context = jetstream_context(client);
        let stream = match context.get_or_create_stream(config).await {
            // Another node has just created the stream.
            Err(error) if has_code(&error, ErrorCode::STREAM_NAME_EXIST) => {
                context.get_stream(EVENTS_SUBJECT).await.map_err(unavailable_error)?
            }
            Err(error) if has_code(&error, ErrorCode::CLUSTER_NO_PEERS) => {
                return Err(unavailable_error(format!(
                    "{error}; the stream needs {REPLICAS} NATS servers with room for \
                     cluster.stream_bytes_max. If they are running and this persists, restart \
                     them one at a time"
                )));
            }
            stream => stream.map_err(unavailable_error)?,
        };
        let config = &stream.cached_info().config;
        let id = config.description.clone().unwrap_or_default();
        let mut signed = vec![0; id.len() / 2];
        let is_hex = faster_hex::hex_decode(id.as_bytes(), &mut signed).is_ok();
        // With the wrong key, we would acknowledge events that every other node then discards.
        if !is_hex || self.key.verify(STREAM_ID_CONTEXT, &signed).is_none() {
            return Err(Misconfigured(format!(
                "the stream {EVENTS_SUBJECT:?} was not made with this cluster.key_file; use the \
                 key of the other nodes, or delete the stream"
            )));
        }
        if config.num_replicas < REPLICAS || config.storage != StorageType::File {
            let why = format!("the stream {EVENTS_SUBJECT:?} needs {REPLICAS} replicas in files");
            return Err(Misconfigured(why));
        }
        Ok((stream, id))
    }

    /// Validates the stream and its servers. Returns a description of each missing replica.
    pub(super) async fn check_stream(&self, client: &Client) -> Result<Vec<String>, NatsError> {
        let (stream, _) = self.open_stream(client).await?;
        let group = stream.cached_info().cluster.clone().unwrap_or_default();
        let followers = group.replicas.iter().map(|peer| peer.name.clone());
        let holders: BTreeSet<_> = followers.chain(group.leader).collect();
        let responders = self.check_servers(client, &holders).await?;
        // Count a replica as lost only if it both lags and is silent: load alone can cause either.
        let lost =
            group.replicas.iter().filter(|peer| !peer.current && !responders.contains(&peer.name));
        let mut lost: Vec<_> =
            lost.map(|peer| format!("the NATS server {:?} does not respond", peer.name)).collect();
        if (1..REPLICAS).contains(&holders.len()) {
            lost.push(format!("only {} NATS servers hold the stream", holders.len()));
        }
        Ok(lost)
    }

    /// Validates the configuration of every server that responds. Returns the responding `holders`
    /// of the stream (all responders if `holders` is empty), which must form a majority.
    async fn check_servers(
        &self,
        client: &Client,
        holders: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, NatsError> {
        let inbox = client.new_inbox();
        let mut reports = client.subscribe(inbox.clone()).await.map_err(unavailable_error)?;
        client
            .publish_with_reply(VARZ_SUBJECT, inbox, "".into())
            .await
            .map_err(unavailable_error)?;
        let (mut checked, mut wait) = (BTreeSet::new(), ANSWER_MAX);
        while let Ok(report) = timeout(wait, next(&mut reports)).await {
            let report = report?;
            if report.status == Some(StatusCode::NO_RESPONDERS) {
                return Err(Misconfigured(format!(
                    "NATS does not show whether it syncs: import $SYS.REQ.SERVER.PING.VARZ as \
                     {VARZ_SUBJECT:?} into this account, as docs/cluster-nats.md shows"
                )));
            }
            let report: Value =
                serde_json::from_slice(&report.payload).map_err(unavailable_error)?;
            let name = report["server"]["name"].as_str().unwrap_or_default();
            self.check_server(&report["data"])
                .map_err(|why| Misconfigured(format!("the NATS server {name:?} {why}")))?;
            if holders.is_empty() || holders.contains(name) {
                checked.insert(name.to_owned());
            }
            if checked.len() >= holders.len().max(REPLICAS) {
                break;
            }
            wait = SERVER_REPORT_TIMEOUT;
        }
        let is_enough = checked.len() > holders.len().max(REPLICAS) / 2;
        is_enough
            .then_some(checked)
            .ok_or_else(|| unavailable_error("too few servers of the stream answer"))
    }

    fn check_server(&self, settings: &Value) -> Result<(), String> {
        let jetstream = &settings["jetstream"]["config"];
        let version = settings["version"].as_str().unwrap_or_default();
        if jetstream.is_object() && !is_recent_enough(version) {
            let [major, minor, patch] = VERSION_MIN;
            return Err(format!(
                "has version {version:?}: upgrade it to {major}.{minor}.{patch} or newer. Earlier \
                 versions do not fsync their Raft log, even with `sync_interval: always`, so a \
                 power failure can lose acknowledged events"
            ));
        }
        if jetstream.is_object() && jetstream["sync_always"] != true {
            let fix = "set `sync_interval: always` in its jetstream block";
            return Err(format!("acknowledges before it syncs: {fix}"));
        }
        let needed = self.event_bytes_max.max(BATCH_BYTES_MAX) + MESSAGE_OVERHEAD_BYTES;
        if settings["max_payload"].as_u64().unwrap_or_default() < needed as u64 {
            return Err(format!("needs `max_payload: {needed}` for limits.message_bytes_max"));
        }
        Ok(())
    }
}

/// Compares as in Semantic Versioning: a pre-release comes before its release.
fn is_recent_enough(version: &str) -> bool {
    let numbers = version.split(['.', '-', '+']).map_while(|number| number.parse().ok());
    let numbers: Vec<u32> = numbers.take(VERSION_MIN.len()).collect();
    if version.contains('-') {
        numbers[..] > VERSION_MIN[..]
    } else {
        numbers[..] >= VERSION_MIN[..]
    }
}

fn has_code(error: &CreateStreamError, code: ErrorCode) -> bool {
    matches!(error.kind(), CreateStreamErrorKind::JetStream(it) if it.error_code() == code)
}

pub(super) fn jetstream_context(client: &Client) -> Context {
    let mut context = jetstream::new(client.clone());
    context.set_timeout(ANSWER_MAX);
    context
}
