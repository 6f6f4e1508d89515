//! Writes the sample events and their manifest:
//! `cargo run -p zeolite-loadgen --example sample -- corpus/sample.ndjson`.

use std::env;
use std::path::Path;

use anyhow::Context;
use zeolite_loadgen::corpus::generate_sample;

fn main() -> anyhow::Result<()> {
    let path = env::args_os().nth(1).context("name the file to write, such as sample.ndjson")?;
    generate_sample(Path::new(&path))?;
    Ok(())
}
