//! The settings, subcommands and metrics of an instance that runs zeolite.

use std::fs::{self, File};
use std::process::Stdio;

use anyhow::Context;
use zeolite_loadgen::metrics_address;

use super::{Instance, http_get};
use crate::testbed::process::Process;

/// Lines with a name and a number, as in `/metrics` and the output of `stats`.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) fn get(&self, series: &str) -> anyhow::Result<f64> {
        let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
        self.0.lines().find_map(value).with_context(|| format!("the relay has no metric {series}"))
    }
}

impl Instance<'_> {
    /// Changes a setting, such as `search.enabled`, in the configuration file.
    pub(crate) fn set(&self, name: &str, value: impl Into<toml::Value>) -> anyhow::Result<()> {
        let (table, key) = name.split_once('.').context("the setting is not in a table")?;
        let mut file: toml::Table = self.config()?.parse()?;
        let entry = file.entry(table).or_insert_with(|| toml::Table::new().into());
        let settings = entry.as_table_mut().with_context(|| format!("{table} is not a table"))?;
        settings.insert(key.to_owned(), value.into());
        self.configure(&file.to_string())
    }

    /// Starts a subcommand of `zeolite-relay`.
    pub(crate) fn command(&self, line: &str, stdin: impl Into<Stdio>) -> anyhow::Result<Process> {
        let mut words = self.installed.engine.command.clone();
        words.extend(line.split(' ').map(str::to_owned));
        self.spawn("command", &words, &[], stdin, File::create(self.dir().join("command.stdout"))?)
    }

    pub(crate) fn stats(&self) -> anyhow::Result<Metrics> {
        self.command("stats", Stdio::null())?.wait_for_success()?;
        Ok(Metrics(fs::read_to_string(self.dir().join("command.stdout"))?))
    }

    /// Stored bytes that count toward the size limit. Only available if a limit is set.
    pub(crate) fn non_exempt_bytes(&self) -> anyhow::Result<f64> {
        let stats = self.stats()?;
        Ok(stats.get("stored.bytes")? - stats.get("exempt.bytes")?)
    }

    pub(crate) fn metrics(&self) -> anyhow::Result<Metrics> {
        let response = self.get("/metrics", "text/plain")?;
        match metrics_address(&response) {
            Some(address) => http_get(address, "/metrics", "text/plain").map(Metrics),
            // `cmp` also runs releases that serve the metrics on the clients' port.
            None => Ok(Metrics(response)),
        }
    }
}
