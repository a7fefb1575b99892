//! Connections that outlive the process. The service manager (such as systemd) holds their file descriptors too, and passes them
//! to the next process with *notes*: the state that this process saved about each connection. After a crash the client's
//! connection continues, or is reset, as its [`CrashPolicy`] says.
//!
//! For the service manager each connection is a descriptor with a name. The notes are one more descriptor: a file in memory with
//! a slot for each connection.

#![expect(clippy::disallowed_types, reason = "the operating system's network")]

use std::fmt::Debug;
use std::fs::{File, OpenOptions};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use listenfd::ListenFd;
use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};
use rustix::net::connect_unspec;

use crate::hash::HashSet;
use crate::tcp_info::TcpByteCounts;

/// The name under which the notes file is kept in the [`FdStore`].
const NOTES_FD_NAME: &str = "notes";

/// Decides what the next process does with a connection if this process is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPolicy {
    /// The next process continues the connection.
    Resume,
    /// The next process resets the connection when it starts to listen. The reset is delayed until then because some clients lose
    /// track of their requests if a connection closes just as they begin a send.
    Reset,
}

impl CrashPolicy {
    /// Returns the start of a connection's descriptor name. The connection's slot number follows it.
    fn prefix(self) -> &'static str {
        match self {
            Self::Resume => "connection-",
            Self::Reset => "reset-",
        }
    }

    /// Returns the descriptor name of the connection with this slot in the notes.
    fn name(self, slot: usize) -> String {
        format!("{}{slot}", self.prefix())
    }

    /// Parses the name of a connection's descriptor into its crash policy and slot number.
    fn parse(name: &str) -> Option<(Self, usize)> {
        let part = |crash_policy: Self| {
            Some((crash_policy, name.strip_prefix(crash_policy.prefix())?.parse().ok()?))
        };
        [Self::Resume, Self::Reset].into_iter().find_map(part)
    }
}

