//! The next steps after `init`.

use std::path::Path;

use super::answers::Answers;
use super::route::{Route, Transport};
use super::site::{Installation, SERVICE_FILE, Site};
use crate::args::RelayPurpose;

pub(super) fn describe(answers: &Answers, site: &Site) -> String {
    let file = quoted(&site.file);
    let program = match site.installation {
        Installation::Service => "sudo zeolitectl".to_owned(),
        Installation::Container => "docker exec relay zeolite-relay".to_owned(),
        Installation::Plain => format!("zeolite-relay --config {file}"),
    };
    let keeps_listen = answers.route.listen == site.old.listen && !site.chosen.is_given("listen");
    let start = match site.installation {
        Installation::Container => start_container(answers, site),
        // A reload cannot change `listen`.
        Installation::Service if site.is_running() && keeps_listen => {
            format!("The relay still runs with its old settings. Apply the file:\n     {program} reload")
        }
        Installation::Plain if site.is_running() => format!(
            "A relay runs on this store. Stop it, and start it with the file:\n     {program}"
        ),
        // The service may run on another store, and `start` would leave it so.
        Installation::Service => {
            "Start the relay:\n     sudo systemctl enable zeolite-relay\n     sudo systemctl restart zeolite-relay".to_owned()
        }
        Installation::Plain => format!("Start the relay:\n     {program}"),
    };
    let url = answers.route.address.url();
    let last = match answers.purpose {
        RelayPurpose::Public => {
            format!("Add {url} to your app, and see how the relay is doing:\n     {program} status")
        }
        RelayPurpose::Private => format!("Invite somebody:\n     {program} invite"),
        RelayPurpose::Personal => format!(
            "Add {url} to your app, and watch the relay fill itself:\n     {program} status"
        ),
    };
    let mut text = format!("Wrote {}. Next:\n", site.file.display());
    for (step, number) in
        [Some(start), connect(&answers.route, site), Some(last)].into_iter().flatten().zip(1..)
    {
        text += &format!("\n{number}. {step}\n");
    }
    if site.installation == Installation::Plain && Path::new(SERVICE_FILE).exists() {
        text += &format!(
            "\nThe installed service reads {SERVICE_FILE}; for that, run `sudo zeolitectl init`.\n"
        );
    }
    text.trim_end().to_owned()
}

fn start_container(answers: &Answers, site: &Site) -> String {
    let route = &answers.route;
    let file = quoted(&site.file);
    let port = route.listen.port();
    let published = match route.transport {
        Transport::Direct => route.address.port().to_string(),
        Transport::Loopback => format!("127.0.0.1:{}", route.address.port()),
        Transport::Proxy | Transport::Anonymous => format!("127.0.0.1:{port}"),
    };
    let mut text = format!(
        "Start a container with this file. One that runs does not read it, so remove that first (`docker rm -f relay`):\n     \
         docker run -d --name relay --log-driver local -p {published}:{port} -v events:/data -e ZEOLITE_CONFIG={file} zeolite"
    );
    if route.transport == Transport::Proxy {
        let size_limit = match answers.purpose {
            RelayPurpose::Public => site.size_limit.replace(' ', ""),
            _ => "any".to_owned(),
        };
        text += &format!(
            "\n   With compose.yaml, which has Caddy, set CONFIG={file} and SIZE_LIMIT={size_limit} in .env instead, run `docker compose up -d --force-recreate`, and skip the next step."
        );
    }
    text
}

/// What makes the URL lead to the relay. `None` if it does so already.
fn connect(route: &Route, site: &Site) -> Option<String> {
    let address = &route.address;
    let port = address.port();
    let mut target = route.listen;
    if target.ip().is_unspecified() {
        target.set_ip([127, 0, 0, 1].into());
    }
    let is_reached = route.is_listening_at_url() || site.installation == Installation::Container;
    Some(match route.transport {
        Transport::Proxy => format!(
            "Let Caddy add TLS. Install it, put these lines into /etc/caddy/Caddyfile, and run `sudo systemctl restart caddy`:\n     \
             {address} {{\n         reverse_proxy {target}\n     }}"
        ),
        Transport::Anonymous if address.host().ends_with(".onion") && !address.is_tls() => format!(
            "Let Tor forward to the relay. In /etc/tor/torrc, this line must follow the HiddenServiceDir of your address; then run `sudo systemctl restart tor`:\n     \
             HiddenServicePort {port} {target}"
        ),
        Transport::Loopback if is_reached => return None,
        Transport::Direct if is_reached => format!(
            "Everybody who can reach port {port} of this machine can connect, without encryption. Let your firewall open it to your own network.\n   \
             Some apps, most of all those in a browser, need wss://; docs/tls.md shows how to add it."
        ),
        _ => format!(
            "The relay listens on {}, so let your proxy or tunnel forward {} to ws://{target}.",
            route.listen,
            address.url()
        ),
    })
}

/// For a shell.
fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
