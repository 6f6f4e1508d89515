//! Both ends of the control connection that carries a mirror job.
//!
//! ```text
//! command                           relay
//!    | -- Request::Mirror ----------> |
//!    | <-- Started, Progress .. ----- |
//!    | -- end of stream ------------> |   on Ctrl-C, or when the command is killed
//!    | <-- Ended -------------------- |
//! ```
//!
//! A job survives a reload whenever an unchanged table would. Otherwise, and in an upgrade, the
//! relay stops it, and the command submits it again. The saved sync state makes that cheap.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::Progress;

use super::control::{ControlSocket, Request};
use super::ipc::{is_peer_gone, receive_async, send_async};
use crate::mirrors::{Job, JobRequest, JobResult};

/// The minimum time between progress reports. A collector's report lists all of its relays.
const JOB_REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A message from the relay. Like every response, it is sent in a `Result<_, String>`.
#[derive(Serialize, Deserialize)]
enum Report {
    Started { warning: Option<String> },
    Progress(Box<Progress>),
    Ended(Box<JobResult>),
}

/// Runs a job, and reports to its caller. A caller that doesn't read never holds up the mirror.
pub(super) async fn serve(job: Job, socket: std::os::unix::net::UnixStream) {
    let Ok(mut socket) = UnixStream::from_std(socket) else { return };
    let warning = job.warning.clone();
    let (mut from_caller, mut to_caller) = socket.split();
    let (stop, mut progress) = (job.stop.clone(), job.status.progress.clone());
    let has_ended = CancellationToken::new();
    let run = async {
        let mut running = pin!(job.run());
        let _ends_reports = has_ended.drop_guard_ref();
        tokio::select! {
            result = &mut running => result,
            _end_of_stream = from_caller.read_u8() => {
                stop.cancel();
                running.await
            }
        }
    };
    let report = async {
        send_async(&mut to_caller, &Ok::<_, String>(Report::Started { warning })).await?;
        while let Some(Ok(())) = has_ended.run_until_cancelled(progress.changed()).await {
            let report = Report::Progress(Box::new(progress.borrow_and_update().clone()));
            send_async(&mut to_caller, &Ok::<_, String>(report)).await?;
            has_ended.run_until_cancelled(sleep(JOB_REPORT_INTERVAL)).await;
        }
        anyhow::Ok(())
    };
    let (result, reported) = tokio::join!(run, report);
    if reported.is_ok() {
        let ended = Ok::<_, String>(Report::Ended(Box::new(result)));
        let _may_have_left = send_async(&mut to_caller, &ended).await;
    }
}

/// Runs a job in the relay on the store in `dir`, until it ends or `stop` is cancelled. Logs the
/// relay's warnings. Returns `None` if the relay has gone away without a result.
///
/// # Errors
///
/// Fails if the relay refuses the job.
pub async fn run_job(
    dir: &Path,
    request: &JobRequest,
    on_progress: impl Fn(Progress),
    stop: &CancellationToken,
) -> anyhow::Result<Option<JobResult>> {
    let Ok(channel) = ControlSocket::Relay.connect(dir) else { return Ok(None) };
    channel.0.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(channel.0)?;
    let (mut from_relay, mut to_relay) = socket.split();
    let submit = async {
        // If this fails, so does the read, which knows more about the cause.
        let _ = send_async(&mut to_relay, &Request::Mirror(Box::new(request.clone()))).await;
        stop.cancelled().await;
        let _ = to_relay.shutdown().await;
        std::future::pending().await
    };
    let follow = async {
        loop {
            match receive_async::<Result<Report, String>>(&mut from_relay).await {
                Ok(Ok(Report::Started { warning })) => {
                    warning.iter().for_each(|warning| tracing::warn!("{warning}"));
                }
                Ok(Ok(Report::Progress(latest))) => on_progress(*latest),
                Ok(Ok(Report::Ended(result))) => return Ok(Some(*result)),
                Ok(Err(why)) => anyhow::bail!("the running relay cannot run this mirror: {why}"),
                Err(error) if is_peer_gone(&error) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    };
    tokio::select! {
        result = follow => result,
        never = submit => never,
    }
}
