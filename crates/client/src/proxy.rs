//! Which proxy, if any, carries the connections to a relay.

use std::fmt;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use zeolite_settings::read::tidy;

use crate::address::RelayAddress;

/// The port that IANA has assigned to SOCKS.
const SOCKS_PORT: u16 = 1080;

/// How a relay is reached: directly, through a given proxy, or, by default, as the environment says.
///
/// Any of `HTTPS_PROXY`, `HTTP_PROXY` and `ALL_PROXY`, also in lower case, applies to every relay except
/// loopback addresses and those in `NO_PROXY`. If several are set, the one for the URL's scheme wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proxy(ProxyMode);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum ProxyMode {
    #[default]
    Environment,
    Direct,
    Explicit(Box<ProxyServer>),
}

impl Proxy {
    /// No proxy, whatever the environment says.
    pub const NONE: Self = Self(ProxyMode::Direct);

    /// Reads `environment`, `none`, or a URL such as `socks5://127.0.0.1:9050` or
    /// `http://user:password@proxy.example:3128`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = tidy(text);
        match &*text.to_ascii_lowercase() {
            "environment" => Some(Self::default()),
            "none" => Some(Self::NONE),
            // Otherwise a misspelt word would count as the name of a host.
            _ if !text.contains("://") => None,
            _ => ProxyServer::parse(text).map(|server| Self(ProxyMode::Explicit(server.into()))),
        }
    }

    /// Selects the proxy for this relay. `read_variable` reads an environment variable.
    pub(crate) fn server_for(
        &self,
        relay: &RelayAddress,
        read_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<ProxyServer>, InvalidProxyVariable> {
        match &self.0 {
            ProxyMode::Direct => Ok(None),
            ProxyMode::Explicit(server) => Ok(Some(ProxyServer::clone(server))),
            // Through a proxy, a loopback address would refer to the proxy's machine.
            ProxyMode::Environment if relay.is_loopback() => Ok(None),
            ProxyMode::Environment => from_environment(relay, read_variable),
        }
    }
}

/// An invalid proxy variable is an error, since connecting directly would leak the user's IP.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not a socks5:// or http:// URL; correct it, or set proxy to \"none\" to ignore it")]
pub(crate) struct InvalidProxyVariable(&'static str);

fn from_environment(
    relay: &RelayAddress,
    read_variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<ProxyServer>, InvalidProxyVariable> {
    let first_of = |names: &[&'static str]| {
        names.iter().find_map(|name| {
            let value = read_variable(name)?.trim().to_owned();
            (!value.is_empty()).then_some((*name, value))
        })
    };
    // Fall back to the other scheme's proxy. Otherwise a stranger's relay list could choose a scheme
    // that bypasses the proxy, and so learn the user's IP address.
    let names = if relay.is_tls() {
        ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "http_proxy", "HTTP_PROXY"]
    } else {
        ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY", "https_proxy", "HTTPS_PROXY"]
    };
    let Some((env_variable, url)) = first_of(&names) else { return Ok(None) };
    if first_of(&["no_proxy", "NO_PROXY"]).is_some_and(|(_, hosts)| matches_no_proxy(relay, &hosts))
    {
        return Ok(None);
    }
    let server = ProxyServer::parse(&url).ok_or(InvalidProxyVariable(env_variable))?;
    Ok(Some(ProxyServer { env_variable: Some(env_variable), ..server }))
}

/// Whether a list of hosts, domains and networks in the form of `NO_PROXY` includes the relay.
fn matches_no_proxy(relay: &RelayAddress, hosts: &str) -> bool {
    // The matcher applies `*` to names only, not to IP addresses.
    if hosts.split(',').any(|host| host.trim() == "*") {
        return true;
    }
    let matcher = Matcher::builder().all("http://proxy").no(hosts).build();
    matcher.intercept(&relay.socket_uri()).is_none()
}

/// A proxy. Neither `Display` nor `Debug` shows the credentials.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ProxyServer {
    /// Holds a host and a port, and no credentials.
    pub(crate) uri: Uri,
    pub(crate) protocol: Protocol,
    /// The environment variable that configured this proxy, if any.
    env_variable: Option<&'static str>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The proxy resolves names, with `socks5://` as with `socks5h://`.
    Socks5 {
        user_and_password: Option<(String, String)>,
    },
    HttpConnect {
        authorization: Option<HeaderValue>,
    },
}

impl ProxyServer {
    /// A string that identifies the proxy and its credentials. It contains them in plain text.
    pub(crate) fn key(&self) -> String {
        match &self.protocol {
            Protocol::Socks5 { user_and_password } => {
                format!("socks5 {} {user_and_password:?}", self.uri)
            }
            Protocol::HttpConnect { authorization } => {
                format!("http {} {:?}", self.uri, authorization.as_ref().map(HeaderValue::as_bytes))
            }
        }
    }

    /// Parses a proxy URL. The scheme defaults to `http://`.
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (scheme, default_port) = match &*scheme.to_ascii_lowercase() {
            "socks" | "socks5" | "socks5h" => ("socks5", SOCKS_PORT),
            "http" => ("http", 80),
            _ => return None,
        };
        // With an unescaped `/`, `?`, `#` or `@` in a password, a part of it would be shown as the host.
        let rest = rest.trim_end_matches('/');
        if rest.contains(['/', '?', '#']) || rest.matches('@').count() > 1 {
            return None;
        }
        let matcher = Matcher::builder().all(format!("{scheme}://{rest}")).build();
        let proxy = matcher.intercept(&Uri::from_static("http://relay"))?;
        let authority = proxy.uri().authority()?;
        let host = Some(authority.host()).filter(|host| !host.is_empty())?;
        let port = if authority.as_str() == host { default_port } else { authority.port_u16()? };
        let protocol = if scheme == "http" {
            Protocol::HttpConnect { authorization: proxy.basic_auth().cloned() }
        } else {
            let owned = |(user, password): (&str, &str)| (user.to_owned(), password.to_owned());
            Protocol::Socks5 { user_and_password: proxy.raw_auth().map(owned) }
        };
        let uri = format!("http://{host}:{port}").parse().ok()?;
        Some(Self { uri, protocol, env_variable: None })
    }
}

