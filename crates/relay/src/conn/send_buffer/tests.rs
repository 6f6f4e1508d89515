use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use zeolite_proto::Reason;

use super::*;

const BOUNDS: BufferLimits = BufferLimits {
    high_water_bytes: 100,
    low_water_bytes: 50,
    live_bytes_max: 200,
    reply_bytes_max: 80,
    ingest_bytes_max: 1000,
};

fn send_buffer() -> (SendBuffer, SubscriptionToken) {
    (SendBuffer::new(BOUNDS), SubscriptionToken::default())
}

fn take(send_buffer: &SendBuffer) -> Vec<u8> {
    let mut frames = Vec::new();
    assert_eq!(send_buffer.take(&mut frames), TakeResult::Frames);
    frames
}

/// Required by NIP-01.
#[test]
fn nothing_is_added_after_the_end_of_a_subscription() {
    let (send_buffer, ended) = send_buffer();
    let other = SubscriptionToken::default();
    send_buffer.end(&ended);
    assert_eq!(
        send_buffer.offer_live(&ended, Opcode::Text, &[b"live"], Flush::ByWriter),
        Delivery::Gone
    );
    assert!(!send_buffer.push_results(&ended, &mut b"stored".to_vec()));
    let closed = RelayMsg::Closed("s", Reason::error("x"));
    send_buffer.end_with(&ended, Some(SubKey(1)), &closed);
    assert_eq!(
        send_buffer.offer_live(&other, Opcode::Text, &[b"a", b"b"], Flush::ByWriter),
        Delivery::Queued
    );
    assert_eq!(take(&send_buffer), b"\x81\x02ab");
    send_buffer.end_with(&other, Some(SubKey(2)), &closed);
    assert_eq!(
        send_buffer.offer_live(&other, Opcode::Text, &[b"c"], Flush::ByWriter),
        Delivery::Gone
    );
    assert_eq!(send_buffer.take_ended_subscriptions(), [SubKey(2)]);
    assert!(take(&send_buffer).ends_with(br#"["CLOSED","s","error: x"]"#));
}

#[test]
fn jobs_park_at_high_water_and_resume_at_low_water() {
    let (send_buffer, token) = send_buffer();
    assert!(
        send_buffer.push_results(&token, &mut vec![0; 60]) && send_buffer.has_space_for_results()
    );
    assert!(
        send_buffer.push_results(&token, &mut vec![0; 60]) && !send_buffer.has_space_for_results()
    );
    assert!(send_buffer.wait_for_low_water());
    assert_eq!(take(&send_buffer).len(), 120);
    assert_eq!(send_buffer.on_written(69), ResumableProducers::default());
    assert_eq!(send_buffer.on_written(1), ResumableProducers { jobs: true, lag: false });
    assert!(!send_buffer.wait_for_low_water());
    assert_eq!(send_buffer.on_written(50), ResumableProducers::default());
}

#[test]
fn full_buffer_rejects_live_events_until_it_drains() {
    let (send_buffer, token) = send_buffer();
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[&[b'x'; 210]], Flush::ByWriter),
        Delivery::Queued
    );
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"y"], Flush::ByWriter),
        Delivery::Full
    );
    let bytes = take(&send_buffer).len();
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"y"], Flush::ByWriter),
        Delivery::Full,
        "taken is not written"
    );
    assert_eq!(send_buffer.on_written(bytes), ResumableProducers { jobs: false, lag: true });
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"y"], Flush::ByWriter),
        Delivery::Queued
    );
}

#[test]
fn reader_pauses_until_replies_are_written_and_events_acknowledged() {
    let (send_buffer, _) = send_buffer();
    assert!(send_buffer.poll_reader_may_resume());
    send_buffer.reply_json(&[b' '; 100]);
    assert!(!send_buffer.poll_reader_may_resume());
    let bytes = take(&send_buffer).len();
    assert!(!send_buffer.poll_reader_may_resume(), "taken is not written");
    send_buffer.on_written(bytes);
    assert!(send_buffer.poll_reader_may_resume());
    send_buffer.on_ingest_started(1001);
    assert!(!send_buffer.poll_reader_may_resume());
    send_buffer.acknowledge(1001, b"the frame of an OK", Flush::ByWriter);
    assert!(send_buffer.poll_reader_may_resume());
}

/// Two bursts, the second of which comes while the first is written.
#[test]
fn idle_buffer_frees_its_memory() {
    let (send_buffer, token) = send_buffer();
    let mut frames = Vec::new();
    for _ in 0..2 {
        send_buffer.push_results(&token, &mut vec![0; 1000]);
        assert_eq!(send_buffer.take(&mut frames), TakeResult::Frames);
        send_buffer.push_results(&token, &mut vec![0; 1000]);
        send_buffer.on_written(frames.len());
        frames.clear();
        assert_eq!(send_buffer.take(&mut frames), TakeResult::Frames);
        send_buffer.on_written(frames.len());
        frames.clear();
    }
    assert_eq!(send_buffer.take(&mut frames), TakeResult::Nothing);
    assert_eq!(send_buffer.state.lock().pending.capacity(), 0);
}

#[test]
fn nothing_is_sent_after_close_frame() {
    let (send_buffer, token) = send_buffer();
    send_buffer.reply_json(b"r");
    send_buffer.close(1001, "bye");
    send_buffer.close(1009, "again");
    send_buffer.reply_json(b"late");
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"late"], Flush::ByWriter),
        Delivery::Gone
    );
    assert_eq!(take(&send_buffer), b"\x81\x01r\x88\x05\x03\xe9bye");
    assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Closed);
    assert!(send_buffer.poll_reader_may_resume(), "nobody waits for a closed connection");
}

