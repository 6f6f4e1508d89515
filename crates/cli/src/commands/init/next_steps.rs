//! Builds the instructions that `init` prints after writing the configuration.

use std::path::Path;

use super::deployment::{Deployment, Installation, SERVICE_FILE};
use super::network_setup::{NetworkSetup, Transport};
use super::prompts::Answers;
use crate::args::RelayPurpose;

pub(super) fn describe(answers: &Answers, deployment: &Deployment) -> String {
    let file = shell_quote(&deployment.file);
    let program = match deployment.installation {
        Installation::Service => "sudo zeolitectl".to_owned(),
        Installation::Container => "docker exec relay zeolite-relay".to_owned(),
        Installation::Manual => format!("zeolite-relay --config {file}"),
    };
    let keeps_listen =
        answers.route.listen == deployment.old.listen && !deployment.overrides.is_given("listen");
    let start = match deployment.installation {
        Installation::Container => container_step(answers, deployment),
        // A reload cannot change `listen`.
        Installation::Service if deployment.is_running() && keeps_listen => {
            format!("The relay is still running with its old settings. Apply the new \
                ones:\n     {program} reload")
        }
        Installation::Manual if deployment.is_running() => format!(
            "A relay is already running on this store. Stop it, then start it with the new \
             file:\n     {program}"
        ),
        // Use `restart`: `start` would do nothing if the service is running on another store.
        Installation::Service => {
            "Start the relay:\n     sudo systemctl enable zeolite-relay\n     sudo systemctl restart zeolite-relay".to_owned()
        }
        Installation::Manual => format!("Start the relay:\n     {program}"),
    };
    let url = answers.route.address.url();
    let last = match answers.purpose {
        RelayPurpose::Public => {
            format!("Add {url} to your Nostr app, then check on the relay:\n     {program} status")
        }
        RelayPurpose::Private => format!("Invite someone:\n     {program} invite"),
        RelayPurpose::Personal => format!(
            "Add {url} to your Nostr app, then watch the initial sync:\n     {program} status"
        ),
    };
    let size_limit = match answers.purpose {
        RelayPurpose::Public => format!(
            "The size limit (store.events_bytes_max) is {}. Above it, the oldest events are \
             evicted, including imported ones.",
            deployment.size_limit
        ),
        RelayPurpose::Private | RelayPurpose::Personal => {
            "There is no size limit (store.events_bytes_max), so the store can fill the disk."
                .to_owned()
        }
    };
    let mut text = format!("{size_limit}\nWrote {}. Next:\n", deployment.file.display());
    for (step, number) in [Some(start), network_step(&answers.route, deployment), Some(last)]
        .into_iter()
        .flatten()
        .zip(1..)
    {
        text += &format!("\n{number}. {step}\n");
    }
    if deployment.installation == Installation::Manual && Path::new(SERVICE_FILE).exists() {
        text += &format!(
            "\nThe installed service reads {SERVICE_FILE} instead. To configure the service, run \
             `sudo zeolitectl init`.\n"
        );
    }
    text.trim_end().to_owned()
}

fn container_step(answers: &Answers, deployment: &Deployment) -> String {
    let route = &answers.route;
    let file = shell_quote(&deployment.file);
    let port = route.listen.port();
    let published = match route.transport {
        Transport::Direct => route.address.port().to_string(),
        Transport::Loopback => format!("127.0.0.1:{}", route.address.port()),
        Transport::Proxy | Transport::Anonymous => format!("127.0.0.1:{port}"),
    };
    let mut text = format!(
        "Start a container with this file. A running container will not pick it up, so remove it \
         first (`docker rm -f relay`):\n     \
         docker run -d --name relay --log-driver local -p {published}:{port} -v events:/data -e ZEOLITE_CONFIG={file} zeolite"
    );
    if route.transport == Transport::Proxy {
        text += &format!(
            "\n   If you use compose.yaml, which includes Caddy, make sure that .env has CONFIG={file}, \
             run `docker compose up -d --force-recreate` instead, and skip the next step."
        );
    }
    text
}

/// Returns the proxy, Tor or firewall setup step, or `None` if the URL works without one.
fn network_step(route: &NetworkSetup, deployment: &Deployment) -> Option<String> {
    let address = &route.address;
    let port = address.port();
    let mut target = route.listen;
    if target.ip().is_unspecified() {
        target.set_ip([127, 0, 0, 1].into());
    }
    let is_reached =
        route.is_listening_at_url() || deployment.installation == Installation::Container;
    Some(match route.transport {
        Transport::Proxy => format!(
            "Set up TLS with Caddy. Install it, add these lines to /etc/caddy/Caddyfile, and run \
             `sudo systemctl restart caddy`:\n     \
             {address} {{\n         reverse_proxy {target}\n     }}"
        ),
        Transport::Anonymous if address.host().ends_with(".onion") && !address.is_tls() => format!(
            "Point Tor at the relay. In /etc/tor/torrc, add this line after your onion service's \
             HiddenServiceDir, then run `sudo systemctl restart tor`:\n     \
             HiddenServicePort {port} {target}"
        ),
        Transport::Loopback if is_reached => return None,
        Transport::Direct if is_reached => format!(
            "Anyone who can reach port {port} on this machine can connect, without encryption. In \
             your firewall, open the port to your own network only.\n   \
             Some apps, especially web apps, require wss://; see docs/tls.md to set up TLS."
        ),
        _ => format!(
            "The relay listens on {}, so configure your proxy or tunnel to forward {} to \
             ws://{target}.",
            route.listen,
            address.url()
        ),
    })
}

fn shell_quote(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
