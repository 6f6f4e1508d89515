//! `invite`: makes an invitation on the running relay, and prints its link and QR code.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, ensure};
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};
use serde_json::{Value, json};
use zeolite_relay::config::Config;

use super::{Exit, running_relay, terminal};
use crate::args::InviteArgs;

/// ANSI escape for white on black, so that the QR code scans with any terminal theme.
const QR_COLOURS: &str = "\x1b[97;40m";
const RESET_COLOURS: &str = "\x1b[0m";

pub(crate) fn run(args: &InviteArgs, config: &Config) -> anyhow::Result<Exit> {
    let relay = running_relay(config).context("start the relay before creating an invitation")?;
    ensure!(
        relay.status()?.access.open_invitations.is_some(),
        "invitations are not enabled on this relay; set policy.authors_only and invites.enabled, \
         as `init private` does, and reload"
    );
    let call = |method: &str, params: Value| {
        relay.administer(json!({ "method": method, "params": params }).to_string())
    };
    let code = call("createclaim", json!(["", args.expires, args.uses]))?;
    let invitation = call("listinvitations", json!([code]))?[0].take();
    let link = invitation["link"].as_str().context("the relay did not list the new invitation")?;
    draw_qr_code(link)?;
    terminal::say(describe_invitation(&invitation));
    terminal::print(link)?;
    Ok(Exit::Done)
}

/// Describes the use limit and expiry of a `listinvitations` entry, to print before its link.
pub(super) fn describe_invitation(invitation: &Value) -> String {
    let expires_at = invitation["expires_at"].as_i64();
    let end = match expires_at.and_then(|second| jiff::Timestamp::from_second(second).ok()) {
        Some(time) => format!("until {time}"),
        None => "until it is deleted".to_owned(),
    };
    let who = match invitation["uses_max"].as_u64() {
        None => "anybody".to_owned(),
        Some(1) => "one person".to_owned(),
        Some(uses) => format!("{uses} people"),
    };
    format!("With this link {who} can join, {end}:")
}

/// Draws the QR code on stderr, inverted so that block characters form the light squares.
fn draw_qr_code(link: &str) -> anyhow::Result<()> {
    // A screen needs little error correction, and the lowest level gives the smallest code.
    let code = QrCode::with_error_correction_level(link, EcLevel::L)
        .context("the link is too long for a QR code")?;
    let picture =
        code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
    let mut out = io::stderr().lock();
    let (start, end) = if out.is_terminal() { (QR_COLOURS, RESET_COLOURS) } else { ("", "") };
    // Ignore write errors, so that the link is still printed if stderr is closed.
    _ = picture.lines().try_for_each(|line| writeln!(out, "{start}{line}{end}"));
    Ok(())
}