/// Connects the buffer to a loopback socket with an idle writer, and returns the client's end.
pub(crate) async fn connect(send_buffer: &SendBuffer) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (far, _) = listener.accept().await.unwrap();
    let (_, socket) = near.into_split();
    socket.writable().await.unwrap();
    send_buffer.set_socket(Some(Arc::new(socket)));
    assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
    far
}

#[tokio::test]
async fn ok_goes_to_the_socket_at_once_unless_frames_are_queued() {
    let (send_buffer, _) = send_buffer();
    let mut far = connect(&send_buffer).await;
    // Written replies do not count toward the limit that pauses the reader.
    for _ in 0..2 {
        assert_eq!(send_buffer.acknowledge(0, &[1; 100], Flush::Immediate), 100);
        assert!(send_buffer.poll_reader_may_resume());
    }
    let mut read = [0; 200];
    far.read_exact(&mut read).await.unwrap();
    assert_eq!(read, [1; 200]);

    send_buffer.ping();
    assert_eq!(send_buffer.acknowledge(0, b"OK", Flush::Immediate), 0);
    assert_eq!(take(&send_buffer), b"\x89\x00OK");
}

#[tokio::test]
async fn live_event_goes_to_the_socket_at_once_if_the_writer_is_idle() {
    let send_buffer = SendBuffer::new(BufferLimits::new(1 << 20));
    let (mut far, token) = (connect(&send_buffer).await, SubscriptionToken::default());
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"a"], Flush::Immediate),
        Delivery::Sent(3)
    );
    assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"b"], Flush::ByWriter),
        Delivery::Queued
    );
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"c"], Flush::Immediate),
        Delivery::Queued,
        "behind what waits"
    );
    assert_eq!(take(&send_buffer), b"\x81\x01b\x81\x01c");
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"d"], Flush::Immediate),
        Delivery::Queued,
        "behind what is being written"
    );
    assert_eq!(take(&send_buffer), b"\x81\x01d");
    let mut read = [0; 3];
    far.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"\x81\x01a");
    send_buffer.set_socket(None);
    assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
    assert_eq!(
        send_buffer.offer_live(&token, Opcode::Text, &[b"e"], Flush::Immediate),
        Delivery::Queued,
        "without a socket"
    );
}

#[tokio::test]
async fn remainder_of_partial_direct_write_is_queued_for_writer() {
    let send_buffer = SendBuffer::new(BufferLimits::new(1 << 20));
    let (mut far, token) = (connect(&send_buffer).await, SubscriptionToken::default());
    let (mut expected, mut sent) = (Vec::new(), 0);
    let rest = loop {
        let text = format!("{:060000}", expected.len());
        push_frame(&mut expected, Opcode::Text, &[text.as_bytes()]);
        match send_buffer.offer_live(&token, Opcode::Text, &[text.as_bytes()], Flush::Immediate) {
            Delivery::Sent(bytes) => sent += bytes,
            offer => assert_eq!(offer, Delivery::Queued),
        }
        if sent < expected.len() {
            break take(&send_buffer);
        }
    };
    assert_eq!(rest, expected[sent..]);
    let mut read = vec![0; sent];
    far.read_exact(&mut read).await.unwrap();
    assert_eq!(read, expected[..sent]);
}

#[tokio::test]
async fn deferred_frames_wake_the_writer_with_a_reply_a_flush_or_enough_bytes() {
    let token = SubscriptionToken::default();
    let defer = |send_buffer: &SendBuffer, bytes| {
        send_buffer.offer_live(&token, Opcode::Text, &[&vec![b'x'; bytes]], Flush::Deferred)
    };
    let causes: [&dyn Fn(&SendBuffer); 4] = [
        &|send_buffer| send_buffer.reply_json(b"[]"),
        &|send_buffer| send_buffer.close(1000, ""),
        &|send_buffer| _ = send_buffer.flush(false),
        &|send_buffer| _ = defer(send_buffer, COALESCE_BYTES_MAX),
    ];
    for cause in causes {
        let send_buffer = SendBuffer::new(BufferLimits::new(1 << 20));
        let _client = connect(&send_buffer).await;
        assert_eq!(
            [defer(&send_buffer, 1), defer(&send_buffer, 1)],
            [Delivery::NeedsFlush, Delivery::Queued]
        );
        assert!(send_buffer.state.lock().is_writer_idle);
        cause(&send_buffer);
        assert!(!send_buffer.state.lock().is_writer_idle);
    }
}

#[test]
fn updates_invalidate_cached_empty_state() {
    let (send_buffer, token) = send_buffer();
    assert_eq!(send_buffer.memory_bytes(), 0);
    assert!(send_buffer.push_results(&token, &mut vec![1; 60]));
    assert!(send_buffer.memory_bytes() >= 60);
    send_buffer.on_written(take(&send_buffer).len());
    assert!(send_buffer.memory_bytes() >= 60, "the writer still has the buffer");
    assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
    assert_eq!((send_buffer.memory_bytes(), send_buffer.is_closing()), (0, false));
    send_buffer.abandon();
    assert_eq!((send_buffer.memory_bytes(), send_buffer.is_closing()), (0, true));
}
