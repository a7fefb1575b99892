//! Detects and rejects clients that do not use the remoting protocol: gRPC clients at a name server, which start with HTTP/2, and
//! clients that start with TLS on a port without it.
//!
//! The client gets an error in its own protocol, so that it fails immediately and can show the reason. The server logs a warning
//! that says how to fix the client.

use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use raftmq_world::hash::HashMap;

/// Every HTTP/2 connection starts with these bytes.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first four bytes of [`HTTP2_PREFACE`]. No valid remoting frame starts with them: read as a length, they exceed 16 MiB.
const HTTP2_PREFIX: &[u8] = b"PRI ";
/// The first bytes of a TLS handshake. No valid remoting frame starts with them: read as a length, they exceed 369 MB.
const TLS_PREFIX: &[u8] = &[0x16, 3];

/// Types and flags of HTTP/2 frames (RFC 9113).
const HEADERS_FRAME_TYPE: u8 = 1;
const SETTINGS_FRAME_TYPE: u8 = 4;
const ACK_FLAG: u8 = 1;
const END_STREAM_FLAG: u8 = 1;
const END_HEADERS_FLAG: u8 = 4;

/// The server's SETTINGS frame, which has to be its first one. It is empty, so all settings have their defaults.
const HTTP2_SERVER_SETTINGS: &[u8] = &[0, 0, 0, SETTINGS_FRAME_TYPE, 0, 0, 0, 0, 0];
/// The acknowledgement of the client's SETTINGS frame.
const HTTP2_SETTINGS_ACK: &[u8] = &[0, 0, 0, SETTINGS_FRAME_TYPE, ACK_FLAG, 0, 0, 0, 0];
/// The fatal TLS alert `handshake_failure`.
const TLS_ALERT: &[u8] = &[21, 3, 3, 0, 2, 2, 40];

/// gRPC's status code `UNIMPLEMENTED`.
const GRPC_UNIMPLEMENTED: &str = "12";
/// The message that a gRPC client shows.
const GRPC_REMEDY: &str = "this is a name server, which does not support gRPC: give the client the HTTP ports of the nodes, by default 8081";
/// The longest string whose length HPACK (HTTP/2's header encoding) stores in a single byte.
const HPACK_TEXT_MAX: usize = 126;
const _: () = assert!(GRPC_REMEDY.len() <= HPACK_TEXT_MAX);

/// Minimum time between two log lines about the same address, in milliseconds.
const LOG_PERIOD_MS: u64 = 60_000;
/// At most this many different client addresses are logged within one [`LOG_PERIOD_MS`], which bounds the memory used to remember
/// them.
const LOGGED_ADDRESSES_MAX: usize = 1024;

/// State of a connection whose client uses another protocol.
#[derive(Debug)]
pub struct OtherProtocol {
    is_http2: bool,
    /// The bytes that the server sends first.
    initial_answer: &'static [u8],
    /// Number of bytes to ignore before the next HTTP/2 frame: the preface or the rest of a frame.
    bytes_to_skip: usize,
}

impl OtherProtocol {
    /// Detects another protocol by the first bytes of a connection.
    pub fn detect(input: &[u8]) -> Option<Self> {
        if input.starts_with(HTTP2_PREFIX) {
            return Some(Self {
                is_http2: true,
                initial_answer: HTTP2_SERVER_SETTINGS,
                bytes_to_skip: HTTP2_PREFACE.len(),
            });
        }
        let is_tls = input.starts_with(TLS_PREFIX);
        is_tls.then_some(Self { is_http2: false, initial_answer: TLS_ALERT, bytes_to_skip: 0 })
    }

    /// Consumes the received bytes and returns the answer to them. Every gRPC call is answered with an error.
    ///
    /// Leave it to the client to close the connection. If the server closed it first, the client could lose the answer.
    pub fn answer(&mut self, input: &mut BytesMut) -> BytesMut {
        let mut output = BytesMut::from(std::mem::take(&mut self.initial_answer));
        if !self.is_http2 {
            input.clear();
            return output;
        }
        loop {
            let arrived = self.bytes_to_skip.min(input.len());
            input.advance(arrived);
            self.bytes_to_skip -= arrived;
            let Some(&header) = input.first_chunk::<9>() else { return output };
            let [a, b, c, kind, flags, stream @ ..] = header;
            input.advance(9);
            self.bytes_to_skip = u32::from_be_bytes([0, a, b, c]) as usize;
            match kind {
                HEADERS_FRAME_TYPE => refuse_call(&mut output, stream),
                SETTINGS_FRAME_TYPE if flags & ACK_FLAG == 0 => output.put_slice(HTTP2_SETTINGS_ACK),
                _ => {}
            }
        }
    }
}

/// Appends the response that ends a gRPC call with an error.
fn refuse_call(output: &mut BytesMut, stream: [u8; 4]) {
    let fields = [
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", GRPC_UNIMPLEMENTED),
        ("grpc-message", GRPC_REMEDY),
    ];
    let mut block = BytesMut::new();
    for (name, value) in fields {
        // In HPACK, 0 starts a literal header field without indexing, with a literal name.
        block.put_u8(0);
        for text in [name, value] {
            // The length fits one byte, as no text is longer than `HPACK_TEXT_MAX`.
            block.put_u8(text.len() as u8);
            block.put_slice(text.as_bytes());
        }
    }
    output.put_uint(block.len() as u64, 3);
    output.put_slice(&[HEADERS_FRAME_TYPE, END_STREAM_FLAG | END_HEADERS_FLAG]);
    output.put_slice(&stream);
    output.put_slice(&block);
}

