//! Tells from the first bytes of a connection which protocol it speaks.

use std::io;
use std::net::SocketAddr;

use raftmq_world::Stream;

use super::uplink::GREETING_START;
use crate::group::process_context::ProcessContext;

pub(crate) enum Protocol {
    Remoting,
    Grpc,
    Uplink,
}

/// Performs the TLS handshake if the client begins one, and then waits for the bytes that tell its protocol.
pub(crate) async fn detect_protocol(
    process: &ProcessContext,
    stream: Stream,
    peer: SocketAddr,
) -> io::Result<(Stream, Protocol)> {
    let stream = process.world.network.secure_accepted(stream, peer).await?;
    // Only remoting connections outlive a process, and they go on in the middle of their bytes.
    if stream.is_inherited() {
        return Ok((stream, Protocol::Remoting));
    }
    let (stream, is_grpc) = stream.starts_with(raftmq_grpc::PREFACE_START).await?;
    if !is_grpc {
        return Ok((stream, Protocol::Remoting));
    }
    let (stream, is_uplink) = stream.starts_with(GREETING_START).await?;
    Ok((stream, if is_uplink { Protocol::Uplink } else { Protocol::Grpc }))
}
