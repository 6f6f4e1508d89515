//! The command line of `zeolite-load`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::corpus::{SEED, Shape};
use crate::drivers::apps::Apps;
use crate::drivers::bulk::Bulk;
use crate::drivers::crash::Crash;
use crate::drivers::ingest::Ingest;
use crate::drivers::live::Live;
use crate::drivers::messenger::Messenger;
use crate::drivers::query::Query;
use crate::drivers::search::Search;
use crate::drivers::sync::Sync;

#[derive(Debug, Parser)]
#[command(
    name = "zeolite-load",
    version,
    about = "Corpora, and load over real sockets for any Nostr relay.",
    after_long_help = EXAMPLES,
    disable_help_subcommand = true
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

const EXAMPLES: &str = "\
Examples:
  zeolite-load corpus generate --events 1000000 --out network.ndjson     about 2.2 GB
  zstdcat events.zst | zeolite-load corpus import - --out mine.ndjson    a corpus of your own events
  zeolite-load run live --url ws://127.0.0.1:7447 --subscribers 100,1000
  zeolite-load run ingest --corpus network.ndjson --shape 64x50 --pid 4711
  zeolite-load run query --corpus network.ndjson > rows.jsonl
  zeolite-load run apps --corpus network.ndjson --pid 4711 --simple
  zeolite-load run apps --corpus network.ndjson --pid 4711 --compression --only feed,jumble-login
  zeolite-load corpus generate --corpus messenger --events 100000 --out wraps.ndjson
  zeolite-load run messenger --corpus wraps.ndjson --compression

A row that failed is a row too: `status` says passed, failed (the relay gave a wrong answer) or error (the
scenario could not go on).

Exit codes:
  0  done
  1  failed; standard error says why
  2  wrong usage
  3  done, but a row of `run` did not pass";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Make and check corpora
    #[command(subcommand)]
    Corpus(CorpusCommand),
    /// Run a scenario against a relay; a JSON line for each row on standard output
    Run {
        /// The relay's URL
        #[arg(long, value_name = "URL", global = true, default_value = "ws://127.0.0.1:7447")]
        url: String,
        /// The relay's process on this machine: its processor time and memory are read from /proc
        #[arg(long, value_name = "PID", global = true)]
        pid: Option<u32>,
        /// Seconds without any progress after which a row ends
        #[arg(long, value_name = "S", global = true, default_value_t = 20)]
        silence_s: u64,
        /// Offer permessage-deflate, as browsers do; only `apps` compresses outgoing messages
        #[arg(long, global = true)]
        compression: bool,
        #[command(subcommand)]
        scenario: Scenario,
    },
    /// Run a minimal relay, to measure the load generator's own limits
    NullServer {
        /// Address; the one it got is printed as a URL. Port 0 lets the system choose
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0")]
        listen: SocketAddr,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Scenario {
    /// Measure live delivery at a fixed publishing rate, with and without disruptive clients
    Live(Live),
    /// Publish a corpus over C connections with W events in flight each, then resend it
    Ingest(Ingest),
    /// Query a set of filters repeatedly, and check the results against the corpus
    Query(Query),
    /// Readers log in (NIP-42) and fetch their gift wraps; the relay must keep kind 1059 private
    Messenger(Messenger),
    /// Full-text search (NIP-50): the cost of the index, notes, and people
    Search(Search),
    /// Reconciliation by NIP-77, from sets that differ in known ways
    Sync(Sync),
    /// Publishing while the relay is killed and started again
    Crash(Crash),
    /// Requests and whole visits as real apps make them: the relay's CPU time and bytes for each
    Apps(Apps),
    /// One client pipelines old or new events; measures what that costs another publisher
    Bulk(Bulk),
}

#[derive(Debug, Subcommand)]
pub enum CorpusCommand {
    /// Generate a corpus: equal arguments give equal events
    Generate {
        #[arg(long, value_name = "SHAPE", value_enum, default_value_t = Shape::Network)]
        corpus: Shape,
        /// Number of events
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        events: u32,
        /// Where the randomness comes from
        #[arg(long, value_name = "N", default_value_t = SEED)]
        seed: u64,
        /// File to write; compressed if its name ends with .zst
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Make a corpus of any events: verified, each once, without ephemeral ones, in order
    Import {
        /// A file with an event on each line; - is standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// File to write
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Check the ids, signatures and order of a corpus, and its manifest
    Verify {
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}
