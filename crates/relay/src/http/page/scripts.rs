//! The web UI's scripts, and the security policy that lets browsers run nothing else.
//!
//! - A Content-Security-Policy allows only the web UI's own scripts and styles, identified by their
//!   hashes. It forbids turning strings into markup, and forbids embedding the web UI in a frame.
//! - The policy allows connections to the relay itself, and to `wss://` URLs for remote signers.
//!   The web UI connects to another host only if the user pastes a `bunker://` URL that names it.
//!   If the relay's own URL starts with `ws://`, the signer may also use `ws://localhost` or
//!   `ws://127.0.0.1`, on any port.
//! - Cryptography comes from nostr-tools and the noble libraries, and QR codes from uqr. The relay
//!   serves these libraries at `/?library=HASH`, and the web UI loads them only when it needs a
//!   remote signer or a QR code, or sends an admin request without HTTPS.
//! - linkify-it finds the links in notes. Most visitors need it, so it is part of the HTML.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{self, HeaderValue};
use sha2::{Digest, Sha256};

use crate::config::Config;
use crate::http::{HttpResponse, content, text};

pub(super) const STYLE: &str = include_str!("../../../templates/style.css");

/// The scripts that are always included. They share one scope, and run in this order.
const COMMON_SCRIPTS: &str = concat!(
    include_str!("../../../templates/vendor/links.min.js"),
    include_str!("../../../templates/nostr.js"),
    include_str!("../../../templates/text.js"),
    include_str!("../../../templates/elements.js"),
    include_str!("../../../templates/freshness.js"),
    include_str!("../../../templates/about.js"),
    include_str!("../../../templates/visitor.js"),
    include_str!("../../../templates/sharing.js"),
    include_str!("../../../templates/signer-socket.js"),
    include_str!("../../../templates/remote-signer.js"),
    include_str!("../../../templates/signer.js"),
    include_str!("../../../templates/actions.js"),
    include_str!("../../../templates/reports.js"),
    include_str!("../../../templates/audit.js"),
    include_str!("../../../templates/admin.js"),
    include_str!("../../../templates/notes.js"),
    include_str!("../../../templates/member.js"),
);

const INVITATION_SCRIPTS: &str = concat!(
    include_str!("../../../templates/join.js"),
    include_str!("../../../templates/invitations.js"),
);

/// Cryptography and QR codes. `just page-library` writes the file.
const LIBRARY_CODE: &[u8] = include_bytes!("../../../templates/vendor/library.min.js");

const LIBRARY_PARAMETER: &str = "library=";

pub(super) static LIBRARY: LazyLock<Library> = LazyLock::new(|| {
    let hash = Sha256::digest(LIBRARY_CODE);
    Library {
        query: format!("{LIBRARY_PARAMETER}{}", faster_hex::hex_string(&hash[..8])),
        integrity: format!("sha256-{}", STANDARD.encode(hash)),
    }
});

/// The third-party script bundle, which the web UI loads on demand.
pub(super) struct Library {
    /// The bundle's query string. It contains a content hash, so browsers can cache it forever.
    pub(super) query: String,
    pub(super) integrity: String,
}

impl Library {
    /// Serves the bundle. Returns `None` unless `query` starts with `library=`.
    pub(super) fn respond(&self, query: &str) -> Option<HttpResponse> {
        if !query.starts_with(LIBRARY_PARAMETER) {
            return None;
        }
        let (mut response, caching) = if query == self.query {
            let code = content("text/javascript; charset=utf-8", Bytes::from_static(LIBRARY_CODE));
            (code, "public, max-age=31536000, immutable")
        } else {
            let refusal =
                "this library belongs to a different version of the relay; reload the page\n";
            (text(StatusCode::NOT_FOUND, refusal), "no-store")
        };
        let headers = response.headers_mut();
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(caching));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        Some(response)
    }
}

/// The JavaScript module that is inlined in the HTML.
pub(super) struct Script {
    pub(super) text: String,
    /// The part of the security policy that is the same for all requests.
    directives: String,
}

impl Script {
    pub(super) fn of(config: &Config) -> &'static Self {
        static PLAIN: LazyLock<Script> = LazyLock::new(|| Script::new(COMMON_SCRIPTS.to_owned()));
        static WITH_INVITATIONS: LazyLock<Script> =
            LazyLock::new(|| Script::new([COMMON_SCRIPTS, INVITATION_SCRIPTS].concat()));
        if config.invites.enabled { &WITH_INVITATIONS } else { &PLAIN }
    }

    fn new(text: String) -> Self {
        let directives = format!(
            "default-src 'none'; script-src '{}' '{}'; style-src '{}'; base-uri 'none'; \
             form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
            inline_hash(&text),
            LIBRARY.integrity,
            inline_hash(STYLE),
        );
        Self { text, directives }
    }

    /// Builds the Content-Security-Policy. Administrators sign requests next to untrusted events,
    /// so it allows only our own scripts, requires Trusted Types, and forbids framing.
    ///
    /// Remote signers choose their own relays, so any `wss:` connection is allowed. A relay without
    /// TLS, as in development, also allows `ws:` to localhost.
    pub(super) fn security_policy(&self, relay_url: &str) -> String {
        let is_plain = relay_url.starts_with("ws://");
        let local = if is_plain { " ws://localhost:* ws://127.0.0.1:*" } else { "" };
        format!("{}; connect-src 'self' wss:{local}", self.directives)
    }
}

/// Computes a CSP hash. Browsers hash LF line endings, even if the checkout uses CRLF.
fn inline_hash(text: &str) -> String {
    format!("sha256-{}", STANDARD.encode(Sha256::digest(text.replace("\r\n", "\n"))))
}
