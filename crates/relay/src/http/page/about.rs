//! What the web UI says about the relay: its name, description, icon and rules. The browser polls
//! for it, because administrators can change all of them.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use serde::Serialize;
use zeolite_policy::Policy;

use super::format_duration;
use super::policy_summary::{self, PolicySection};
use crate::http::HttpState;
use crate::server::AppState;

static DEFAULT_ICON: LazyLock<String> = LazyLock::new(|| {
    format!(
        "data:image/svg+xml;base64,{}",
        STANDARD.encode(include_str!("../../../templates/icon.svg"))
    )
});

/// The Content-Security-Policy source for images that are embedded in their URL.
pub(super) const EMBEDDED_IMAGES: &str = "data:";

#[derive(Serialize)]
pub(super) struct About {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) icon: String,
    /// What the Content-Security-Policy must allow for the icon to load.
    pub(super) icon_source: String,
    pub(super) uptime: String,
    pub(super) terms: Vec<PolicySection>,
}

impl About {
    pub(super) fn new(app: &AppState, http: &HttpState, policy: &Policy) -> Self {
        let info = http.relay_info(&policy.moderation);
        let icon = info.icon.and_then(|icon| Some((image_source(&icon)?, icon)));
        let (icon_source, icon) =
            icon.unwrap_or_else(|| (EMBEDDED_IMAGES.to_owned(), DEFAULT_ICON.clone()));
        Self {
            name: info.name.unwrap_or_else(|| "zeolite".to_owned()),
            description: info.description.unwrap_or_default(),
            icon,
            icon_source,
            uptime: format_duration(app.metrics.started.elapsed().as_secs()),
            terms: policy_summary::describe(&http.config, policy),
        }
    }
}

/// The narrowest Content-Security-Policy source that allows this image, if the URL can be one.
fn image_source(url: &str) -> Option<String> {
    let url = url.to_ascii_lowercase();
    if url.starts_with("data:image/") {
        return Some(EMBEDDED_IMAGES.to_owned());
    }
    let (scheme, rest) = url.split_once("://")?;
    if !matches!(scheme, "http" | "https") {
        return None;
    }
    let host = rest.split(['/', '?', '#']).next()?;
    // A policy cannot name an IPv6 address, or a host with other characters than these.
    let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:".contains(c));
    let origin = format!("{scheme}://{host}");
    Some(if is_plain && origin.parse::<Uri>().is_ok() { origin } else { format!("{scheme}:") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_image_url_gets_a_source_and_none_can_inject_into_csp() {
        for (url, expected) in [
            ("https://a.example:8/i.png;b", Some("https://a.example:8")),
            ("HTTPS://A.example/my ícon.png", Some("https://a.example")),
            ("data:image/png;base64,AAAA", Some("data:")),
            ("https://bücher.example/i.png", Some("https:")),
            ("http://[::1]/i.png", Some("http:")),
            ("https://a;sandbox/", Some("https:")),
            ("https://*/", Some("https:")),
            ("https://a b/", Some("https:")),
            ("javascript://a/", None),
            ("data:text/html,a", None),
            ("/i.png", None),
        ] {
            assert_eq!(image_source(url).as_deref(), expected, "{url}");
        }
    }
}
