//! TLS certificate verification, and error messages for failed handshakes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::{env, io};

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use zeolite_settings::named_path::at_named_path;

use super::ConnectionError;
use super::failure::{DialError, DialFailure};
use super::traffic::CountedStream;
use crate::address::RelayAddress;

const INVALID_CERTIFICATE: &str = "it is damaged; expected certificates in PEM format";

/// Loaded once, because that takes 4 ms and a relay may have hundreds of mirrors.
static SYSTEM_CERTIFICATES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let loaded = match env::var_os("SSL_CERT_FILE").or_else(|| env::var_os("SSL_CERT_DIR")) {
        Some(path) => at_named_path(path.as_ref(), rustls_native_certs::load_native_certs),
        None => rustls_native_certs::load_native_certs(),
    };
    loaded.certs.iter().map(|certificate| certificate.to_vec()).collect()
});

static SYSTEM_CONFIG: LazyLock<Result<Arc<ClientConfig>, ConnectionError>> =
    LazyLock::new(|| build_config(&Certificates::read(None)?));

/// The certificates to trust, in DER.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Certificates {
    system: Vec<Vec<u8>>,
    user: Vec<Vec<u8>>,
}

impl Certificates {
    /// Reads the system CAs, and the certificates in the file `ca`.
    pub(super) fn read(ca: Option<&Path>) -> Result<Self, ConnectionError> {
        let user = ca.map(read_ca_file).transpose()?.unwrap_or_default();
        Ok(Self { system: SYSTEM_CERTIFICATES.clone(), user })
    }
}

/// A lazily built TLS configuration, shared by a connector and its siblings.
pub(super) struct TlsConfigCache {
    ca: Option<PathBuf>,
    /// If set, these replace the system CAs and `ca`.
    certificates: Option<Certificates>,
    config: Mutex<Option<Arc<ClientConfig>>>,
}

impl TlsConfigCache {
    pub(super) fn new(ca: Option<&Path>) -> Self {
        Self { ca: ca.map(Path::to_owned), certificates: None, config: Mutex::default() }
    }

    pub(super) fn trusting(certificates: Certificates) -> Self {
        Self { certificates: Some(certificates), ..Self::new(None) }
    }

    pub(super) fn ca(&self) -> Option<&Path> {
        self.ca.as_deref()
    }

    pub(super) fn connector(&self) -> Result<TlsConnector, ConnectionError> {
        let mut kept = self.config.lock();
        let config = match &*kept {
            Some(config) => config,
            None => kept.insert(self.load()?),
        };
        Ok(Arc::clone(config).into())
    }

    fn load(&self) -> Result<Arc<ClientConfig>, ConnectionError> {
        match (&self.certificates, self.ca()) {
            (Some(certificates), _) => build_config(certificates),
            (None, None) => SYSTEM_CONFIG.clone(),
            (None, ca) => build_config(&Certificates::read(ca)?),
        }
    }
}

/// Reads a PEM file. Fails unless it has certificates, all of which are usable.
fn read_ca_file(path: &Path) -> Result<Vec<Vec<u8>>, ConnectionError> {
    let unreadable = |why: &dyn std::fmt::Display| {
        ConnectionError(format!("cannot read certificates from {}: {why}", path.display()))
    };
    let user_certs =
        at_named_path(path, || CertificateDer::pem_file_iter(path)).and_then(Iterator::collect);
    let user_certs: Vec<_> = user_certs.map_err(|error| match error {
        pem::Error::Io(error) => unreadable(&error),
        _ => unreadable(&INVALID_CERTIFICATE),
    })?;
    if user_certs.is_empty() {
        let text = format!("{} holds no certificate; expected a PEM file", path.display());
        return Err(ConnectionError(text));
    }
    let (_, unusable) = RootCertStore::empty().add_parsable_certificates(user_certs.clone());
    if unusable > 0 {
        return Err(unreadable(&INVALID_CERTIFICATE));
    }
    Ok(user_certs.iter().map(|certificate| certificate.to_vec()).collect())
}

