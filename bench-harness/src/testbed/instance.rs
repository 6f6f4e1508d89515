//! A relay instance: its directory, configuration and store, and the commands that run on them.

mod zeolite;

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use zeolite_loadgen::world::Port;

use super::engine::{Installed, fill, fill_words, find_program};
use super::process::{Launcher, Process};
use crate::data::scenario::Mechanism;

/// Delay between connection attempts while a relay is starting.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Timeout for one handshake attempt. A starting relay may accept a connection but not respond.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);

/// Minimum memory limit, since a percentage of a small store is too little to start a relay.
const MEMORY_BYTES_MIN: u64 = 128 << 20;

/// Timeout for an HTTP response from a relay under load.
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);

/// A relay's configuration and store, in a temporary directory that is removed on drop.
#[derive(Debug)]
pub struct Instance<'a> {
    pub installed: &'a Installed,
    launcher: Launcher,
    dir: TempDir,
    port: u16,
    /// Stops the OS from assigning the port to another process while the relay is not running.
    _reserved_port: Vec<Port>,
    /// Values for template placeholders such as `{port}` and `{dir}`.
    values: Vec<(&'static str, String)>,
}

impl<'a> Instance<'a> {
    /// Creates an instance with an empty store and a newly reserved port.
    pub fn create(
        launcher: &Launcher,
        installed: &'a Installed,
        work: &Path,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir_in(work)?;
        let store = dir.path().join("store");
        fs::create_dir(&store)?;
        let reserved = Port::reserve(1)?;
        let port = reserved[0].address().port();
        let mut values = vec![
            ("bin", installed.program.to_string_lossy().into_owned()),
            ("port", port.to_string()),
            ("dir", store.to_string_lossy().into_owned()),
        ];
        if let Some(config) = &installed.engine.config {
            let path = dir.path().join(&config.name);
            fs::write(&path, fill(&config.template, &values))?;
            values.push(("config", path.to_string_lossy().into_owned()));
        }
        Ok(Self {
            installed,
            launcher: launcher.clone(),
            dir,
            port,
            _reserved_port: reserved,
            values,
        })
    }

    /// Creates an instance with a copy of this store. Flushes the copy to disk, so that writeback
    /// doesn't disturb a later measurement.
    pub fn copy(&self, launcher: &Launcher, work: &Path) -> anyhow::Result<Self> {
        let copy = Self::create(launcher, self.installed, work)?;
        let target = copy.store().to_string_lossy().into_owned();
        for words in [vec!["cp", "-a", "store/.", &target], vec!["sync", "-f", &target]] {
            let words: Vec<String> = words.into_iter().map(str::to_owned).collect();
            let process =
                launcher.spawn("copy", &words, self.dir(), Stdio::null(), Stdio::null())?;
            process.wait_for_success().context("is the disk full?")?;
        }
        Ok(copy)
    }

