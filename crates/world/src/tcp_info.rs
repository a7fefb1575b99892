//! The numbers of bytes that a TCP connection has sent and received, as the kernel counts them. After a process was killed, the
//! next one learns from these counts which bytes the killed process had written and read.

use std::io;
use std::os::fd::{AsFd, AsRawFd};

/// Bytes that this end of a connection has transferred since it was established.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TcpByteCounts {
    /// Bytes that this end wrote, including those that the kernel has not sent yet.
    pub written: u64,
    /// Bytes that this end read, without those that are still in the receive buffer.
    pub read: u64,
}

/// Byte offsets of fields in the kernel's `struct tcp_info` (linux/tcp.h). They are stable, because new fields are only appended.
mod at {
    pub(super) const BYTES_RECEIVED: usize = 128;
    pub(super) const NOTSENT_BYTES: usize = 144;
    pub(super) const BYTES_SENT: usize = 200;
    pub(super) const BYTES_RETRANS: usize = 208;
    /// The offset just past the last field that is read.
    pub(super) const END: usize = 216;
}

impl TcpByteCounts {
    /// Returns the current counts of a connection.
    ///
    /// # Errors
    /// The kernel is older than 4.19 and does not count sent bytes.
    pub(crate) fn of_connection(stream: impl AsFd) -> io::Result<Self> {
        let info = tcp_info(&stream)?;
        let number = |at: usize| info[at..].first_chunk().map_or(0, |bytes| u64::from_ne_bytes(*bytes));
        let not_sent = info[at::NOTSENT_BYTES..].first_chunk().map_or(0, |bytes| u32::from_ne_bytes(*bytes));
        let unread = rustix::io::ioctl_fionread(stream)?;
        Ok(Self {
            written: number(at::BYTES_SENT) - number(at::BYTES_RETRANS) + u64::from(not_sent),
            read: number(at::BYTES_RECEIVED).saturating_sub(unread),
        })
    }
}

#[allow(unsafe_code)]
fn tcp_info(stream: &impl AsFd) -> io::Result<[u8; at::END]> {
    let mut info = [0; at::END];
    let mut len = info.len() as libc::socklen_t;
    // SAFETY: the kernel writes at most `len` bytes, for which `info` has space, and stores the number of written bytes in `len`.
    let outcome = unsafe {
        let info = info.as_mut_ptr().cast();
        libc::getsockopt(stream.as_fd().as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, info, &raw mut len)
    };
    match outcome {
        0 if len as usize == info.len() => Ok(info),
        0 => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel does not count sent bytes: Linux 4.19 or later is required",
        )),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the operating system's network")]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn written_and_read_bytes_include_buffered_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        assert_eq!(TcpByteCounts::of_connection(&server).unwrap(), TcpByteCounts::default());
        client.write_all(b"hello").unwrap();
        server.read_exact(&mut [0; 2]).unwrap();
        // Write until the kernel's buffers are full, so that some bytes are written but not sent.
        server.set_nonblocking(true).unwrap();
        let mut written = 0;
        while let Ok(more) = server.write(&[7; 100_000]) {
            written += more as u64;
        }
        assert_eq!(TcpByteCounts::of_connection(&server).unwrap(), TcpByteCounts { written, read: 2 });
        server.read_exact(&mut [0; 3]).unwrap();
        client.read_exact(&mut [0; 50_000]).unwrap();
        assert_eq!(TcpByteCounts::of_connection(&server).unwrap(), TcpByteCounts { written, read: 5 });
    }
}
