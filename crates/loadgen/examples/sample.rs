//! Writes the sample events and their manifest:
//! `cargo run -p zeolite-loadgen --example sample -- corpus/sample.ndjson`.

#[cfg(target_os = "linux")]
fn main() -> anyhow::Result<()> {
    use anyhow::Context;

    let path =
        std::env::args_os().nth(1).context("name the file to write, such as sample.ndjson")?;
    zeolite_loadgen::corpus::generate_sample(std::path::Path::new(&path))?;
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("the load generator needs Linux, since it measures processes through /proc")
}
