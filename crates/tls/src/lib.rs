//! TLS over any [`Network`](raftmq_world::Network). Servers and clients get a [`SecureNetwork`] in their `World`, and need to know
//! nothing else about TLS.
//!
//! | module | content |
//! |---|---|
//! | `network` | decides which connections are encrypted, and limits handshakes |
//! | `pending` | limits the unfinished handshakes |
//! | `proxies` | takes the address of a client from the PROXY header, which precedes TLS |
//! | `session` | one encrypted connection |
//! | `certificates` | reads, checks and reloads the files |
//! | `explain` | describes failures with their remedies |
//! | `issuing` | a small certificate authority |

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "tests use the operating system directly"
    )
)]

mod certificates;
mod explain;
#[cfg(any(test, feature = "issuing"))]
mod issuing;
mod network;
mod pending;
mod proxies;
mod session;
#[cfg(test)]
mod tests;

pub use certificates::{
    Certificates, ClientAuth, NodeAddresses, PeerKind, TlsFiles, fault_warning, install_default_provider,
};
pub use explain::TlsError;
#[cfg(any(test, feature = "issuing"))]
pub use issuing::{Authority, CertificateRequest, KeyType, PemPair};
pub use network::{SecureNetwork, TlsMode};
