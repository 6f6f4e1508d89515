//! The two tasks of a WebSocket: [`run`] writes what is in the outbox and ends the connection, and
//! [`read`] handles the client's messages.

mod rate_limiter;
mod read;

use std::io;
use std::pin::pin;
use std::sync::Arc;

use hyper::header::{HeaderMap, SEC_WEBSOCKET_EXTENSIONS};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::time::{Instant, timeout};
use zeolite_websocket::Compression;

use crate::conn::Conn;
use crate::conn::outbox::{Drained, Taken};
use crate::conn::send_limit::SendLimit;
use crate::conn::sockets::ConnectionGuard;
use crate::limits::{CLOSE_LINGER_MAX, THROTTLE_LOOK_PERIOD, WRITE_STALL_MAX};
use crate::live::fanout::FanoutIn;
use crate::server::AppState;
use crate::server::suspend::{PendingInput, StoppedConn};

/// Accepts a client's offer of compression, and adds the header that says so to `answer`.
pub(crate) fn negotiate(request: &HeaderMap, answer: &mut HeaderMap) -> Option<Compression> {
    let mut offers = request.get_all(SEC_WEBSOCKET_EXTENSIONS).iter();
    let compression = offers.find_map(|offer| Compression::negotiate(offer.to_str().ok()?))?;
    answer.insert(SEC_WEBSOCKET_EXTENSIONS, compression.response_header().try_into().ok()?);
    Some(compression)
}

/// Serves one socket until it ends or is suspended.
pub(crate) async fn run(
    app: Arc<AppState>,
    _guard: ConnectionGuard,
    conn: Arc<Conn>,
    socket: TcpStream,
    input: Box<PendingInput>,
) {
    tracing::debug!(conn = %conn.id, "connected");
    conn.greet();
    let (read_half, write_half) = socket.into_split();
    let write_half = Arc::new(write_half);
    conn.outbox.set_socket(Some(Arc::clone(&write_half)));
    let reader = read::run(Arc::clone(&app), Arc::clone(&conn), read_half, input);
    let mut reader = tokio::spawn(reader);
    let mut frames = Vec::new();
    let written = tokio::select! {
        biased;
        written = write(&app, &conn, &write_half, &mut frames) => written,
        Ok(Some((read_half, reader))) = &mut reader => {
            conn.outbox.set_socket(None);
            let socket = Arc::into_inner(write_half).and_then(|half| half.reunite(read_half).ok());
            if let Some(Ok(socket)) = socket.map(TcpStream::into_std) {
                let conn = Arc::clone(&conn);
                app.stopped.lock().push(StoppedConn { conn, socket, reader, frames });
            }
            return app.registry.unregister(conn.id);
        }
    };
    // These were the last references, so the stream ends.
    conn.outbox.set_socket(None);
    drop((write_half, frames));
    if let Err(error) = &written {
        tracing::debug!(conn = %conn.id, %error, "write failed");
        conn.outbox.abandon();
    }
    // The client may still answer the close frame.
    if written.is_ok() && !reader.is_finished() {
        let _elapsed = timeout(CLOSE_LINGER_MAX, &mut reader).await;
    }
    reader.abort();
    app.scheduler.clear(conn.id);
    app.tell_fanout(FanoutIn::Disconnect(conn.id)).await;
    app.registry.unregister(conn.id);
    conn.log_end();
}

/// Writes until the outbox is closed. An idle connection holds no buffer.
async fn write(
    app: &AppState,
    conn: &Conn,
    socket: &OwnedWriteHalf,
    frames: &mut Vec<u8>,
) -> io::Result<()> {
    loop {
        match conn.outbox.take(frames) {
            Taken::Frames => {
                // Boxed, so that an idle connection does not hold its place.
                Box::pin(write_frames(app, conn, socket, frames)).await?;
                frames.clear();
            }
            Taken::Nothing => {
                *frames = Vec::new();
                conn.outbox.filled().await;
            }
            Taken::Closed => return Ok(()),
        }
    }
}

