//! Describes the failures of TLS for operators: the cause, and the remedy.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, PeerMisbehaved};

/// Certificates cannot be used or created. The text names the file, the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

/// The failure of a connection's TLS session.
#[derive(Debug, thiserror::Error)]
#[error("TLS failed: {}", explain(.0))]
struct SessionError(Error);

pub(crate) fn session_error(error: Error) -> io::Error {
    match error {
        // Java's clients send this when they give up waiting, which says nothing about certificates.
        Error::AlertReceived(AlertDescription::CloseNotify) => closed_during_handshake(),
        error => io::Error::new(io::ErrorKind::InvalidData, SessionError(error)),
    }
}

pub(crate) fn closed_during_handshake() -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        "the peer has closed the connection during the TLS handshake",
    )
}

/// Returns true if a handshake has failed because the peer's certificate was not accepted.
pub(crate) fn is_about_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(SessionError(Error::InvalidCertificate(_))))
}

fn explain(error: &Error) -> String {
    use AlertDescription as Alert;
    let text = match error {
        Error::InvalidCertificate(problem) => {
            return format!("the peer's certificate {}", explain_certificate(problem));
        }
        Error::NoCertificatesPresented => "the peer has presented no certificate, and one is required",
        Error::AlertReceived(Alert::CertificateRequired) => {
            "the peer requires a client certificate: configure one. For raftmq commands, set \
             RAFTMQ_CLIENT_CERT_FILE and RAFTMQ_CLIENT_KEY_FILE"
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the peer says that our certificate has expired or is not valid yet: renew it, or correct the peer's clock"
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the peer does not trust our certificate: add our CA to the CAs that the peer trusts"
        }
        Error::AlertReceived(
            Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate,
        ) => {
            "the peer has rejected our certificate: check that the peer trusts our CA and connects to a \
             host that the certificate names"
        }
        Error::InvalidMessage(_) | Error::AlertReceived(Alert::HandshakeFailure) => {
            "the peer does not use TLS on this port, or has no cipher in common with us: enable TLS 1.2 or 1.3 on both sides"
        }
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the peer has asked for a server name that is not a host name: give RocketMQ's Go client one \
             address or host name, and not a list"
        }
        Error::PeerIncompatible(reason) => {
            return format!(
                "the peer does not support a current TLS version or cipher ({reason:?}): enable TLS 1.2 \
                 with ECDHE, or TLS 1.3"
            );
        }
        other => return other.to_string(),
    };
    text.to_owned()
}

/// Returns the host in a name of a certificate, which the library gives as `DnsName("HOST")` or similar.
fn bare_name(name: &str) -> String {
    let host = name.split_once('(').map_or(name, |(_, rest)| rest.trim_end_matches(')').trim_matches('"'));
    host.escape_debug().to_string()
}

/// Returns what is wrong with a certificate, as the rest of a sentence about it.
pub(crate) fn explain_certificate(problem: &CertificateError) -> String {
    match problem {
        CertificateError::ExpiredContext { time, not_after } => {
            let when = match time.as_secs().saturating_sub(not_after.as_secs()) / 3600 {
                0 | 1 => "a short time".to_owned(),
                hours => format!("{hours} hours"),
            };
            format!("expired {when} ago: renew it, for example with `raftmq cert`")
        }
        CertificateError::Expired => "has expired: renew it, for example with `raftmq cert`".to_owned(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet: correct the clock".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA: add its CA to the CA file, and add any intermediate \
             certificates to the certificate's file".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "is not for {}, but for {}: connect to one of these hosts, or issue a certificate that \
             includes the host that you use",
            expected.to_str(),
            presented.iter().map(|name| bare_name(name)).collect::<Vec<_>>().join(", ")
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "is not meant for this use: a node's certificate needs the extended key usages serverAuth and clientAuth".to_owned()
        }
        other => format!("cannot be used ({other}): issue a new one, for example with `raftmq cert`"),
    }
}
