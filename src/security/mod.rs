//! TLS and access control of a process, from its settings or its environment.
//!
//! | module | content |
//! |---|---|
//! | `args` | the settings |
//! | `audit_files` | writes the audit log |
//! | `cert_command` | `raftmq cert` |
//! | `private_data` | closes data on disk to the other users of the host |
//! | `secret_file` | creates the members' secret |
//! | `setup` | creates the files for `--secure` |

mod args;
pub(crate) mod audit_files;
pub(crate) mod cert_command;
pub(crate) mod private_data;
pub(crate) mod secret_file;
pub(crate) mod setup;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use raftmq_access::{AccessControl, AclKey, PlainAcl, decode_text, read_acl_file};
use raftmq_namesrv::{NamesrvAccess, NamesrvConfig};
use raftmq_tls::{Certificates, NodeAddresses, PeerKind, SecureNetwork, TlsFiles, TlsMode};
use raftmq_world::{Credentials, Disk, World};

pub(crate) use args::{SecurityArgs, parse_client_auth, parse_tls_mode};

/// The environment variables by which commands log in begin with this text.
pub(crate) const CLIENT_VARIABLE_PREFIX: &str = "RAFTMQ_CLIENT_";

/// The certificates and the key of a node or a name server.
#[derive(Clone)]
pub(crate) struct Security {
    args: SecurityArgs,
    certificates: Option<Arc<Certificates>>,
    pub(crate) access: Option<Arc<AccessControl>>,
}

impl Security {
    /// Reads the files that the settings name.
    ///
    /// # Errors
    /// The settings contradict each other, or a file is missing or invalid.
    pub(crate) fn load(args: &SecurityArgs, world: &World) -> anyhow::Result<Self> {
        let certificates = args
            .tls_files()?
            .map(|files| Certificates::of_node(files, args.tls_client_auth, world))
            .transpose()?;
        let access = match &args.acl_key_file {
            Some(path) => Some(AccessControl::new(
                read_key(path, &*world.disk)?,
                args.acl,
                world.clock.clone(),
                audit_files::sink(),
            )),
            None if args.acl => bail!(
                "access control (acl) needs the setting acl_key_file (--acl-key-file). Create a file with \
                 random content, copy the file to all nodes, and set acl_key_file to its path"
            ),
            None => None,
        };
        Ok(Self { args: args.clone(), certificates, access: access.map(Arc::new) })
    }

    /// Reloads the certificates whenever their files change, as long as any part of the process uses them.
    /// It warns of their faults.
    pub(crate) fn keep_current(&self, world: &World, addresses: NodeAddresses) {
        if let Some(certificates) = &self.certificates {
            certificates.keep_current(world, addresses);
        }
    }

    /// See [`Certificates::faults`].
    pub(crate) fn certificate_faults(&self, addresses: &NodeAddresses) -> Vec<String> {
        self.certificates.as_ref().map(|certificates| certificates.faults(addresses)).unwrap_or_default()
    }

    /// Returns `world` with a network that encrypts the connections with these peers, and signs requests as a node.
    pub(crate) fn secured(&self, world: &World, peers: PeerKind) -> World {
        let credentials = self.access.as_ref().map(|access| access.key.node_credentials());
        let proxies = self.args.proxy_protocol_from.clone();
        if self.certificates.is_none() && credentials.is_none() && proxies.is_empty() {
            return world.clone();
        }
        let mut network = SecureNetwork::new(world.network.clone()).with_credentials(credentials);
        if peers == PeerKind::Clients && !proxies.is_empty() {
            network = network.with_proxies(move |peer| proxies.iter().any(|proxy| proxy.contains(peer)));
        }
        if let Some(certificates) = &self.certificates {
            network = network.with_tls(certificates.clone(), self.args.tls_mode(), peers);
        }
        World { network: Arc::new(network), ..world.clone() }
    }

    /// Returns `world` for the client and HTTP ports. Most gRPC clients insist on TLS but verify nothing, so a node without settings
    /// for TLS presents a self-signed certificate there.
    pub(crate) fn for_client_ports(&self, world: &World) -> World {
        if self.certificates.is_some() || self.args.tls.is_some() {
            return world.clone();
        }
        let network =
            SecureNetwork::new(world.network.clone()).with_self_signed_certificate(world.clock.clone());
        World { network: Arc::new(network), ..world.clone() }
    }

    /// Returns the access control, if requests have to be checked.
    pub(crate) fn enforced_access(&self) -> Option<Arc<AccessControl>> {
        self.access.clone().filter(|access| access.is_enforced)
    }

    /// Returns the configuration of a name server that fetches the users from a registered group.
    pub(crate) fn namesrv_config(&self, listen: std::net::SocketAddr) -> NamesrvConfig {
        NamesrvConfig {
            clients_max: self.args.max_connections,
            connections_per_address_max: self.args.max_connections_per_address,
            access: self.enforced_access().map(|control| NamesrvAccess { control, users: None }),
            ..NamesrvConfig::new(listen)
        }
    }
}

