use std::io::ErrorKind;
use std::sync::atomic::AtomicUsize;

use super::*;
use crate::network::shares::{Holder, Shares};

/// A fake socket that accepts `writable_bytes` bytes and then reports that it is full.
#[derive(Default)]
struct TestSink {
    writable_bytes: AtomicUsize,
    written_bytes: Mutex<Vec<u8>>,
    shut: AtomicBool,
}

impl Sink for TestSink {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let n = bytes.len().min(self.writable_bytes.load(Ordering::Relaxed));
        if n == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.writable_bytes.fetch_sub(n, Ordering::Relaxed);
        self.written_bytes.lock().extend_from_slice(&bytes[..n]);
        Ok(n)
    }
    fn shut(&self) {
        self.shut.store(true, Ordering::Relaxed);
    }
}

/// Creates a channel whose fake socket accepts `writable_bytes` bytes before it blocks.
fn channel(limits: &Limits, writable_bytes: usize) -> Channel<TestSink> {
    let sink = TestSink { writable_bytes: AtomicUsize::new(writable_bytes), ..TestSink::default() };
    Channel::new(1, ([127, 0, 0, 1], 1).into(), sink, limits, Shares::new(limits).account(Holder::Strangers))
}

#[test]
fn unwritten_bytes_wait_in_order() {
    let channel = channel(&Limits::default(), 3);
    channel.write(|out| out.extend_from_slice(b"abcde"));
    channel.write(|out| out.extend_from_slice(b"fg"));
    assert_eq!(
        (channel.unsent_bytes(), channel.sink.written_bytes.lock().as_slice()),
        (4, b"abc".as_slice())
    );
    assert_eq!(channel.account().held(Budget::Output), 4);
    channel.sink.writable_bytes.store(10, Ordering::Relaxed);
    channel.drain(&mut channel.output.lock(), usize::MAX).unwrap();
    assert_eq!(channel.sink.written_bytes.lock().as_slice(), b"abcdefg");
    assert_eq!(channel.account().held(Budget::Output), 0);
}

#[test]
fn client_that_does_not_read_is_closed_at_limit() {
    let limits = Limits { output_bytes_close: 10, ..Limits::default() };
    let channel = channel(&limits, 0);
    channel.write(|out| out.extend_from_slice(&[0; 10]));
    assert!(!channel.is_closed());
    channel.write(|out| out.extend_from_slice(&[0]));
    assert!(channel.is_closed() && channel.sink.shut.load(Ordering::Relaxed));
    assert_eq!((channel.unsent_bytes(), channel.account().held(Budget::Output)), (0, 0));
    channel.write(|out| out.extend_from_slice(b"late"));
    assert_eq!(channel.unsent_bytes(), 0);
}

#[tokio::test]
async fn reading_pauses_at_limit_of_open_requests() {
    let limits = Limits { requests_per_connection: 2, ..Limits::default() };
    let channel = Arc::new(channel(&limits, 0));
    channel.wait_to_read().await;
    channel.begin_requests(2, 100);
    let waiting = tokio::spawn({
        let channel = channel.clone();
        async move { channel.wait_to_read().await }
    });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished());
    channel.end_requests(1, 50);
    waiting.await.unwrap();
    channel.begin_requests(1, limits.bytes_per_connection);
    channel.close();
    channel.wait_to_read().await;
}

#[test]
fn shared_bytes_keep_their_place_take_no_memory_and_are_written_in_turns() {
    let channel = channel(&Limits::default(), usize::MAX);
    let body = vec![7; 4 * TURN_BYTES_MAX];
    channel.append_claimed("head".into(), body.clone().into());
    channel.write(|out| out.extend_from_slice(b"next"));
    assert!(channel.is_backlogged() && !channel.is_congested());
    assert!(channel.account().held(Budget::Output) < 1024);
    for turn in 0..5 {
        assert!(channel.sink.written_bytes.lock().len() <= turn * TURN_BYTES_MAX);
        channel.drain(&mut channel.output.lock(), TURN_BYTES_MAX).unwrap();
    }
    assert!(*channel.sink.written_bytes.lock() == [b"head", &body[..], b"next"].concat());
    assert_eq!(channel.account().held(Budget::Output), 0);
}
