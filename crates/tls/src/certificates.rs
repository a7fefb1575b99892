//! Reads certificates and keys from files, checks them, and replaces them when the files change.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use raftmq_world::{Clock, Disk, World};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, InvalidDnsNameError, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::explain::{TlsError, explain_certificate};

/// The files are compared with the loaded ones at this interval.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// A node warns when its certificate expires within this time.
const EXPIRY_WARNING_TIME: Duration = Duration::from_secs(14 * 24 * 3600);
/// A warning is repeated after this many checks of the files, which is once an hour.
const CHECKS_PER_WARNING: u64 = 3600;

/// The PEM files of a node or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the trusted certificate authorities.
    pub ca: PathBuf,
    /// The own certificate, followed by any intermediate ones. A client needs it only if servers ask for it.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`, without a password.
    pub key: Option<PathBuf>,
}

/// Tells whether a server asks its clients for certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    /// A certificate is verified if the client presents one.
    Optional,
    Require,
}

/// The kind of peers that connections are with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// Clients, name servers and operators.
    Clients,
    /// The other members of a group, which always present certificates.
    Members,
}

/// The addresses at which others reach a node, as far as its settings name them.
#[derive(Clone, Debug, Default)]
pub struct NodeAddresses {
    pub for_members: Option<String>,
    pub for_clients: Option<String>,
}

/// The current certificates of a node or a client.
pub struct Certificates {
    files: TlsFiles,
    /// `None` for a client, which accepts no connections.
    client_auth: Option<ClientAuth>,
    disk: Arc<dyn Disk>,
    time: Arc<WorldTime>,
    current: RwLock<Arc<Loaded>>,
}

/// The content of the CA file, the certificate's file and the key's file. The last two are empty if there is no certificate.
type FileContents = [Vec<u8>; 3];

/// The configurations that one state of the files gives.
struct Loaded {
    contents: FileContents,
    outgoing: Arc<ClientConfig>,
    incoming: Option<Incoming>,
}

struct Incoming {
    for_clients: Arc<ServerConfig>,
    for_members: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Certificates {
    /// Loads the files of a client.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub fn of_client(files: TlsFiles, world: &World) -> Result<Arc<Self>, TlsError> {
        Self::load(files, None, world)
    }

    /// Loads the files of a node.
    ///
    /// # Errors
    /// A file is missing or invalid, or other members would not accept the certificate.
    pub fn of_node(files: TlsFiles, client_auth: ClientAuth, world: &World) -> Result<Arc<Self>, TlsError> {
        Self::load(files, Some(client_auth), world)
    }

    fn load(files: TlsFiles, client_auth: Option<ClientAuth>, world: &World) -> Result<Arc<Self>, TlsError> {
        let time = Arc::new(WorldTime(world.clock.clone()));
        let loaded = Loaded::new(&files, files.read(&*world.disk)?, client_auth, &time)?;
        Ok(Arc::new(Self {
            files,
            client_auth,
            disk: world.disk.clone(),
            time,
            current: RwLock::new(Arc::new(loaded)),
        }))
    }

    /// Reads the files again, and returns true if they have changed. Open connections keep their certificates.
    ///
    /// # Errors
    /// The files cannot be used. The earlier certificates then stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = self.files.read(&*self.disk)?;
        if contents == self.current.read().contents {
            return Ok(false);
        }
        let loaded = Loaded::new(&self.files, contents, self.client_auth, &self.time)?;
        *self.current.write() = Arc::new(loaded);
        Ok(true)
    }

    /// Starts a task that reloads the files until these certificates are dropped, and warns of their
    /// [faults](Self::faults).
    pub fn keep_current(self: &Arc<Self>, world: &World, addresses: NodeAddresses) {
        tokio::spawn(watch_files(Arc::downgrade(self), world.clone(), addresses));
    }

    /// Describes the faults of a node's certificate with which it still runs, each as the predicate of a
    /// sentence. A missing host does no harm without other members, or if the clients verify nothing.
    pub fn faults(&self, addresses: &NodeAddresses) -> Vec<String> {
        let peers =
            [("other members", &addresses.for_members), ("clients that verify it", &addresses.for_clients)];
        let lacking_hosts = peers.into_iter().filter_map(|(peers, address)| {
            let address = address.as_deref()?;
            let host = self.lacking_host(address)?;
            Some(format!("is not for {host}, so {peers} cannot connect to {address}"))
        });
        let expiry = self.expires_soon().map(|left| match left.as_secs().div_ceil(3600) {
            0 => "has expired, so new connections fail".to_owned(),
            1 => "expires within an hour".to_owned(),
            hours => format!("expires within {hours} hours"),
        });
        lacking_hosts.chain(expiry).collect()
    }

    /// Returns the host of `address` if the node's certificate is not for it.
    fn lacking_host(&self, address: &str) -> Option<String> {
        let current = self.current.read().clone();
        let certificate = ParsedCertificate::try_from(&current.incoming.as_ref()?.chain[0]).ok()?;
        let host = server_name_of(address).ok()?;
        verify_server_name(&certificate, &host).is_err().then(|| host.to_str().into_owned())
    }

    /// Returns the time until the node's certificate expires, if that is soon.
    fn expires_soon(&self) -> Option<Duration> {
        let current = self.current.read().clone();
        let Incoming { chain, verifier, .. } = current.incoming.as_ref()?;
        let now = self.time.since_epoch();
        match verifier.verify_client_cert(
            &chain[0],
            &chain[1..],
            UnixTime::since_unix_epoch(now + EXPIRY_WARNING_TIME),
        ) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                Some(Duration::from_secs(not_after.as_secs()).saturating_sub(now))
            }
            _ => None,
        }
    }

    pub(crate) fn outgoing(&self) -> Arc<ClientConfig> {
        self.current.read().outgoing.clone()
    }

    pub(crate) fn incoming(&self, peers: PeerKind) -> Option<Arc<ServerConfig>> {
        let current = self.current.read();
        let Incoming { for_clients, for_members, .. } = current.incoming.as_ref()?;
        Some(if peers == PeerKind::Members { for_members.clone() } else { for_clients.clone() })
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificates").field(&self.files).finish()
    }
}