/// Stores file descriptors for the next process, as the service manager systemd does.
pub trait FdStore: Debug + Send + Sync {
    /// Stores a descriptor under a name. This must not block for long.
    fn add(&self, name: &str, descriptor: BorrowedFd<'_>) -> io::Result<()>;
    /// Removes the descriptor with this name. This must not block for long.
    fn remove(&self, name: &str);
}

static PRESERVED_CONNECTIONS: OnceLock<Arc<PreservedConnections>> = OnceLock::new();
/// The inherited connections, until [`preserve_connections`] takes them.
static INHERITED_CONNECTIONS: Mutex<Option<InheritedConnections>> = Mutex::new(None);

/// Enables [preserving](crate::WriteHalf::preserve) up to `limit` connections at a time. Also takes over the connections of an
/// earlier process, which listeners then accept before new ones. Call this once, before anything listens.
///
/// # Errors
/// There is no memory for the notes, or `fd_store` does not accept them.
pub fn preserve_connections(fd_store: Arc<dyn FdStore>, limit: usize) -> io::Result<()> {
    let store =
        PreservedConnections::new(fd_store, limit, INHERITED_CONNECTIONS.lock().take().unwrap_or_default())?;
    PRESERVED_CONNECTIONS.get_or_init(|| store);
    Ok(())
}

/// Closes the connections of an earlier process that no listener has taken over.
pub fn close_unclaimed() {
    if let Some(store) = PRESERVED_CONNECTIONS.get() {
        store.inherited.lock().clear();
    }
}

/// Preserves a connection. Returns `None` if there is no [`FdStore`] or no free slot.
pub(crate) fn preserve(stream: &impl AsFd, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
    PRESERVED_CONNECTIONS.get()?.preserve(stream.as_fd(), crash_policy)
}

/// Takes the inherited connections that were made to `listener`. Returns those with [`CrashPolicy::Resume`], and resets the rest.
pub(crate) fn inherited_at(listener: SocketAddr) -> Vec<(TcpStream, PreservedConnection)> {
    PRESERVED_CONNECTIONS.get().map(|store| store.inherited_at(listener)).unwrap_or_default()
}

/// Stores the connections that this process has inherited, until [`preserve_connections`] takes them over.
pub(crate) fn inherit(connections: InheritedConnections) {
    *INHERITED_CONNECTIONS.lock() = Some(connections);
}

/// The connections and notes that an earlier process left.
#[derive(Debug, Default)]
pub(crate) struct InheritedConnections {
    notes: Option<File>,
    /// Each connection with its crash policy and its slot in the notes.
    connections: Vec<(CrashPolicy, usize, TcpStream)>,
}

impl InheritedConnections {
    /// Takes the passed descriptor at `index` if its name belongs to a preserved connection or to the notes. Returns false
    /// otherwise.
    pub(crate) fn take_descriptor(
        &mut self,
        name: &str,
        descriptors: &mut ListenFd,
        index: usize,
    ) -> io::Result<bool> {
        if name == NOTES_FD_NAME {
            // The original descriptor stays open as long as this process runs.
            let notes = descriptors.take_raw_fd(index)?.map(|number| format!("/proc/self/fd/{number}"));
            let open = |path| OpenOptions::new().read(true).write(true).open(path);
            self.notes = notes.map(open).transpose()?;
            return Ok(true);
        }
        let Some((crash_policy, slot)) = CrashPolicy::parse(name) else { return Ok(false) };
        if let Some(socket) = descriptors.take_tcp_listener(index)? {
            self.connections.push((crash_policy, slot, TcpStream::from(OwnedFd::from(socket))));
        }
        Ok(true)
    }
}

/// All connections that are preserved now, and the file with their notes.
#[derive(Debug)]
struct PreservedConnections {
    fd_store: Arc<dyn FdStore>,
    notes: File,
    /// Slots in the file with notes that no connection uses.
    free_slots: Mutex<Vec<usize>>,
    /// Connections of an earlier process that no listener has taken over yet.
    inherited: Mutex<Vec<(TcpStream, PreservedConnection)>>,
}

impl PreservedConnections {
    fn new(
        fd_store: Arc<dyn FdStore>,
        limit: usize,
        inherited: InheritedConnections,
    ) -> io::Result<Arc<Self>> {
        let (notes, mut connections) = match inherited.notes {
            Some(notes) => (notes, inherited.connections),
            None => {
                // Without the notes this process cannot tell which replies the clients are waiting for, so these connections are
                // closed.
                inherited.connections.iter().for_each(|(after, slot, _)| fd_store.remove(&after.name(*slot)));
                let notes = File::from(memfd_create(c"raftmq-notes", MemfdFlags::CLOEXEC)?);
                fd_store.add(NOTES_FD_NAME, notes.as_fd())?;
                (notes, Vec::new())
            }
        };
        notes.set_len((limit * PreservedConnection::NOTES_BYTES) as u64)?;
        // Drop connections that have ended. The `FdStore` may still hold such a connection after its slot has been reused.
        connections.retain(|(_, _, stream)| stream.peer_addr().is_ok());
        let used_slots: HashSet<_> = connections.iter().map(|(_, slot, _)| *slot).collect();
        let free_slots = (0..limit).rev().filter(|slot| !used_slots.contains(slot)).collect();
        let store = Arc::new(Self {
            fd_store,
            notes,
            free_slots: Mutex::new(free_slots),
            inherited: Mutex::default(),
        });
        for (crash_policy, slot, stream) in connections {
            let byte_counts = TcpByteCounts::of_connection(&stream)?;
            store.inherited.lock().push((
                stream,
                PreservedConnection { store: store.clone(), crash_policy, slot, byte_counts },
            ));
        }
        Ok(store)
    }

    /// Hands the connection's descriptor to the service manager, so that it stays open if this process crashes. Returns `None` if
    /// no slot is free or a system call fails.
    fn preserve(
        self: &Arc<Self>,
        stream: BorrowedFd<'_>,
        crash_policy: CrashPolicy,
    ) -> Option<PreservedConnection> {
        let slot = self.free_slots.lock().pop()?;
        let mut preserved = PreservedConnection {
            store: self.clone(),
            crash_policy,
            slot,
            byte_counts: TcpByteCounts::default(),
        };
        preserved.byte_counts = TcpByteCounts::of_connection(stream).ok()?;
        if let Err(error) = self.fd_store.add(&preserved.name(), stream) {
            tracing::debug!(%error, "cannot preserve a connection; it closes if this process crashes");
            return None;
        }
        Some(preserved)
    }

