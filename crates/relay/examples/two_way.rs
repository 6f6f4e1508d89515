//! Syncs a store and a relay in both directions, and then exits.
//!
//!     cargo run -p zeolite-relay --example two_way -- wss://relay.example ./copy

use std::io::{self, Write};
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{Connector, Direction, Mirror, Progress, RelayAddress, Settings, Target};
use zeolite_relay::config::Config;
use zeolite_relay::mirrors::MirroredStore;
use zeolite_relay::server::{Core, Role};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [url, dir] = &args[..] else { bail!("usage: two_way URL DIRECTORY") };
    let url = RelayAddress::parse(url)?;

    let core = Core::start(&Config { db: dir.into(), ..Config::default() }, Role::Mirror)?;
    let mut settings = Settings { url, dir: Direction::Both, once: true, ..Settings::default() };
    settings.complete(&[]).map_err(anyhow::Error::msg)?;
    let mirror = Mirror {
        upstream: Connector::new(settings.url.clone(), None, Duration::from_secs(30))?,
        target: Target::Store(MirroredStore::new(&core, &settings)),
        settings,
        signer: None,
        progress: watch::Sender::new(Progress::default()),
    };
    let summary = mirror.run(CancellationToken::new()).await;
    core.stop_async().await;

    let counts = summary.counts;
    writeln!(io::stdout(), "{} downloaded, {} uploaded", counts.stored, counts.accepted)?;
    ensure!(summary.end.is_success(), "{}", summary.end);
    Ok(())
}
