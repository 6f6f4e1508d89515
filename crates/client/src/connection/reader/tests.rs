use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinHandle;
use zeolite_testkit::PATIENCE;
use zeolite_websocket::push_text;

use super::super::buffer_limits::LargeMessagePermits;
use super::*;

/// A running reader and the relay's end of its pipe, which buffers 64 kB.
struct Fixture {
    relay: DuplexStream,
    batches: mpsc::Receiver<Vec<Incoming>>,
    task: JoinHandle<CloseReason>,
}

fn reader(buffer_limits: BufferLimits) -> (Reader, DuplexStream, mpsc::Receiver<Vec<Incoming>>) {
    let (relay, stream) = duplex(64 << 10);
    let (incoming, batches) = mpsc::channel(1);
    let reader = Reader {
        stream: Box::new(stream),
        inflater: None,
        meter: None,
        buffer_limits,
        incoming,
        pings: mpsc::unbounded_channel().0,
        latest_ping: watch::channel(Vec::new()).0,
    };
    (reader, relay, batches)
}

fn spawn_reader(buffer_limits: BufferLimits) -> Fixture {
    let (reader, relay, batches) = reader(buffer_limits);
    Fixture { relay, batches, task: tokio::spawn(reader.run()) }
}

fn listed_limits(permits: &LargeMessagePermits) -> BufferLimits {
    BufferLimits::Pooled { permits: permits.clone(), is_listed: true }
}

fn neg_msg_frame(hex_bytes: usize) -> Vec<u8> {
    let mut neg_msg_frame = Vec::new();
    let text = format!(r#"["NEG-MSG","n1","{}"]"#, "a".repeat(hex_bytes));
    push_text(&mut neg_msg_frame, |out| out.extend_from_slice(text.as_bytes()));
    neg_msg_frame
}

/// Writes until the reader stops consuming, and returns the bytes written. The runtime is
/// single-threaded, so a few yields let the reader make all possible progress.
async fn write_until_blocked(relay: &mut DuplexStream, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len() {
        let stuck = async {
            for _ in 0..100 {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            biased;
            count = relay.write(&bytes[written..]) => written += count.unwrap(),
            () = stuck => break,
        }
    }
    written
}

#[tokio::test]
async fn message_limit_of_4_mib_applies_only_to_listed_relays() {
    let permits = LargeMessagePermits::default();
    let mut listed = spawn_reader(listed_limits(&permits));
    listed.relay.write_all(&neg_msg_frame(4 << 20)[..100]).await.unwrap();
    assert!(matches!(listed.task.await.unwrap(), CloseReason::Protocol(_)));

    let mut configured = spawn_reader(BufferLimits::Pooled { permits, is_listed: false });
    configured.relay.write_all(&neg_msg_frame(4 << 20)).await.unwrap();
    assert_eq!(configured.batches.recv().await.unwrap().len(), 1);
}

#[tokio::test]
async fn only_large_messages_wait_for_a_permit() {
    let permits = LargeMessagePermits::new(1, PATIENCE);
    let [mut first, mut second, mut third] =
        [(); 3].map(|()| spawn_reader(listed_limits(&permits)));
    let long = neg_msg_frame(2 << 20);
    first.relay.write_all(&long[..1 << 20]).await.unwrap();
    let taken = write_until_blocked(&mut second.relay, &long).await;
    assert!(taken <= (512 + 2 * 64) << 10, "{taken}");
    third.relay.write_all(&neg_msg_frame(400 << 10)).await.unwrap();
    assert!(third.batches.recv().await.is_some());

    // The first reader releases its permit even though its batch is never consumed.
    first.relay.write_all(&long[1 << 20..]).await.unwrap();
    second.relay.write_all(&long[taken..]).await.unwrap();
    assert!(second.batches.recv().await.is_some());
}

#[tokio::test]
async fn slow_permit_holder_is_disconnected_when_no_permit_is_free() {
    let permits = LargeMessagePermits::new(2, Duration::from_millis(10));
    let mut slow = spawn_reader(listed_limits(&permits));
    slow.relay.write_all(&neg_msg_frame(2 << 20)[..1 << 20]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!slow.task.is_finished());

    let _last = permits.acquire().await;
    assert!(matches!(timeout(PATIENCE, slow.task).await, Ok(Ok(CloseReason::MessageTooSlow))));
    assert!(timeout(PATIENCE, permits.acquire()).await.is_ok());
}

#[tokio::test]
async fn full_batch_queue_pauses_socket_reads() {
    let mut fixture = spawn_reader(listed_limits(&LargeMessagePermits::default()));
    let taken = write_until_blocked(&mut fixture.relay, &neg_msg_frame(100).repeat(10_000)).await;
    assert!(taken <= 2 * (64 << 10), "{taken}");
}

#[tokio::test]
async fn idle_connection_shrinks_its_read_buffer() {
    let (mut reader, mut relay, _batches) = reader(listed_limits(&LargeMessagePermits::default()));
    let mut buffer = vec![0; reader.buffer_limits.read_bytes_max()];
    let mut parser = EventParser::new();
    let late = async {
        tokio::time::sleep(SHRINK_BUFFERS_AFTER).await;
        // Let the reader's idle timer fire first.
        tokio::time::sleep(Duration::from_millis(10)).await;
        relay.write_all(b"x").await.unwrap();
    };
    let (read, ()) = tokio::join!(reader.read_or_shrink_buffers(&mut buffer, &mut parser), late);
    assert_eq!((read.unwrap(), buffer.capacity()), (1, 2 << 10));
}

#[tokio::test]
async fn silent_relay_is_pinged_before_a_proxy_closes_the_connection() {
    assert!(SHRINK_BUFFERS_AFTER + PING_AFTER < Duration::from_secs(30));
    let (mut reader, mut relay, _batches) = reader(BufferLimits::Standalone);
    let (pings, mut sent) = mpsc::unbounded_channel();
    reader.pings = pings;
    let respond = async {
        assert!(matches!(timeout(PATIENCE, sent.recv()).await, Ok(Some(Outgoing::Ping))));
        relay.write_all(b"x").await.unwrap();
    };
    let mut buffer = [0; 8];
    let (read, ()) = tokio::join!(reader.read_or_ping(&mut buffer, Duration::ZERO), respond);
    assert_eq!(read.unwrap(), 1);
}