/// Returns the name that the certificate of the server at `address` has to have.
pub(crate) fn server_name_of(address: &str) -> Result<ServerName<'static>, InvalidDnsNameError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned())
}

/// Turns one of [`Certificates::faults`] into a warning for the node's own operator.
pub fn fault_warning(fault: &str) -> String {
    format!("this node's certificate {fault}: issue a new one")
}

async fn watch_files(certificates: Weak<Certificates>, world: World, addresses: NodeAddresses) {
    // A failure is reported when it is seen for the second time, as a certificate and its key are not replaced at one instant.
    let (mut failure, mut failed_checks) = (None, 0_u64);
    let mut have_changed = false;
    for check in 0_u64.. {
        let Some(current) = certificates.upgrade() else { return };
        if std::mem::take(&mut have_changed) || check % CHECKS_PER_WARNING == 0 {
            for fault in current.faults(&addresses) {
                tracing::warn!(event = "certificate", "{}", fault_warning(&fault));
            }
        }
        match world.threads.run(move || current.reload()).await {
            Some(Err(error)) => {
                failed_checks = if failure.as_ref() == Some(&error) { failed_checks + 1 } else { 1 };
                if failed_checks == 2 {
                    tracing::warn!(event = "certificate", "the earlier certificates stay in use: {error}");
                }
                failure = Some(error);
            }
            Some(Ok(true)) => {
                failure = None;
                have_changed = true;
                tracing::info!("new connections use the changed certificates");
            }
            _ => failure = None,
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}

impl TlsFiles {
    fn read(&self, disk: &dyn Disk) -> Result<FileContents, TlsError> {
        let read = |path: &Path| match disk.read(path) {
            Ok(Some(content)) => Ok(without_byte_order_mark(content)),
            Ok(None) => {
                Err(file_error(path, "does not exist: correct the path, or create it with `raftmq cert`"))
            }
            Err(error) => Err(file_error(path, format!("cannot be read: {error}"))),
        };
        match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => Ok([read(&self.ca)?, read(certificate)?, read(key)?]),
            (None, None) => Ok([read(&self.ca)?, Vec::new(), Vec::new()]),
            _ => {
                Err(TlsError("a certificate and its key are needed together: specify both files".to_owned()))
            }
        }
    }
}

fn without_byte_order_mark(content: Vec<u8>) -> Vec<u8> {
    content.strip_prefix("\u{feff}".as_bytes()).map(<[u8]>::to_vec).unwrap_or(content)
}

fn file_error(path: &Path, problem: impl fmt::Display) -> TlsError {
    TlsError(format!("{} {problem}", path.display()))
}

fn unusable(path: &Path, error: &Error) -> TlsError {
    match error {
        Error::InvalidCertificate(problem) => {
            file_error(path, format!("has a certificate that {}", explain_certificate(problem)))
        }
        other => file_error(path, format!("cannot be used: {other}")),
    }
}

fn parse_certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let expected = "has no certificates in PEM format, which begin with -----BEGIN CERTIFICATE-----";
    parsed.ok().filter(|all| !all.is_empty()).ok_or_else(|| file_error(path, expected))
}

fn parse_identity(
    (certificate, key): (&Path, &Path),
    [_, certificate_pem, key_pem]: &FileContents,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let chain = parse_certificates(certificate, certificate_pem)?;
    let expected = "has no private key in PEM format without a password: convert it with `openssl pkey`";
    let private_key = PrivateKeyDer::from_pem_slice(key_pem).map_err(|_| file_error(key, expected))?;
    CertifiedKey::from_der(chain, private_key, provider).map_err(|error| match error {
        Error::InconsistentKeys(_) => file_error(
            key,
            format!(
                "is not the key of {}: use the two files that were issued together",
                certificate.display()
            ),
        ),
        error @ Error::InvalidCertificate(_) => unusable(certificate, &error),
        error => unusable(key, &error),
    })
}

