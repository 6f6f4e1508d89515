//! Runs a relay inside a program without tokio, until you press Enter.
//!
//!     cargo run -p zeolite-relay --example embed

use std::io::{self, Write};

use zeolite_relay::config::Config;

fn main() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut config = Config { db: dir.path().into(), ..Config::default() };
    config.listen.set_port(0);

    let (addr, mut relay) = zeolite_relay::start(config)?;
    writeln!(io::stdout(), "ws://{addr} is ready; press Enter to stop")?;
    io::stdin().read_line(&mut String::new())?;

    let admitted = relay.store().last_seq().0;
    relay.stop();
    writeln!(io::stdout(), "stopped; events admitted to the store: {admitted}")?;
    Ok(())
}
