//! Passes the bytes of a gRPC connection between its client and a member on another node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::time::{Instant, sleep, timeout};

use super::connection::KEEP_ALIVE;
use super::uplink::Greeting;
use crate::group::process_context::ProcessContext;

const BUFFER_BYTES: usize = 16 * 1024;
/// The member is probed if it has been silent for this long after bytes of the client, and then has as long again.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

pub(crate) struct Tunnel<'a> {
    process: &'a ProcessContext,
    greeting: Greeting,
    uplink: Stream,
    address: String,
}

impl<'a> Tunnel<'a> {
    /// Returns `None` if no member accepts the client.
    pub(crate) async fn open(
        process: &'a ProcessContext,
        peer: SocketAddr,
        is_encrypted: bool,
    ) -> Option<Self> {
        let greeting = Greeting::new(process, peer, is_encrypted, None);
        let (uplink, address) = greeting.connect(process).await?;
        Some(Self { process, greeting, uplink, address })
    }

    /// Returns when one side has ended, or when the member hangs. The client then connects again.
    pub(crate) async fn pass(self, client: Stream) -> io::Result<()> {
        let Self { process, greeting, uplink, address } = self;
        client.keep_alive(KEEP_ALIVE)?;
        let (from_client, to_client) = split(client);
        let (from_member, to_member) = split(uplink);
        let silent_since = Mutex::new(None::<Instant>);
        let watch = async {
            loop {
                sleep(SILENCE_MAX / 2).await;
                if silent_since.lock().take_if(|since| since.elapsed() >= SILENCE_MAX).is_some() {
                    // A member that refuses the probe is alive, and ends its connections by itself.
                    let _ = timeout(SILENCE_MAX, greeting.greet(process, &address)).await?;
                }
            }
        };
        tokio::select! {
            biased;
            ended = copy(from_member, to_client, || *silent_since.lock() = None) => ended,
            ended = copy(from_client, to_member, || { silent_since.lock().get_or_insert_with(Instant::now); }) => ended,
            hung = watch => hung,
        }
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    on_bytes: impl Fn(),
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        on_bytes();
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    to.shutdown().await
}