impl Loaded {
    fn new(
        files: &TlsFiles,
        contents: FileContents,
        client_auth: Option<ClientAuth>,
        time: &Arc<WorldTime>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(crypto_provider());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(parse_certificates(&files.ca, &contents[0])?);
        let roots = Arc::new(roots);
        let own_files = files.certificate.as_deref().zip(files.key.as_deref());
        let identity =
            own_files.map(|paths| parse_identity(paths, &contents, &provider)).transpose()?.map(Arc::new);
        let builder = ConfigBuilder { provider, roots, time: time.clone(), identity };
        let outgoing = builder.outgoing().map_err(|error| unusable(&files.ca, &error))?;
        let incoming = match (client_auth, own_files, &builder.identity) {
            (None, ..) => None,
            (Some(client_auth), Some((path, _)), Some(identity)) => {
                Some(builder.incoming(identity, client_auth).map_err(|error| unusable(path, &error))?)
            }
            _ => {
                return Err(TlsError(
                    "a node needs a certificate and its key: specify both files".to_owned(),
                ));
            }
        };
        Ok(Self { contents, outgoing: Arc::new(outgoing), incoming })
    }
}

/// Builds the configurations of rustls. None of them resumes sessions, so each connection verifies current certificates.
struct ConfigBuilder {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    time: Arc<WorldTime>,
    identity: Option<Arc<CertifiedKey>>,
}

impl ConfigBuilder {
    fn outgoing(&self) -> Result<ClientConfig, Error> {
        let standard = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), self.provider.clone());
        let standard = standard.build().map_err(|error| Error::General(error.to_string()))?;
        let own = self.identity.as_ref().map(|identity| identity.cert[0].clone());
        let builder = ClientConfig::builder_with_details(self.provider.clone(), self.time.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier { standard, own }));
        let mut config = match &self.identity {
            Some(identity) => {
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.clone())))
            }
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Fails unless other members with the same CA file would accept the certificate, from a server and from a client.
    fn incoming(&self, identity: &Arc<CertifiedKey>, client_auth: ClientAuth) -> Result<Incoming, Error> {
        let (chain, now) = (identity.cert.clone(), UnixTime::since_unix_epoch(self.time.since_epoch()));
        let verifier = self.client_verifier(ClientAuth::Require)?;
        verifier.verify_client_cert(&chain[0], &chain[1..], now)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(&chain[0])?;
        rustls::client::verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            &chain[1..],
            now,
            algorithms,
        )?;
        let server = |verifier| server_config(identity, verifier, self.time.clone());
        let (for_clients, for_members) =
            (server(self.client_verifier(client_auth)?)?, server(verifier.clone())?);
        Ok(Incoming { for_clients, for_members, chain, verifier })
    }

    fn client_verifier(&self, client_auth: ClientAuth) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let builder = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), self.provider.clone());
        let built = match client_auth {
            ClientAuth::None => return Ok(WebPkiClientVerifier::no_client_auth()),
            ClientAuth::Optional => builder.allow_unauthenticated().build(),
            ClientAuth::Require => builder.build(),
        };
        built.map_err(|error| Error::General(error.to_string()))
    }
}

fn server_config(
    identity: &Arc<CertifiedKey>,
    verifier: Arc<dyn ClientCertVerifier>,
    time: Arc<WorldTime>,
) -> Result<Arc<ServerConfig>, Error> {
    let mut config = ServerConfig::builder_with_details(Arc::new(crypto_provider()), time)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.clone())));
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    // gRPC clients offer only HTTP/2. Browsers offer both, and get the first, in which the admin API is served.
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Returns the configuration of a server with a new certificate that nobody has signed.
#[cfg(any(test, feature = "issuing"))]
pub(crate) fn self_signed_config(clock: Arc<dyn Clock>) -> Result<Arc<ServerConfig>, TlsError> {
    let (certificate, key) = crate::issuing::self_signed(clock.now_ms())?;
    let config = CertifiedKey::from_der(vec![certificate], key, &crypto_provider()).and_then(|identity| {
        server_config(&Arc::new(identity), WebPkiClientVerifier::no_client_auth(), Arc::new(WorldTime(clock)))
    });
    config.map_err(|error| TlsError(format!("the self-signed certificate cannot be used: {error}")))
}

/// Verifies servers in the standard way, but accepts the process's own certificate under any host name. A node connects to itself
/// at its listen addresses, such as 0.0.0.0, which no certificate names.
#[derive(Debug)]
struct ServerVerifier {
    standard: Arc<WebPkiServerVerifier>,
    own: Option<CertificateDer<'static>>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The standard verifier checks the name last.
        match self.standard.verify_server_cert(certificate, intermediates, name, ocsp_response, now) {
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }))
                if self.own.as_ref() == Some(certificate) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Gives rustls the time of the world's clock.
#[derive(Debug)]
struct WorldTime(Arc<dyn Clock>);

impl WorldTime {
    fn since_epoch(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.0.now_ms()).unwrap_or(0))
    }
}

impl TimeProvider for WorldTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.since_epoch()))
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with a C compiler alone")]
fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Lets other libraries in this process, such as HTTP clients, use the same cryptography for TLS.
pub fn install_default_provider() {
    // An error means that it is installed already.
    let _ = crypto_provider().install_default();
}
