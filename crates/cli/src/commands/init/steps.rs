//! The next steps after `init`.

use std::path::Path;

use super::answers::Answers;
use super::site::{Installation, SERVICE_FILE, Site};
use crate::args::RelayPurpose;

pub(super) fn describe(answers: &Answers, site: &Site) -> String {
    let file = quoted(&site.file);
    let program = match site.installation {
        Installation::Service => "sudo zeolitectl".to_owned(),
        Installation::Container => "docker exec relay zeolite-relay".to_owned(),
        Installation::Plain => format!("zeolite-relay --config {file}"),
    };
    let start = match site.installation {
        Installation::Container => format!(
            "Start a container with this file. One that runs does not read it, so remove that first (`docker rm -f relay`):\n     \
             docker run -d --name relay -p 127.0.0.1:{0}:{0} -v events:/data -e ZEOLITE_CONFIG={file} zeolite\n   \
             With compose.yaml, which has Caddy, add CONFIG={file} to .env instead, run `docker compose up -d --force-recreate`, and skip the next step.",
            site.listen.port()
        ),
        Installation::Service if site.is_running() => {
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
    let url = answers.address.url();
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
        [Some(start), proxy(answers, site), Some(last)].into_iter().flatten().zip(1..)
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

/// `None` for a relay without TLS.
fn proxy(answers: &Answers, site: &Site) -> Option<String> {
    let (domain, _) = answers
        .address
        .url()
        .strip_prefix("wss://")
        .map(|rest| rest.split_once('/').unwrap_or((rest, "")))?;
    let mut target = site.listen;
    if target.ip().is_unspecified() {
        target.set_ip([127, 0, 0, 1].into());
    }
    Some(format!(
        "Let Caddy add TLS. Install it, put these lines into /etc/caddy/Caddyfile, and run `sudo systemctl restart caddy`:\n     \
         {domain} {{\n         reverse_proxy {target}\n     }}"
    ))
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
