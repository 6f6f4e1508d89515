//! `zeolite-bench`: see `zeolite-bench --help`.

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    zeolite_bench::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("zeolite-bench needs Linux, since it measures processes through /proc")
}
