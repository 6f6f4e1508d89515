//! Selects the mirrors to run, from `--from` and the configuration's `[[mirror]]` tables.

use anyhow::{anyhow, bail};
use zeolite_mirror::Settings;
use zeolite_relay::config::Resolved;

use super::args::{CommandLine, NO_LOCAL_SIDE, NO_UPSTREAM};

/// Maximum number of upstream URLs printed for a `[[mirror]]` table.
const SHOWN_UPSTREAMS_MAX: usize = 3;

pub(super) struct Selection {
    /// The mirrors to run: at least one, with unique names.
    pub(super) mirrors: Vec<Settings>,
    /// Startup messages: whether each `[[mirror]]` table runs and why not.
    pub(super) notes: Vec<String>,
}

/// Fails if the command line and the configuration do not fit together.
pub(super) fn select(cli: &CommandLine, resolved: &Resolved) -> anyhow::Result<Selection> {
    let tables = &resolved.config.mirror;
    if cli.mirror.is_none() && cli.is_relay_command {
        bail!("name a relay with --from URL; --help has examples");
    }
    if cli.mirror.is_none() && tables.is_empty() {
        bail!("{NO_UPSTREAM}; --help has examples");
    }
    // `[[mirror]]` tables may use the default store path; `--from` alone needs an explicit one.
    if cli.into.is_none() && !resolved.is_given("db") && tables.is_empty() && !cli.is_relay_command
    {
        bail!(NO_LOCAL_SIDE);
    }
    let mut mirrors = Vec::new();
    let mut notes = Vec::new();
    for table in tables {
        let name = &table.name;
        if let Some(why) = reason_to_skip(cli, table) {
            notes.push(format!("[[mirror]] {name} does not run: {why}"));
            continue;
        }
        if cli.into.is_some() && !table.people.is_empty() {
            bail!(
                "[[mirror]] {name} collects people, which needs a store; omit --into or --config"
            );
        }
        notes.push(format!("[[mirror]] {name} runs: {}", describe(table)));
        mirrors.push(Settings {
            once: cli.once,
            dry_run: cli.dry_run,
            full: table.full || (cli.full && !table.live_only),
            ..table.clone()
        });
    }
    if let Some(written) = &cli.mirror {
        add_unless_present(written, &mut mirrors)?;
    }
    if mirrors.is_empty() {
        bail!("there is nothing to run\n  {}", notes.join("\n  "));
    }
    for mirror in &mut mirrors {
        mirror.private_kinds = Some(resolved.config.auth.private_kinds.clone());
    }
    Ok(Selection { mirrors, notes })
}

fn reason_to_skip(cli: &CommandLine, table: &Settings) -> Option<&'static str> {
    if table.live_only && (cli.once || cli.dry_run) {
        Some("it is live_only, which cannot be combined with --once or --dry-run")
    } else if cli.dry_run && !table.people.is_empty() && !table.restore {
        Some("collecting people requires storing their relay lists, which --dry-run does not allow")
    } else {
        None
    }
}

/// Prepends the `--from` mirror, unless an equivalent `[[mirror]]` table exists.
fn add_unless_present(written: &Settings, mirrors: &mut Vec<Settings>) -> anyhow::Result<()> {
    let completed = |others: &[Settings]| {
        let mut mirror = written.clone();
        mirror.complete(others).map_err(|why| anyhow!("the --from mirror: {why}"))?;
        anyhow::Ok(mirror)
    };
    let work = comparison_key(&completed(&[])?);
    if !mirrors.iter().any(|table| comparison_key(table) == work) {
        mirrors.insert(0, completed(mirrors)?);
    }
    Ok(())
}

/// Drops the name and fills in `urls`, so that equivalent mirrors compare equal.
fn comparison_key(mirror: &Settings) -> Settings {
    Settings { name: String::new(), urls: mirror.upstreams().to_vec(), ..mirror.clone() }
}

fn describe(table: &Settings) -> String {
    let upstreams = table.upstreams();
    let named: Vec<String> =
        upstreams.iter().take(SHOWN_UPSTREAMS_MAX).map(ToString::to_string).collect();
    let mut text = named.join(", ");
    if upstreams.len() > named.len() {
        text += &format!(" and {} more", upstreams.len() - named.len());
    }
    let way = match (table.dir.is_down(), table.dir.is_up()) {
        _ if !table.people.is_empty() => "its people, with lists from",
        (true, true) => "from and to",
        (true, false) => "from",
        (false, _) => "to",
    };
    format!("{way} {text}")
}