    /// Takes the inherited connections to the address `listener`. Those with [`CrashPolicy::Reset`] are reset instead of
    /// returned.
    fn inherited_at(&self, listener: SocketAddr) -> Vec<(TcpStream, PreservedConnection)> {
        let is_at = |(stream, _): &mut (TcpStream, PreservedConnection)| {
            stream.local_addr().is_ok_and(|own| {
                let ip = own.ip().to_canonical();
                own.port() == listener.port() && (listener.ip().is_unspecified() || listener.ip() == ip)
            })
        };
        let mut inherited: Vec<_> = self.inherited.lock().extract_if(.., is_at).collect();
        for (stream, _) in
            inherited.extract_if(.., |(_, preserved)| preserved.crash_policy == CrashPolicy::Reset)
        {
            // Connecting to `AF_UNSPEC` resets the connection. Closing would not end it: the service manager has a descriptor
            // too.
            if let Err(error) = connect_unspec(&stream) {
                tracing::debug!(%error, "a connection of the previous process has already ended");
            }
        }
        inherited
    }
}

/// A connection that is preserved for the next process until this value is dropped, with a slot for notes about it.
#[derive(Debug)]
pub struct PreservedConnection {
    store: Arc<PreservedConnections>,
    crash_policy: CrashPolicy,
    slot: usize,
    byte_counts: TcpByteCounts,
}

impl PreservedConnection {
    /// The size of each connection's slot in the notes file. A new slot is filled with zeros.
    pub const NOTES_BYTES: usize = 16 * 1024;

    /// Writes to the notes of this connection, at the byte offset `at`.
    ///
    /// # Panics
    /// Panics if the bytes exceed [`Self::NOTES_BYTES`].
    pub fn write_notes(&self, at: usize, bytes: &[u8]) {
        assert!(at + bytes.len() <= Self::NOTES_BYTES, "{} bytes at {at} of the notes", bytes.len());
        if let Err(error) = self.store.notes.write_all_at(bytes, self.slot_start() + at as u64) {
            tracing::warn!(%error, "cannot write the notes of a connection; it closes if this process crashes");
            self.store.fd_store.remove(&self.name());
        }
    }

    /// Returns how many bytes the connection had written and read at the time when this process preserved or inherited it.
    pub fn byte_counts(&self) -> TcpByteCounts {
        self.byte_counts
    }

    /// Returns the notes about this connection, including those that an earlier process wrote.
    ///
    /// # Errors
    /// The notes cannot be read.
    pub fn notes(&self) -> io::Result<Vec<u8>> {
        let mut notes = vec![0; Self::NOTES_BYTES];
        self.store.notes.read_exact_at(&mut notes, self.slot_start())?;
        Ok(notes)
    }

    /// Overwrites the notes about this connection with zeros.
    ///
    /// # Errors
    /// The old notes cannot be removed.
    pub fn clear(&self) -> io::Result<()> {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&self.store.notes, hole, self.slot_start(), Self::NOTES_BYTES as u64)
            // A seccomp filter may refuse `fallocate`.
            .or_else(|_| self.store.notes.write_all_at(&[0; Self::NOTES_BYTES], self.slot_start()))
    }

    /// Returns the name under which the service manager stores the connection's descriptor.
    fn name(&self) -> String {
        self.crash_policy.name(self.slot)
    }

    fn slot_start(&self) -> u64 {
        (self.slot * Self::NOTES_BYTES) as u64
    }
}

