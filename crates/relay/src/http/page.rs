//! The web UI: one document, made of the files in `crates/relay/templates`.
//!
//! - The statistics exclude events of the kinds in `auth.private_kinds`.
//! - The plots cover the last two minutes.
//! - The web UI reads notes as an ordinary client, and the console has the same limits as any other
//!   client.
//! - Notes dated in the future are left out, and notes with a content warning (NIP-36) are hidden
//!   until clicked.
//! - Deleted notes disappear within a few seconds, and banned or expired notes within about half a
//!   minute.

mod about;
mod activity;
mod console;
mod event_count;
mod invitation_form;
mod policy_summary;
mod scripts;

use askama::Template;
use hyper::Request;
use hyper::header::{self, HeaderValue};
use zeolite_proto::Kind;

use self::about::{About, EMBEDDED_IMAGES};
use self::activity::ActivityView;
pub(super) use self::event_count::EventCountCache;
use self::scripts::{LIBRARY, Library, STYLE, Script};
use super::{HttpResponse, HttpState, content, nip11, paths};
use crate::config::{Config, RelayConfig};
use crate::server::AppState;
use crate::system::clock;

#[derive(Template)]
#[template(path = "page.html")]
struct Page<'a> {
    config: &'a Config,
    about: About,
    /// The `img-src` directive, so that the script knows which new icon it can show.
    image_sources: String,
    /// The relay's clock, in Unix seconds. The visitor's may be wrong.
    now: u64,
    url: String,
    /// Pairs of link text and URL.
    links: Vec<(String, String)>,
    /// Pairs of NIP number and specification URL.
    nips: Vec<(String, String)>,
    activity: ActivityView,
    notes: Notes,
    invitation_lifetimes: Vec<invitation_form::Lifetime>,
    /// Whether this relay carries NIP-46 traffic, which uses non-member keys, for the web UI.
    carries_signers: bool,
    script: &'a str,
    library: &'a Library,
}

/// Whether the web UI shows the latest notes, and if not, why.
enum Notes {
    /// The browser fetches the notes as an ordinary unauthenticated client.
    Shown,
    SwitchedOff,
    /// Reading requires authentication.
    LoginRequired,
    MembersOnly,
    /// Kind 1 is one of `auth.private_kinds`.
    Private,
}

impl Notes {
    fn new(config: &Config) -> Self {
        if config.auth.members_only {
            Self::MembersOnly
        } else if !config.relay.show_activity || !config.relay.show_notes {
            Self::SwitchedOff
        } else if config.auth.required {
            Self::LoginRequired
        } else if config.private_kinds().cover(Kind(1)) {
            Self::Private
        } else {
            Self::Shown
        }
    }
}

