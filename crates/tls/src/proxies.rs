//! Takes the address of a client from the PROXY header of a trusted proxy. This happens before a connection
//! counts as accepted, so limits, rights and the audit log all see the client.
//!
//! The header is optional, because a proxy may share its host with a node or a command.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use proxy_header::{Error as HeaderError, ParseConfig, ProxyHeader};
use raftmq_world::{Listener, ListenerLayer, PROXY_HEADER_STARTS, Stream};
use tokio::io::AsyncReadExt;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// A proxy sends its header at once. It has this long for the first byte, and then again for the rest.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const HEADER_BYTES_MAX: usize = 4096;
/// Further connections wait in the system's queue while this many headers are awaited.
const ARRIVALS_MAX: usize = 4096;

type Arrival = io::Result<(Stream, SocketAddr)>;

#[derive(Clone)]
pub(crate) struct TrustedProxies(pub(crate) Arc<dyn Fn(IpAddr) -> bool + Send + Sync>);

impl fmt::Debug for TrustedProxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TrustedProxies")
    }
}

impl TrustedProxies {
    pub(crate) fn in_front_of(&self, listener: Listener) -> Listener {
        listener.with_layer(Box::new(HeaderReader { proxies: self.clone(), arrivals: Mutex::default() }))
    }
}

#[derive(Debug)]
struct HeaderReader {
    proxies: TrustedProxies,
    arrivals: Mutex<FuturesUnordered<BoxFuture<'static, Arrival>>>,
}

impl ListenerLayer for HeaderReader {
    fn accept<'a>(&'a self, below: &'a Listener) -> BoxFuture<'a, Arrival> {
        Box::pin(async move {
            let mut arrivals = self.arrivals.lock().await;
            loop {
                let has_room = arrivals.len() < ARRIVALS_MAX;
                let (stream, peer) = tokio::select! {
                    biased;
                    Some(arrival) = arrivals.next() => match arrival {
                        Ok(_) => return arrival,
                        Err(_) => continue,
                    },
                    accepted = below.accept(), if has_room => accepted?,
                };
                if !(self.proxies.0)(peer.ip()) {
                    return Ok((stream, peer));
                }
                // An earlier process has read the header of an inherited connection. That one is dropped, as
                // its client would get the rights of the proxy's address.
                if !stream.is_inherited() {
                    arrivals.push(Box::pin(identify(stream, peer)));
                }
            }
        })
    }
}

async fn identify(mut stream: Stream, proxy: SocketAddr) -> Arrival {
    // A client may stay silent for long. A header that still arrives is then no request of any protocol.
    if timeout(HEADER_TIMEOUT, stream.peek_byte()).await.is_err() {
        return Ok((stream, proxy));
    }
    timeout(HEADER_TIMEOUT, async {
        for start in PROXY_HEADER_STARTS {
            let has_header;
            (stream, has_header) = stream.starts_with(start).await?;
            if has_header {
                return read_client(&mut stream, proxy).await.map(|client| (stream, client));
            }
        }
        Ok((stream, proxy))
    })
    .await?
}

/// Reads single bytes, so that the client's own stay in the socket.
async fn read_client(stream: &mut Stream, proxy: SocketAddr) -> io::Result<SocketAddr> {
    let mut bytes = Vec::new();
    loop {
        bytes.push(stream.read_u8().await?);
        match ProxyHeader::parse(&bytes, ParseConfig::default()) {
            Ok((header, _)) => {
                let client = header.proxied_address().map_or(proxy, |addresses| addresses.source);
                let ip = client.ip().to_canonical();
                // The loopback of the proxy's host is not that of this node, which may be trusted.
                let is_of_proxy = ip.is_loopback() && !proxy.ip().is_loopback();
                return Ok(if is_of_proxy { proxy } else { SocketAddr::new(ip, client.port()) });
            }
            Err(HeaderError::BufferTooShort) if bytes.len() < HEADER_BYTES_MAX => {}
            Err(_) => {
                tracing::warn!(
                    event = "host-setup",
                    address = %proxy.ip(),
                    "a connection is refused, because its PROXY header is invalid or too long: check that \
                     proxy"
                );
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_world::World;
    use tokio::io::AsyncWriteExt;

    use super::*;

    const V1: &[u8] = b"PROXY TCP4 10.1.2.3 10.0.0.1 7 9\r\n";
    const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x0a\x01\x02\x03\x0a\0\0\x01\0\x07\0\x09";

    fn listen(is_trusted: bool) -> Listener {
        let listener = World::system().network.listen("127.0.0.1:0".parse().unwrap()).unwrap();
        TrustedProxies(Arc::new(move |_| is_trusted)).in_front_of(listener)
    }

    async fn connect(listener: &Listener, bytes: &[u8]) -> Stream {
        let address = listener.local_addr().unwrap().to_string();
        let mut stream = World::system().network.connect(&address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream
    }

    async fn next_client(listener: &Listener) -> (String, Vec<u8>) {
        let (mut stream, peer) = listener.accept().await.unwrap();
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await.unwrap();
        (peer.ip().to_string(), bytes)
    }

    #[tokio::test]
    async fn first_header_of_a_proxy_names_the_client_beside_broken_connections() {
        let listener = listen(true);
        let _unfinished = connect(&listener, &V2[..20]).await;
        let _invalid = connect(&listener, b"PROXY TCP4 nobody nowhere 1 2\r\n").await;
        let second = b"PROXY TCP4 10.9.9.9 10.0.0.1 7 9\r\n".as_slice();
        for (header, rest, client) in [
            (V1, second, "10.1.2.3"),
            (V2, second, "10.1.2.3"),
            (b"PROXY TCP6 ::ffff:10.1.2.3 ::1 7 9\r\n", b"", "10.1.2.3"),
            (b"PROXY UNKNOWN\r\n", b"GET /", "127.0.0.1"),
            (b"", b"PRI * HTTP/2.0", "127.0.0.1"),
        ] {
            connect(&listener, &[header, rest].concat()).await;
            assert_eq!(next_client(&listener).await, (client.to_owned(), rest.to_vec()));
        }
    }

    #[tokio::test]
    async fn stranger_names_no_client_and_remote_proxy_names_no_loopback() {
        let listener = listen(false);
        connect(&listener, V1).await;
        assert_eq!(next_client(&listener).await, ("127.0.0.1".to_owned(), V1.to_vec()));
        connect(&listener, b"PROXY TCP4 127.0.0.1 127.0.0.1 7 9\r\n").await;
        let proxy = "10.0.0.9:1".parse().unwrap();
        assert_eq!(identify(listener.accept().await.unwrap().0, proxy).await.unwrap().1, proxy);
    }
}
