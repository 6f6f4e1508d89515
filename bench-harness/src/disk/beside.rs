//! A client's latency while zeolite does bulk work. Every row starts with a cold cache and sends the
//! same queries, so that it can be compared with the row `idle`.

use std::fs;
use std::process::Stdio;

use anyhow::ensure;
use zeolite_loadgen::corpus::{Author, SEED};
use zeolite_loadgen::report::Report;

use super::aged::limit_size;
use super::{Rows, start_mirror};
use crate::aging::{command, time_client};
use crate::engine::Mechanism;
use crate::instance::Instance;
use crate::process::Samples;

/// About half of a `network-v2` corpus.
const FILTER: &str = r#"{"kinds":[1,7]}"#;

/// The share of the events that eviction leaves.
const KEPT_SHARE: f64 = 0.5;

#[derive(Clone, Copy)]
pub(super) enum Work {
    Nothing,
    Mirror,
    FilteredNip77,
    Ban,
    Eviction,
    Reindex,
}

impl Rows {
    pub(super) fn beside(
        &self,
        case: &str,
        store: &Instance<'_>,
        work: Work,
    ) -> anyhow::Result<Report> {
        match work {
            Work::Eviction => {
                limit_size(store, KEPT_SHARE)?;
                store.evict_store()?;
            }
            Work::Reindex => fs::remove_dir_all(store.store().join("search"))?,
            Work::Nothing | Work::Mirror | Work::FilteredNip77 | Work::Ban => {}
        }
        let sink = Instance::create(&self.launcher, &self.zeolite, self.scratch.path())?;
        let relay = store.start()?;
        let mut samples = Samples::default();
        samples.add(relay.id());
        let process = match work {
            Work::Mirror => Some(start_mirror(store, &sink, Mechanism::Auto, &[])?),
            Work::FilteredNip77 => {
                Some(start_mirror(store, &sink, Mechanism::Negentropy, &["--filter", FILTER])?)
            }
            Work::Ban => {
                // The first author of a corpus is the most active one.
                let line = format!("admin banpubkey {}", Author::new(SEED, 0).pubkey);
                Some(command(store, &line, Stdio::null(), Stdio::null())?)
            }
            Work::Nothing | Work::Eviction | Work::Reindex => None,
        };
        let mut row = Report { case: case.to_owned(), ..Report::default() };
        time_client(store, self.load_time(), &mut row)?;
        samples.add(relay.id());
        row.figures.insert("read_mb".to_owned(), samples.read_bytes(0, u64::MAX) as f64 / 1e6);
        if let Some(mut process) = process
            && let Some(status) = process.exit_status()
        {
            ensure!(status.success(), "a command failed: {status}\n{}", process.last_words());
        }
        relay.stop();
        Ok(row)
    }
}