impl fmt::Display for ProxyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = match self.protocol {
            Protocol::Socks5 { .. } => "SOCKS5",
            Protocol::HttpConnect { .. } => "HTTP",
        };
        let authority = self.uri.authority().map_or("", |authority| authority.as_str());
        write!(f, "the {protocol} proxy {authority}")?;
        match self.env_variable {
            Some(env_variable) => write!(f, " (from {env_variable})"),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for ProxyServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    /// Describes the selected proxy. `variables` holds space-separated `NAME=value` pairs.
    fn selected_proxy(setting: &str, url: &str, variables: &str) -> String {
        let read_variable = |name: &str| {
            let mut pairs = variables.split(' ').filter_map(|word| word.split_once('='));
            pairs.find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
        };
        let relay = RelayAddress::parse(url).unwrap();
        match Proxy::parse(setting).unwrap().server_for(&relay, read_variable) {
            Ok(Some(server)) => server.to_string(),
            Ok(None) => "direct".to_owned(),
            Err(InvalidProxyVariable(name)) => format!("unusable {name}"),
        }
    }

    #[test]
    fn setting_overrides_the_environment() {
        for (setting, expected) in [
            ("none", "direct"),
            ("socks5://p", "the SOCKS5 proxy p:1080"),
            ("SOCKS5H://me:secret@[::1]:9050/", "the SOCKS5 proxy [::1]:9050"),
            ("http://me:secret@p", "the HTTP proxy p:80"),
        ] {
            assert_eq!(
                selected_proxy(setting, "ws://127.0.0.1", "ALL_PROXY=q NO_PROXY=*"),
                expected
            );
        }
        assert_eq!(selected_proxy("none", "ws://a.example", "ALL_PROXY=q"), "direct");
    }

    #[test]
    fn invalid_proxy_settings_are_rejected() {
        for text in ["", "nome", "p:1080", "https://p", "socks4://p", "http://", "http://p:x"] {
            assert_eq!(Proxy::parse(text), None, "{text}");
        }
    }

    #[test]
    fn proxy_variable_is_selected_by_scheme_and_host() {
        let both = "HTTP_PROXY=h:1 HTTPS_PROXY=http://s:2 ALL_PROXY=socks5://all";
        for (url, variables, expected) in [
            ("ws://a.example", "", "direct"),
            ("ws://a.example", both, "the HTTP proxy h:1 (from HTTP_PROXY)"),
            ("wss://a.example", both, "the HTTP proxy s:2 (from HTTPS_PROXY)"),
            ("ws://a.example", "HTTPS_PROXY=s", "the HTTP proxy s:80 (from HTTPS_PROXY)"),
            ("wss://a.example", "http_proxy=h", "the HTTP proxy h:80 (from http_proxy)"),
            ("ws://a.example", "HTTPS_PROXY=s ALL_PROXY=p", "the HTTP proxy p:80 (from ALL_PROXY)"),
            ("ws://a.example", "HTTPS_PROXY=socks4://s", "unusable HTTPS_PROXY"),
            ("ws://a.example", "HTTPS_PROXY=s NO_PROXY=a.example", "direct"),
            (
                "wss://a.example",
                "https_proxy= all_proxy=socks://p:3",
                "the SOCKS5 proxy p:3 (from all_proxy)",
            ),
            ("ws://a.example", "ALL_PROXY=p no_proxy=b,.example", "direct"),
            (
                "ws://a.example",
                "ALL_PROXY=p NO_PROXY=ample",
                "the HTTP proxy p:80 (from ALL_PROXY)",
            ),
            ("ws://10.1.2.3:7447", "ALL_PROXY=p NO_PROXY=10.0.0.0/8", "direct"),
            ("ws://10.1.2.3", "ALL_PROXY=p NO_PROXY=*", "direct"),
            ("ws://a.example", "ALL_PROXY=socks4://p", "unusable ALL_PROXY"),
            ("ws://a.example", "ALL_PROXY=socks4://p NO_PROXY=a.example", "direct"),
            ("ws://localhost:7447", both, "direct"),
            ("ws://127.0.0.9", both, "direct"),
            ("wss://[::1]", both, "direct"),
        ] {
            assert_eq!(
                selected_proxy("environment", url, variables),
                expected,
                "{url} {variables}"
            );
        }
    }

    #[test]
    fn no_part_of_a_password_is_shown() {
        for_seeds(2000, |rng| {
            let pieces =
                ["secret", "4711", "@", ":", "/", "?", "#", "%40", "%", "[", "]", " ", "é"];
            let length = rng.random_range(1..6);
            let password: String =
                (0..length).map(|_| pieces[rng.random_range(0..pieces.len())]).collect();
            for scheme in ["socks5", "http"] {
                let proxy = Proxy::parse(&format!("{scheme}://me:{password}@p:1"));
                let shown = format!("{proxy:?}");
                assert!(proxy.is_none() || shown.contains("proxy p:1)"), "{password}: {shown}");
                assert!(!shown.contains("secret") && !shown.contains("4711"), "{shown}");
            }
        });
    }
}