fn build_config(certificates: &Certificates) -> Result<Arc<ClientConfig>, ConnectionError> {
    let Certificates { system, user } = certificates;
    let mut roots = RootCertStore::empty();
    // Unparsable system CA certificates are skipped.
    roots.add_parsable_certificates(system.iter().chain(user).map(|der| der.as_slice().into()));
    let user_certs = user.iter().cloned().map(CertificateDer::from).collect();
    if roots.is_empty() {
        let text = "the system has no certificate authorities; name a file of them with --ca";
        return Err(ConnectionError(text.to_owned()));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chain_verifier =
        WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
            .build()
            .expect("there are roots, and no revocation lists");
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(SelfSignedVerifier {
            chain_verifier,
            user_certs,
        }))
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// Standard verification, with one exception. `openssl req -x509` marks self-signed certificates as
/// CAs, which webpki rejects for servers. Such a certificate is accepted if it is in the user's CA
/// file. Its validity period, host name and handshake signature are still checked.
#[derive(Debug)]
struct SelfSignedVerifier {
    chain_verifier: Arc<WebPkiServerVerifier>,
    user_certs: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for SelfSignedVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.chain_verifier.verify_server_cert(
            certificate,
            intermediates,
            name,
            ocsp_response,
            now,
        ) {
            // webpki checks the validity period before it reports this error.
            Err(Error::InvalidCertificate(error))
                if is_ca_used_as_end_entity(&error)
                    && self.user_certs.iter().any(|user_certs| user_certs == certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain_verifier.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain_verifier.supported_verify_schemes()
    }
}

fn is_ca_used_as_end_entity(error: &CertificateError) -> bool {
    let CertificateError::Other(other) = error else { return false };
    matches!(other.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

pub(super) async fn connect(
    connector: &TlsConnector,
    address: &RelayAddress,
    stream: CountedStream,
) -> Result<TlsStream<CountedStream>, DialError> {
    let failed = |why: &str| {
        DialFailure::Unreachable.with_message(format!("no TLS connection to {address}: {why}"))
    };
    let name = ServerName::try_from(address.host().to_owned())
        .map_err(|_| failed("no certificate can have this name; check the URL"))?;
    connector.connect(name, stream).await.map_err(|error| {
        let is_tls_error = error.get_ref().is_some_and(|inner| inner.is::<Error>());
        failed(explain(&error)).transient_if(!is_tls_error)
    })
}

/// Describes a TLS handshake error and suggests a fix.
fn explain(error: &io::Error) -> &'static str {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(error)) => explain_certificate(error),
        Some(Error::InvalidMessage(_)) => "it does not speak TLS; try ws://",
        Some(
            Error::PeerIncompatible(_) | Error::AlertReceived(AlertDescription::ProtocolVersion),
        ) => "it offers no supported TLS version (1.2 or 1.3) or cipher; tell its operator",
        Some(Error::AlertReceived(_)) => {
            "it refuses the handshake, perhaps because it has no certificate for this name; check \
             the URL"
        }
        Some(_) => "it violates the TLS protocol; check the port, or tell its operator",
        None => "it hung up during the handshake; check that the relay is running, or try ws://",
    }
}

fn explain_certificate(error: &CertificateError) -> &'static str {
    use CertificateError::*;
    match error {
        NotValidForName | NotValidForNameContext { .. } => {
            "its certificate is for another name; use a name that the certificate lists"
        }
        Expired | ExpiredContext { .. } => {
            "its certificate has expired; tell its operator, and check this machine's clock"
        }
        NotValidYet | NotValidYetContext { .. } => {
            "its certificate is not valid yet; check this machine's clock"
        }
        // `BadSignature` arises when a trusted CA has the issuer's name but a different key.
        _ if matches!(error, UnknownIssuer | BadSignature) || is_ca_used_as_end_entity(error) => {
            "its certificate is from an unknown authority; if you trust it, name the authority's or \
             the relay's self-signed certificate with --ca, or add it to the system's"
        }
        _ => "its certificate is not valid for a server; tell its operator",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_config_is_shared_without_a_ca_file() {
        match (TlsConfigCache::new(None).load(), TlsConfigCache::new(None).load()) {
            (Ok(first), Ok(second)) => assert!(Arc::ptr_eq(&first, &second)),
            (first, _) => assert!(SYSTEM_CERTIFICATES.is_empty(), "{:?}", first.err()),
        }
    }

    #[test]
    fn ca_file_is_reread_for_each_config() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for (text, expected) in [("", "holds no certificate"), (damaged, "is damaged")] {
            std::fs::write(&path, text).unwrap();
            let error = TlsConfigCache::new(Some(&path)).load().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