async fn write_frames(
    app: &AppState,
    conn: &Conn,
    socket: &OwnedWriteHalf,
    frames: &[u8],
) -> io::Result<()> {
    let mut start = 0;
    for (place, event) in conn.outbox.taken_events() {
        write_all(app, conn, socket, &frames[start..place]).await?;
        write_all(app, conn, socket, event.bytes()).await?;
        start = place;
    }
    write_all(app, conn, socket, &frames[start..]).await
}

async fn write_all(
    app: &AppState,
    conn: &Conn,
    socket: &OwnedWriteHalf,
    bytes: &[u8],
) -> io::Result<()> {
    let Some(limit) = conn.send_limit() else { return write_paid(app, conn, socket, bytes).await };
    for portion in bytes.chunks(limit.portion_bytes()) {
        if !limit.try_pay(portion.len()) {
            Box::pin(wait_for_limit(app, conn, limit, portion.len())).await?;
        }
        write_paid(app, conn, socket, portion).await?;
    }
    Ok(())
}

/// The limit holds for a closing connection too, or closing would be a way around it. Only a relay
/// that stops sends its last answers at once.
async fn wait_for_limit(
    app: &AppState,
    conn: &Conn,
    limit: &SendLimit,
    bytes: usize,
) -> io::Result<()> {
    app.metrics.over_budget.sent_bytes.increment(1);
    let start = Instant::now();
    let mut paid = pin!(limit.pay(bytes));
    while !app.registry.is_stopping() {
        conn.throttled.mark();
        if timeout(THROTTLE_LOOK_PERIOD, &mut paid).await.is_ok() {
            break;
        }
        if conn.outbox.is_closing() && start.elapsed() >= CLOSE_LINGER_MAX {
            return Err(io::ErrorKind::TimedOut.into());
        }
    }
    Ok(())
}

async fn write_paid(
    app: &AppState,
    conn: &Conn,
    socket: &OwnedWriteHalf,
    bytes: &[u8],
) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let written = match socket.try_write(rest) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let written = write_in_time(conn, socket, rest).await?;
                // The socket was full and has room again: the client reads, if only slowly. Its
                // answers to pings may wait behind what it has not read.
                conn.mark_alive();
                written
            }
            written => written?,
        };
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        rest = &rest[written..];
        app.metrics.sent_bytes.increment(written as u64);
        let Drained { jobs, lag } = conn.outbox.written(written);
        if jobs {
            app.scheduler.unpark(conn.id);
        }
        if lag {
            app.tell_fanout(FanoutIn::Drained(conn.id)).await;
        }
    }
    Ok(())
}

/// Disconnects a client that reads nothing, sooner if its connection is being closed.
async fn write_in_time(conn: &Conn, socket: &OwnedWriteHalf, bytes: &[u8]) -> io::Result<usize> {
    let start = Instant::now();
    loop {
        match timeout(CLOSE_LINGER_MAX, write_some(socket, bytes)).await {
            Ok(written) => return written,
            Err(late) if conn.outbox.is_closing() || start.elapsed() >= WRITE_STALL_MAX => {
                return Err(late.into());
            }
            Err(_) => {}
        }
    }
}

/// As much as the socket takes, once it takes anything.
async fn write_some(socket: &OwnedWriteHalf, bytes: &[u8]) -> io::Result<usize> {
    loop {
        match socket.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.writable().await?,
            written => return written,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::tcp::OwnedReadHalf;

    use super::*;

    /// 15,000 idle connections have to fit in little memory, so what a future needs only while it
    /// works is boxed.
    #[test]
    fn idle_connections_are_small() {
        fn of_writer<F>(
            _: fn(Arc<AppState>, ConnectionGuard, Arc<Conn>, TcpStream, Box<PendingInput>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        fn of_reader<F>(
            _: fn(Arc<AppState>, Arc<Conn>, OwnedReadHalf, Box<PendingInput>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        let bytes = of_writer(run) + of_reader(read::run) + size_of::<Conn>();
        assert!(bytes <= 1900, "{bytes} bytes");
    }
}