    /// Replaces the empty store directory with a symlink to `store`, which outlives the instance.
    pub(crate) fn link_store(&self, store: &Path) -> anyhow::Result<()> {
        fs::remove_dir(self.store())?;
        Ok(symlink(store, self.store())?)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn store(&self) -> PathBuf {
        self.dir().join("store")
    }

    /// Disk space used by the store.
    pub fn store_bytes(&self) -> anyhow::Result<u64> {
        disk_bytes(&self.store())
    }

    pub(crate) fn largest_file(&self) -> anyhow::Result<PathBuf> {
        let size = |path: &PathBuf| path.metadata().map_or(0, |file| file.len());
        files_in(&self.store())?.into_iter().max_by_key(size).context("the store has no files")
    }

    /// Starts writing a compacted copy of the store to `dir`. Returns `None` if unsupported.
    pub(crate) fn compact(&self, dir: &Path) -> anyhow::Result<Option<Process>> {
        let command = &self.installed.engine.compact;
        if command.is_empty() {
            return Ok(None);
        }
        let values = [("file", dir.join("compacted").to_string_lossy().into_owned())];
        self.spawn("compaction", command, &values, Stdio::null(), Stdio::null()).map(Some)
    }

    /// A directory with a compacted copy of the store; `None` if the relay cannot make one.
    pub(crate) fn compacted_copy(&self) -> anyhow::Result<Option<TempDir>> {
        let dir = tempfile::tempdir_in(self.dir())?;
        let Some(compaction) = self.compact(dir.path())? else { return Ok(None) };
        compaction.wait_for_success()?;
        Ok(Some(dir))
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.launcher.is_interrupted()
    }

    /// Computes a memory limit as a percentage of the store size.
    pub(crate) fn memory_bytes(&self, percent: u64) -> anyhow::Result<u64> {
        Ok(MEMORY_BYTES_MIN.max(self.store_bytes()? * percent / 100))
    }

    /// Applies a cgroup memory limit to the processes that this instance starts afterwards.
    pub fn limit_memory(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.launcher = self.launcher.with_memory(bytes)?;
        // Pages that are already cached would not be charged to the cgroup.
        self.drop_page_cache()
    }

    /// Drops the store's files from the page cache.
    pub(crate) fn drop_page_cache(&self) -> anyhow::Result<()> {
        for path in files_in(&self.store())? {
            let file = File::open(path)?;
            file.sync_all()?;
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
        Ok(())
    }

    /// Loads the store into the page cache, dropping it first to make the state reproducible.
    pub(crate) fn warm_page_cache(&self) -> anyhow::Result<()> {
        self.drop_page_cache()?;
        for path in files_in(&self.store())? {
            let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
            io::copy(&mut file, &mut io::sink())?;
        }
        Ok(())
    }

    /// Rewrites the configuration so that reading private kinds requires authentication.
    pub fn make_kinds_private(&self) -> anyhow::Result<()> {
        self.installed.engine.private_template().map_or(Ok(()), |text| self.configure(&text))
    }

    /// Applies the engine file's configuration overrides for `scenario`.
    pub(crate) fn configure_for(&self, scenario: &str) -> anyhow::Result<()> {
        for (text, new) in self.installed.engine.scenario.get(scenario).into_iter().flatten() {
            self.configure(&self.config()?.replace(&fill(text, &self.values), new))?;
        }
        Ok(())
    }

    /// Undoes all changes to the configuration.
    pub(crate) fn reset_config(&self) -> anyhow::Result<()> {
        let config = self.installed.engine.config.as_ref();
        config.map_or(Ok(()), |config| self.configure(&config.template))
    }

    /// Replaces the configuration file, filling in the placeholders.
    pub(crate) fn configure(&self, template: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.config_path()?, fill(template, &self.values))?)
    }

    pub(crate) fn config(&self) -> anyhow::Result<String> {
        Ok(fs::read_to_string(self.config_path()?)?)
    }

    fn config_path(&self) -> anyhow::Result<PathBuf> {
        let config = self.installed.engine.config.as_ref().context("the engine has no [config]")?;
        Ok(self.dir().join(&config.name))
    }