/// Serves the web UI's HTML and its sub-resources: live metrics at `/?activity`, the relay's
/// description at `/?about`, input parsing at `/?filter=` and `/?method=`, and third-party scripts
/// at `/?library=`.
pub(super) fn respond<B>(app: &AppState, http: &HttpState, request: &Request<B>) -> HttpResponse {
    if let Some(library) = request.uri().query().and_then(|query| LIBRARY.respond(query)) {
        return library;
    }
    let mut response = if request.uri().query() == Some("activity") {
        let activity = ActivityView::new(app, http);
        content("application/json", serde_json::json!(activity).to_string().into())
    } else if request.uri().query() == Some("about") {
        let about = About::new(app, http, &app.policy.current());
        content("application/json", serde_json::json!(about).to_string().into())
    } else if let Some(read) = request.uri().query().and_then(console::read_input) {
        content("application/json", read.to_string().into())
    } else {
        document(app, http, request)
    };
    for (name, value) in [
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_DNS_PREFETCH_CONTROL, "off"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn document<B>(app: &AppState, http: &HttpState, request: &Request<B>) -> HttpResponse {
    let (config, policy) = (&http.config, app.policy.current());
    let info = http.relay_info(&policy.moderation);
    let about = About::new(app, http, &policy);
    let mut image_sources = about.icon_source.clone();
    // An administrator who changes the icon should see it without a reload.
    if !config.admin.pubkeys.is_empty() && image_sources != EMBEDDED_IMAGES {
        image_sources += &format!(" {EMBEDDED_IMAGES}");
    }
    let nips = nip11::supported_nips(config, &policy.rules);
    let url = relay_url(config, request);
    let script = Script::of(config);
    let security_policy = format!("{}; img-src {image_sources}", script.security_policy(&url));
    let page = Page {
        config,
        about,
        image_sources,
        now: clock::now().0,
        url,
        links: links(&info),
        nips: nips.iter().map(|&nip| (format!("{nip:02}"), nip_url(nip))).collect(),
        activity: ActivityView::new(app, http),
        notes: Notes::new(config),
        invitation_lifetimes: invitation_form::lifetimes(config),
        carries_signers: !policy.rules.authors_only
            || config.auth.members_only
            || config.invites.enabled,
        script: &script.text,
        library: &LIBRARY,
    };
    let mut response = content("text/html; charset=utf-8", page.to_string().into());
    let security_policy = security_policy.try_into().expect("an origin is printable ASCII");
    response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, security_policy);
    response
}

/// Returns the `relay.urls` entry that best matches the request, by host and then by path. If none
/// are configured, derives a URL from the request.
fn relay_url<B>(config: &Config, request: &Request<B>) -> String {
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let host = header("host").map_or_else(|| config.listen.to_string(), str::to_owned);
    let configured = config.relay.urls.iter().min_by_key(|url| {
        (url.split('/').nth(2) != Some(&host), !paths::has_path(url, request.uri().path()))
    });
    let is_secure = header("x-forwarded-proto") == Some("https");
    let scheme = if is_secure { "wss" } else { config.tls.scheme() };
    configured.cloned().unwrap_or_else(|| format!("{scheme}://{host}"))
}

fn nip_url(nip: u16) -> String {
    const REPOSITORY: &str = "https://github.com/nostr-protocol/nips";
    match nip {
        // NIP-91 is still a proposal, so link to its pull request.
        91 => format!("{REPOSITORY}/pull/2252"),
        _ => format!("{REPOSITORY}/blob/master/{nip:02}.md"),
    }
}

fn links(info: &RelayConfig) -> Vec<(String, String)> {
    let contact = info.contact.clone();
    let npub = info.pubkey.map(|key| key.to_npub());
    let links = [
        contact.map(|uri| {
            (uri.trim_start_matches("mailto:").trim_start_matches("nostr:").to_owned(), uri)
        }),
        npub.map(|npub| (format!("{}…{}", &npub[..12], &npub[57..]), format!("nostr:{npub}"))),
        info.terms_of_service.clone().map(|url| ("Terms of service".to_owned(), url)),
        info.payments_url.clone().map(|url| ("Payments".to_owned(), url)),
    ];
    links.into_iter().flatten().collect()
}

/// Formats a count with its unit, such as "1 day" or "1,000 days".
fn plural(count: u64, unit: &str) -> String {
    format!("{} {unit}{}", format_thousands(count), if count == 1 { "" } else { "s" })
}

fn format_thousands(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", format_thousands(number / 1000), number % 1000),
    }
}

/// Formats a duration, rounded down, in the largest unit that fits exactly once or at least twice.
fn format_duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let unit = units.into_iter().find(|(length, _)| seconds == *length || seconds >= 2 * length);
    let (length, name) = unit.unwrap_or((1, "second"));
    plural(seconds / length, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_url_prefers_config_and_falls_back_to_host_header() {
        let configured = ["wss://a.example", "ws://b.onion/"];
        for (urls, host, scheme, expected) in [
            (&configured[..], "b.onion", "http", "ws://b.onion/"),
            (&configured, "localhost", "http", "wss://a.example"),
            (&[], "localhost:7447", "http", "ws://localhost:7447"),
            (&[], "c.example", "https", "wss://c.example"),
        ] {
            let mut config = Config::default();
            config.relay.urls = urls.iter().map(ToString::to_string).collect();
            let request =
                Request::get("/").header("host", host).header("x-forwarded-proto", scheme);
            assert_eq!(relay_url(&config, &request.body(()).unwrap()), expected);
        }
    }
}
