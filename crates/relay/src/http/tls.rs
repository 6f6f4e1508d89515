//! Built-in TLS termination.
//!
//! A per-client task copies between the TLS stream and a Unix socket pair, whose other end the
//! relay serves like a plain socket. The fan-out can thus write to it directly, plain connections
//! pay nothing, and an upgrade can hand it over, which is impossible with a TLS session.

mod expiry;

use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

use self::expiry::Validity;
use crate::config::TlsConfig;
use crate::limits::{CERTIFICATE_CHECK_PERIOD, CLOSE_LINGER_MAX, TLS_RECORD_BYTES};
use crate::metrics::Metrics;
use crate::system::clock;
use crate::system::identity::read_named;

/// The relay's certificate chain and key.
pub(crate) struct Certificate {
    paths: [PathBuf; 2],
    /// The active acceptor, and the file contents that it was built from, to detect changes.
    current: ArcSwap<(TlsAcceptor, [Vec<u8>; 2])>,
}

impl Certificate {
    /// `None` if TLS is not configured.
    pub(crate) fn load(config: &TlsConfig) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(paths) = config.certificate_file.clone().zip(config.key_file.clone()) else {
            return Ok(None);
        };
        let paths = paths.into();
        let files = read(&paths)?;
        Ok(Some(Arc::new(Self {
            paths,
            current: ArcSwap::from_pointee((acceptor(&files)?, files)),
        })))
    }

    /// Reloads the certificate and key when they change and still match, and warns about expiry.
    pub(crate) async fn watch(self: Arc<Self>, metrics: Arc<Metrics>) {
        let mut has_failed = false;
        loop {
            if let Some(validity) = Validity::read(&self.current.load().1[0]) {
                validity.report(&metrics.problems, clock::now());
            }
            sleep(CERTIFICATE_CHECK_PERIOD).await;
            let renewed = tokio::task::block_in_place(|| self.renew());
            // A renewal writes the two files separately, so only log consecutive failures.
            if has_failed && let Err(error) = &renewed {
                tracing::error!("the old TLS certificate stays in use: {error:#}");
            }
            has_failed = renewed.is_err();
        }
    }

    fn renew(&self) -> anyhow::Result<()> {
        let files = read(&self.paths)?;
        if files != self.current.load().1 {
            self.current.store(Arc::new((acceptor(&files)?, files)));
            tracing::info!("the new TLS certificate is in use");
        }
        Ok(())
    }
}

fn read([chain, key]: &[PathBuf; 2]) -> anyhow::Result<[Vec<u8>; 2]> {
    let read = |setting: &str, path: &Path| {
        read_named(path).with_context(|| format!("cannot read {setting} {}", path.display()))
    };
    Ok([read("tls.certificate_file", chain)?, read("tls.key_file", key)?])
}

fn acceptor([chain, key]: &[Vec<u8>; 2]) -> anyhow::Result<TlsAcceptor> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let chain = chain.unwrap_or_default();
    ensure!(!chain.is_empty(), "tls.certificate_file has no certificate in PEM format");
    // Discard the parse error, which could quote the private key.
    let key = PrivateKeyDer::from_pem_slice(key).ok();
    let key = key.context("tls.key_file has no unencrypted private key in PEM format")?;
    let mut config =
        ServerConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .context(
                "tls.key_file is not the key of the first certificate in tls.certificate_file",
            )?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

/// The tasks of all TLS clients, on a runtime that outlives reloads.
#[derive(Clone)]
pub(crate) struct TlsTasks {
    runtime: Handle,
    tracker: TaskTracker,
}

impl TlsTasks {
    pub(crate) fn new(runtime: &Handle) -> Self {
        Self { runtime: runtime.clone(), tracker: TaskTracker::new() }
    }

    pub(crate) async fn ended(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Starts TLS, and returns the plaintext side. That is a Unix socket wrapped in a `TcpStream`,
    /// which works because read, write and shutdown are the same system calls.
    pub(super) fn terminate(
        &self,
        client: TcpStream,
        certificate: &Certificate,
        handshake_max: Duration,
    ) -> io::Result<TcpStream> {
        let (acceptor, client) = (certificate.current.load().0.clone(), client.into_std()?);
        let (ours, relays) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        relays.set_nonblocking(true)?;
        let serve = async move {
            let handshake =
                Box::pin(timeout(handshake_max, acceptor.accept(TcpStream::from_std(client)?)));
            let client = tokio::io::split(handshake.await??);
            copy_both_ways(client, UnixStream::from_std(ours)?).await
        };
        let serve = Box::pin(serve);
        let logged =
            async { serve.await.inspect_err(|error| tracing::debug!(%error, "TLS failed")) };
        self.tracker.spawn_on(logged, &self.runtime);
        TcpStream::from_std(OwnedFd::from(relays).into())
    }
}

/// Proxies between the TLS stream and the relay. Ends soon after the relay closes its side,
/// whatever the client does, so the relay's limits and timeouts also bound this task.
async fn copy_both_ways(
    (mut from_client, mut to_client): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    mut relay: UnixStream,
) -> io::Result<()> {
    let (mut from_relay, mut to_relay) = relay.split();
    let mut inward = pin!(async {
        while let Some(bytes) = next_bytes(&mut from_client).await
            && to_relay.write_all(&bytes).await.is_ok()
        {}
        let _may_be_closed = to_relay.shutdown().await;
    });
    let mut outward = pin!(async {
        while let Some(bytes) = next_bytes(&mut from_relay).await {
            let mut write = pin!(async {
                to_client.write_all(&bytes).await?;
                to_client.flush().await
            });
            while timeout(CLOSE_LINGER_MAX, &mut write).await.ok().transpose()?.is_none() {
                let state = timeout(Duration::ZERO, from_relay.ready(Interest::READABLE)).await;
                if matches!(state, Ok(Ok(state)) if state.is_read_closed()) {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
        timeout(CLOSE_LINGER_MAX, to_client.shutdown()).await?
    });
    tokio::select! {
        () = &mut inward => outward.await,
        sent = &mut outward => {
            // Drain the input: closing with unread data sends a reset, losing our last frames.
            let _client_is_slow = timeout(CLOSE_LINGER_MAX, inward).await;
            sent
        }
    }
}

/// Reads the next chunk, or `None` on EOF or error. Holds no buffer while it waits.
async fn next_bytes(source: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    poll_fn(|cx| {
        let mut bytes = Vec::with_capacity(TLS_RECORD_BYTES);
        let read = pin!(source.read_buf(&mut bytes)).poll(cx);
        read.map(|read| matches!(read, Ok(1..)).then_some(bytes))
    })
    .await
}