fn read_file(path: &Path, setting: &str, disk: &dyn Disk) -> anyhow::Result<Vec<u8>> {
    let content = disk.read(path).with_context(|| format!("read {}", path.display()))?;
    content.with_context(|| {
        format!("there is no file {}: copy the file to that path, or correct {setting}", path.display())
    })
}

fn read_key(path: &Path, disk: &dyn Disk) -> anyhow::Result<AclKey> {
    AclKey::new(&read_file(path, "acl_key_file", disk)?)
        .map_err(|problem| anyhow!("{} cannot be used: {problem}", path.display()))
}

/// Reads the users with which a new cluster begins.
pub(crate) fn read_initial_users(
    args: &SecurityArgs,
    disk: &dyn Disk,
) -> anyhow::Result<Option<Arc<PlainAcl>>> {
    let Some(path) = &args.initial_acl_file else { return Ok(None) };
    anyhow::ensure!(
        args.acl_key_file.is_some(),
        "initial_acl_file needs acl_key_file, with which the secrets are encrypted"
    );
    match read_acl_file(&decode_text(&read_file(path, "initial_acl_file", disk)?)) {
        (Some(acl), _) => Ok(Some(Arc::new(acl))),
        (None, reports) => {
            let errors = reports
                .iter()
                .filter(|report| report.is_error)
                .map(|report| format!("{}:{report}", path.display()));
            bail!("{}", errors.collect::<Vec<_>>().join("\n"))
        }
    }
}

/// The login and the certificates of commands. Each field has a variable.
#[derive(Clone, Default, serde::Deserialize, serde::Serialize)]
pub(crate) struct ClientLogin {
    token: Option<String>,
    acl_key_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    key_file: Option<PathBuf>,
}

/// Returns `world` with the login and the certificates that the environment gives to commands.
pub(crate) fn command_world(world: &World) -> anyhow::Result<World> {
    ClientLogin::of_environment().apply(world)
}

impl ClientLogin {
    /// Returns this login with the token or key file of `other`, if `other` has one. The certificates stay the same.
    pub(crate) fn with_credentials_of(self, other: Self) -> Self {
        let Self { token, acl_key_file, .. } = other;
        if token.is_some() || acl_key_file.is_some() { Self { token, acl_key_file, ..self } } else { self }
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.ca_file.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.token.is_none() && self.acl_key_file.is_none() && self.ca_file.is_none()
    }

    pub(crate) fn of_environment() -> Self {
        let variable = |name: &str| {
            std::env::var_os(format!("{CLIENT_VARIABLE_PREFIX}{name}")).filter(|value| !value.is_empty())
        };
        let path = |name: &str| variable(name).map(|path| std::path::absolute(&path).unwrap_or(path.into()));
        Self {
            token: variable("TOKEN").map(|token| token.to_string_lossy().into_owned()),
            acl_key_file: path("ACL_KEY_FILE"),
            ca_file: path("CA_FILE"),
            cert_file: path("CERT_FILE"),
            key_file: path("KEY_FILE"),
        }
    }

    /// # Errors
    /// The token or a file is invalid.
    pub(crate) fn apply(&self, world: &World) -> anyhow::Result<World> {
        let credentials = match (&self.acl_key_file, &self.token) {
            (Some(path), _) => Some(read_key(path, &*world.disk)?.node_credentials()),
            (None, Some(token)) => Some(
                Credentials::from_token(token.trim())
                    .context("RAFTMQ_CLIENT_TOKEN must have the form NAME:SECRET")?,
            ),
            (None, None) => None,
        };
        let mut network = SecureNetwork::new(world.network.clone()).with_credentials(credentials);
        match (self.ca_file.clone(), self.cert_file.clone(), self.key_file.clone()) {
            (Some(ca), certificate, key) => {
                let certificates = Certificates::of_client(TlsFiles { ca, certificate, key }, world)?;
                network = network.with_tls(certificates, TlsMode::Enforcing, PeerKind::Clients);
            }
            (None, None, None) => {}
            (None, ..) => bail!(
                "to use a client certificate, also set RAFTMQ_CLIENT_CA_FILE. That variable turns TLS on"
            ),
        }
        Ok(World { network: Arc::new(network), ..world.clone() })
    }
}

/// Returns `world` as the node with these settings uses it to reach its own ports. If its files cannot be read, as by another
/// user, the environment's login is used.
pub(crate) fn world_of_node(args: &SecurityArgs, world: &World) -> World {
    match Security::load(args, world) {
        Ok(security) => security.secured(world, PeerKind::Clients),
        Err(_) => command_world(world).unwrap_or_else(|_| world.clone()),
    }
}