impl Drop for PreservedConnection {
    fn drop(&mut self) {
        self.store.fd_store.remove(&self.name());
        // A slot that still has old notes must not be reused.
        match self.clear() {
            Ok(()) => self.store.free_slots.lock().push(self.slot),
            Err(error) => {
                tracing::warn!(%error, "cannot clear the notes of a closed connection; their slot is not reused")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io::{ErrorKind, Read, Write};
    use std::mem::forget;
    use std::net::TcpListener;

    use super::*;

    #[derive(Clone, Debug, Default)]
    struct TestFdStore(Arc<Mutex<BTreeMap<String, OwnedFd>>>);

    impl FdStore for TestFdStore {
        fn add(&self, name: &str, descriptor: BorrowedFd<'_>) -> io::Result<()> {
            self.0.lock().insert(name.to_owned(), descriptor.try_clone_to_owned()?);
            Ok(())
        }

        fn remove(&self, name: &str) {
            self.0.lock().remove(name);
        }
    }

    impl TestFdStore {
        /// Returns the descriptors with which the next process starts.
        fn inherited(&self) -> InheritedConnections {
            let mut inherited = InheritedConnections::default();
            for (name, descriptor) in &*self.0.lock() {
                let descriptor = descriptor.try_clone().unwrap();
                match CrashPolicy::parse(name) {
                    Some((crash_policy, slot)) => {
                        inherited.connections.push((crash_policy, slot, descriptor.into()))
                    }
                    None => inherited.notes = Some(descriptor.into()),
                }
            }
            inherited
        }
    }

    /// Opens a connection, and returns its client end and its server end.
    fn connection(listener: &TcpListener) -> (TcpStream, TcpStream) {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().unwrap().0)
    }

    #[test]
    fn connection_and_notes_outlive_process() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let supervisor = TestFdStore::default();
        let store =
            PreservedConnections::new(Arc::new(supervisor.clone()), 2, InheritedConnections::default())
                .unwrap();
        let (mut client, server) = connection(&listener);
        let (_other, closed) = connection(&listener);
        let preserved = store.preserve(server.as_fd(), CrashPolicy::Resume).unwrap();
        preserved.write_notes(7, b"asked");
        let second = store.preserve(closed.as_fd(), CrashPolicy::Resume).unwrap();
        assert!(
            store.preserve(closed.as_fd(), CrashPolicy::Resume).is_none(),
            "the limit is two connections"
        );
        second.write_notes(7, b"gone");
        drop(second);
        drop(server);
        // Simulate a killed process, which never drops the handle.
        forget(preserved);

        let store =
            PreservedConnections::new(Arc::new(supervisor.clone()), 2, supervisor.inherited()).unwrap();
        let elsewhere = ([127, 0, 0, 1], 1).into();
        assert!(store.inherited_at(elsewhere).is_empty());
        let (mut server, preserved) = store.inherited_at(listener.local_addr().unwrap()).pop().unwrap();
        assert_eq!(&preserved.notes().unwrap()[7..12], b"asked");
        server.write_all(b"x").unwrap();
        client.read_exact(&mut [0]).unwrap();
        let next = store.preserve(closed.as_fd(), CrashPolicy::Resume).unwrap();
        assert!(next.notes().unwrap().iter().all(|byte| *byte == 0), "a new slot is empty");
        drop(server);
        drop(preserved);
        assert_eq!(client.read(&mut [0]).unwrap(), 0, "no process has the connection open any more");
    }

    #[test]
    fn connection_is_reset_when_next_process_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let supervisor = TestFdStore::default();
        let store =
            PreservedConnections::new(Arc::new(supervisor.clone()), 1, InheritedConnections::default())
                .unwrap();
        let (mut client, server) = connection(&listener);
        forget(store.preserve(server.as_fd(), CrashPolicy::Reset).unwrap());
        drop(server);
        client.write_all(b"asked").unwrap();
        let next =
            PreservedConnections::new(Arc::new(supervisor.clone()), 1, supervisor.inherited()).unwrap();
        client.set_nonblocking(true).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        client.set_nonblocking(false).unwrap();

        assert!(next.inherited_at(listener.local_addr().unwrap()).is_empty());
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
        assert_eq!(supervisor.0.lock().len(), 1, "the notes are kept");
    }
}