    /// Changes the listen port. Takes effect with the next [`Self::configure`].
    pub(crate) fn set_port(&mut self, port: u16) {
        self.port = port;
        self.values.retain(|(name, _)| *name != "port");
        self.values.push(("port", port.to_string()));
    }

    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.port))
    }

    pub fn url(&self) -> String {
        format!("ws://{}", self.address())
    }

    /// Starts the relay and waits until it accepts a WebSocket handshake.
    pub fn start(&self) -> anyhow::Result<Process> {
        let engine = &self.installed.engine;
        let mut process =
            self.spawn("relay", &engine.command, &[], Stdio::null(), Stdio::null())?;
        let start = Instant::now();
        loop {
            if let Ok(socket) = self.websocket_handshake() {
                // Keep the socket open: some relays crash if a client disconnects during startup.
                process.first_client = Some(socket);
                return Ok(process);
            }
            if let Some(status) = process.exit_status() {
                bail!("the relay did not start: {status}\n{}", process.last_words());
            }
            ensure!(!self.launcher.is_interrupted(), "interrupted");
            if start.elapsed().as_secs() >= engine.ready_s_max {
                let seconds = engine.ready_s_max;
                bail!("the relay was not ready after {seconds} s\n{}", process.last_words());
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Sends an HTTP `GET` to the running relay, and returns the response body.
    pub(crate) fn get(&self, path: &str, accept: &str) -> anyhow::Result<String> {
        http_get(self.address(), path, accept)
    }

    fn websocket_handshake(&self) -> anyhow::Result<TcpStream> {
        let address = self.address();
        let mut socket = TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT)?;
        socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let request = format!(
            "GET / HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        );
        socket.write_all(request.as_bytes())?;
        let mut response = [0; 12];
        socket.read_exact(&mut response)?;
        ensure!(response == *b"HTTP/1.1 101", "the WebSocket upgrade was rejected");
        Ok(socket)
    }

    pub fn import(&self, file: &Path) -> anyhow::Result<Process> {
        let values = [("file", file.to_string_lossy().into_owned())];
        let command = &self.installed.engine.import;
        ensure!(!command.is_empty(), "{} has no import command", self.installed.name());
        self.spawn("import", command, &values, File::open(file)?, Stdio::null())
    }

    /// Starts exporting to `file`, which must not exist: some relays won't overwrite it.
    pub fn export(&self, file: &Path) -> anyhow::Result<Process> {
        let values = [("file", file.to_string_lossy().into_owned())];
        let command = &self.installed.engine.export;
        ensure!(!command.is_empty(), "{} has no export command", self.installed.name());
        let is_named = command.iter().any(|word| word.contains("{file}"));
        let stdout = if is_named { Stdio::null() } else { File::create(file)?.into() };
        self.spawn("export", command, &values, Stdio::null(), stdout)
    }

    /// Starts the engine's sync command against the relay at `url`, with `flags` added.
    pub(crate) fn sync(
        &self,
        mechanism: Mechanism,
        url: &str,
        direction: &str,
        flags: &[String],
    ) -> anyhow::Result<Process> {
        let engine = &self.installed.engine;
        let sync = engine.sync_command(mechanism);
        let sync = sync.with_context(|| format!("{} has no such sync command", engine.name))?;
        let mut values = vec![("url", url.to_owned()), ("direction", direction.to_owned())];
        if let Some(program) = &sync.program {
            let program = find_program(program).map_err(anyhow::Error::msg)?;
            values.push(("bin", program.to_string_lossy().into_owned()));
        }
        let Some((download, import)) = sync.pipeline() else {
            let upload_flags = if direction == "down" { &[][..] } else { &sync.upload_flags };
            let command = [&sync.command, upload_flags, flags].concat();
            let mut process =
                self.spawn("sync command", &command, &values, Stdio::null(), Stdio::null())?;
            process.tolerated_exit_code = sync.partial_exit_code;
            return Ok(process);
        };
        let (reader, writer) = io::pipe()?;
        let download = [download, flags].concat();
        let download = self.spawn("download", &download, &values, Stdio::null(), writer)?;
        let mut import = self.spawn("import", import, &values, reader, Stdio::null())?;
        import.producer = Some(Box::new(download));
        Ok(import)
    }

    /// Expands the placeholders in `command` and starts it. `values` override the instance's own.
    pub fn spawn(
        &self,
        name: &'static str,
        command: &[String],
        values: &[(&'static str, String)],
        stdin: impl Into<Stdio>,
        stdout: impl Into<Stdio>,
    ) -> anyhow::Result<Process> {
        let words = fill_words(&fill_words(command, values), &self.values);
        self.launcher.spawn(name, &words, self.dir(), stdin, stdout)
    }
}

/// Returns the body of the response.
fn http_get(address: SocketAddr, path: &str, accept: &str) -> anyhow::Result<String> {
    let mut socket = TcpStream::connect(address).context("cannot connect to the relay")?;
    socket.set_read_timeout(Some(HTTP_TIMEOUT))?;
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nAccept: {accept}\r\nConnection: close\r\n\r\n"
    );
    socket.write_all(request.as_bytes())?;
    let response = io::read_to_string(socket)?;
    let (_, body) = response.split_once("\r\n\r\n").context("invalid HTTP response")?;
    Ok(body.to_owned())
}

pub(crate) fn disk_bytes(dir: &Path) -> anyhow::Result<u64> {
    files_in(dir)?.iter().map(|file| Ok(file.metadata()?.blocks() * 512)).sum()
}

pub(crate) fn files_in(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() => files.extend(files_in(&path)?),
            path if path.is_file() => files.push(path),
            _ => {}
        }
    }
    Ok(files)
}