/// Logs clients of other protocols, at most once a minute per address.
#[derive(Debug, Default)]
pub struct OtherProtocolLog(Mutex<HashMap<IpAddr, u64>>);

impl OtherProtocolLog {
    /// Logs that a client uses an unsupported protocol, and how to fix that. `now_ms` may come from any monotonic clock.
    pub fn log_client(&self, client: &OtherProtocol, peer: SocketAddr, now_ms: u64) {
        if !self.may_log_address(peer.ip(), now_ms) {
            return;
        }
        if client.is_http2 {
            tracing::warn!(
                event = "client-refused",
                client = %peer,
                "a gRPC client has connected to a name server: give it the HTTP ports of the nodes, by default 8081"
            );
        } else {
            tracing::warn!(
                event = "client-refused",
                client = %peer,
                "a client tries TLS, which is off on this node: set tls_cert_file, or disable the client's \
                 TLS. gRPC clients need the nodes' HTTP ports (default 8081), not name server ports"
            );
        }
    }

    /// Returns true if this address may be logged now, and remembers the time.
    fn may_log_address(&self, address: IpAddr, now_ms: u64) -> bool {
        let mut logged = self.0.lock();
        let is_recent = |logged_ms: u64| now_ms < logged_ms + LOG_PERIOD_MS;
        if logged.get(&address).is_some_and(|logged_ms| is_recent(*logged_ms)) {
            return false;
        }
        if logged.len() >= LOGGED_ADDRESSES_MAX {
            logged.retain(|_, logged_ms| is_recent(*logged_ms));
        }
        let has_capacity = logged.len() < LOGGED_ADDRESSES_MAX;
        if has_capacity {
            logged.insert(address, now_ms);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::{self, FRAME_LEN_MAX};

    /// The first bytes of a gRPC client: the preface, a SETTINGS frame, and a call with a body on stream 1.
    fn grpc_call() -> Vec<u8> {
        let frames: [&[u8]; 3] = [
            &[0, 0, 6, SETTINGS_FRAME_TYPE, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0],
            &[0, 0, 2, HEADERS_FRAME_TYPE, END_HEADERS_FLAG, 0, 0, 0, 1, 0x83, 0x86],
            &[0, 0, 3, 0, END_STREAM_FLAG, 0, 0, 0, 1, 7, 7, 7],
        ];
        [HTTP2_PREFACE, &frames.concat()].concat()
    }

    #[test]
    fn grpc_call_is_answered_with_the_remedy() {
        let call = grpc_call();
        let mut client = OtherProtocol::detect(&call).unwrap();
        let (mut input, mut answer) = (BytesMut::new(), Vec::new());
        // The bytes arrive one by one, as over a slow network.
        for byte in call {
            input.extend_from_slice(&[byte]);
            answer.extend_from_slice(&client.answer(&mut input));
        }
        assert!(input.is_empty());
        let (settings, call) = answer.split_at(HTTP2_SERVER_SETTINGS.len() + HTTP2_SETTINGS_ACK.len());
        assert_eq!(settings, [HTTP2_SERVER_SETTINGS, HTTP2_SETTINGS_ACK].concat());
        assert_eq!(usize::from(call[2]), call.len() - 9, "one frame");
        assert_eq!(call[3..9], [HEADERS_FRAME_TYPE, END_STREAM_FLAG | END_HEADERS_FLAG, 0, 0, 0, 1]);
        assert!(call.ends_with(GRPC_REMEDY.as_bytes()));
        let status = b"\x00\x0bgrpc-status\x0212";
        assert!(call.windows(status.len()).any(|bytes| bytes == status));
    }

    #[test]
    fn tls_client_is_sent_one_alert() {
        let hello = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xFC];
        let mut client = OtherProtocol::detect(&hello).unwrap();
        assert_eq!(client.answer(&mut BytesMut::from(&hello[..])), TLS_ALERT);
        assert!(client.answer(&mut BytesMut::from(&hello[..])).is_empty());
    }

    #[test]
    fn first_bytes_of_other_protocols_are_invalid_frames() {
        for prefix in [b"PRI ", b"\x16\x03\0\0"] {
            assert!(OtherProtocol::detect(prefix).is_some());
            assert!(frame::decode(&mut BytesMut::from(&prefix[..]), FRAME_LEN_MAX).is_err());
        }
        for remoting in [&b"\0\0\0\x10\0\0\0\x0C{"[..], b"\0\xFF\xFF\xFF", b"PR", b""] {
            assert!(OtherProtocol::detect(remoting).is_none(), "{remoting:?}");
        }
    }

    #[test]
    fn address_is_logged_once_a_minute() {
        let (log, address) = (OtherProtocolLog::default(), IpAddr::from([10, 0, 0, 1]));
        let times = [0, 1, LOG_PERIOD_MS - 1, LOG_PERIOD_MS, LOG_PERIOD_MS + 1];
        assert_eq!(
            times.map(|now_ms| log.may_log_address(address, now_ms)),
            [true, false, false, true, false]
        );
        let others = (0..2 * LOGGED_ADDRESSES_MAX as u32).map(|n| IpAddr::from(n.to_be_bytes()));
        assert_eq!(
            others.filter(|other| log.may_log_address(*other, LOG_PERIOD_MS)).count(),
            LOGGED_ADDRESSES_MAX - 1
        );
        assert!(
            log.may_log_address(IpAddr::from([10, 0, 0, 2]), 2 * LOG_PERIOD_MS),
            "the others are forgotten"
        );
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut client = OtherProtocol::detect(HTTP2_PREFACE).unwrap();
            let mut input = BytesMut::from(&[HTTP2_PREFACE, &bytes].concat()[..]);
            client.answer(&mut input);
            prop_assert!(input.len() < 9);
        }
    }
}
