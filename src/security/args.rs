//! The settings for TLS, access control and connection limits. A broker gets them from `config/settings.rs`, and a name server from
//! the flags here.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::bail;
use raftmq_access::AddressPattern;
use raftmq_tls::{ClientAuth, TlsFiles, TlsMode};

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Security; see `raftmq config explain NAME`")]
pub(crate) struct SecurityArgs {
    /// Which connections use TLS. Default: permissive with a certificate, otherwise disabled
    #[arg(long, value_name = "disabled|permissive|enforcing", value_parser = parse_tls_mode)]
    pub(crate) tls: Option<TlsMode>,
    /// This server's certificate
    #[arg(long, value_name = "PATH")]
    pub(crate) tls_cert_file: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long, value_name = "PATH")]
    pub(crate) tls_key_file: Option<PathBuf>,
    /// The certificates of the trusted certificate authorities
    #[arg(long, value_name = "PATH")]
    pub(crate) tls_ca_file: Option<PathBuf>,
    /// Ask clients for certificates
    #[arg(long, value_name = "none|optional|require", default_value = "none", value_parser = parse_client_auth)]
    pub(crate) tls_client_auth: ClientAuth,
    /// Check the signature and the permission of every request. The name server gets the users from a broker group that has
    /// registered with it
    #[arg(long)]
    pub(crate) acl: bool,
    /// The key that all nodes of the cluster share
    #[arg(long, value_name = "PATH")]
    pub(crate) acl_key_file: Option<PathBuf>,
    #[arg(skip)]
    pub(crate) initial_acl_file: Option<PathBuf>,
    #[arg(skip)]
    pub(crate) admin_trust_loopback: bool,
    #[arg(skip)]
    pub(crate) trust_stored_users: bool,
    #[arg(skip)]
    pub(crate) distrust_restored_users: bool,
    /// The directory for the audit log. Default: the subdirectory `audit` of the directory in --dir
    #[arg(long, value_name = "PATH")]
    pub(crate) audit_dir: Option<PathBuf>,
    /// The largest number of client connections
    #[arg(long, value_name = "NUMBER", default_value_t = 20_000, value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=10_000_000))]
    pub(crate) max_connections: usize,
    /// The largest number of connections from one IP address. 0 means no limit
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    pub(crate) max_connections_per_address: usize,
    /// The addresses of proxies that may pass on a client's address with the PROXY protocol
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = AddressPattern::parse)]
    pub(crate) proxy_protocol_from: Vec<AddressPattern>,
}

/// The error says what was expected.
pub(crate) fn parse_tls_mode(text: &str) -> Result<TlsMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "disabled" => Ok(TlsMode::Disabled),
        "permissive" => Ok(TlsMode::Permissive),
        "enforcing" => Ok(TlsMode::Enforcing),
        _ => Err("disabled, permissive or enforcing".to_owned()),
    }
}

/// The error says what was expected.
pub(crate) fn parse_client_auth(text: &str) -> Result<ClientAuth, String> {
    match text.to_ascii_lowercase().as_str() {
        "none" => Ok(ClientAuth::None),
        "optional" => Ok(ClientAuth::Optional),
        "require" => Ok(ClientAuth::Require),
        _ => Err("none, optional or require".to_owned()),
    }
}

impl SecurityArgs {
    /// Returns placeholders, to which the defaults of the settings are applied.
    pub(crate) fn unset() -> Self {
        Self {
            tls: None,
            tls_cert_file: None,
            tls_key_file: None,
            tls_ca_file: None,
            tls_client_auth: ClientAuth::None,
            acl: false,
            acl_key_file: None,
            initial_acl_file: None,
            admin_trust_loopback: false,
            trust_stored_users: false,
            distrust_restored_users: false,
            audit_dir: None,
            max_connections: 0,
            max_connections_per_address: 0,
            proxy_protocol_from: Vec::new(),
        }
    }

    pub(crate) fn tls_mode(&self) -> TlsMode {
        let has_files =
            self.tls_cert_file.is_some() || self.tls_key_file.is_some() || self.tls_ca_file.is_some();
        self.tls.unwrap_or(if has_files { TlsMode::Permissive } else { TlsMode::Disabled })
    }

    /// Returns the files, unless TLS is disabled.
    pub(super) fn tls_files(&self) -> anyhow::Result<Option<TlsFiles>> {
        if self.tls_client_auth == ClientAuth::Require && self.tls_mode() != TlsMode::Enforcing {
            bail!(
                "tls_client_auth = require needs tls = enforcing, because clients without TLS do not \
                 present a certificate"
            );
        }
        match (
            self.tls_mode(),
            self.tls_ca_file.clone(),
            self.tls_cert_file.clone(),
            self.tls_key_file.clone(),
        ) {
            (TlsMode::Disabled, ..) => Ok(None),
            (_, Some(ca), certificate @ Some(_), key @ Some(_)) => {
                Ok(Some(TlsFiles { ca, certificate, key }))
            }
            _ => bail!(
                "TLS needs tls_cert_file, tls_key_file and tls_ca_file: set all three; `raftmq cert` creates the files"
            ),
        }
    }

    /// Returns the scheme of the admin API's URLs.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls_mode() == TlsMode::Disabled { "http" } else { "https" }
    }

    /// Says which protections are on, as flags and variables can override those of `--secure`.
    pub(crate) fn summary(&self) -> String {
        let tls = match self.tls_mode() {
            TlsMode::Enforcing => "TLS is on",
            TlsMode::Permissive => "TLS is OPTIONAL",
            TlsMode::Disabled => "TLS is OFF",
        };
        let access = match self.acl {
            true if self.admin_trust_loopback => "on, EXCEPT for HTTP from this machine",
            true => "on",
            false => "OFF",
        };
        format!("{tls}, and access control is {access}")
    }

    /// Describes what is open to strangers, if any of a server's addresses is beyond loopback.
    pub(crate) fn exposure(&self, addresses: impl IntoIterator<Item = SocketAddr>) -> Option<String> {
        let exposed = addresses.into_iter().find(|address| !address.ip().is_loopback())?;
        let is_enforced = self.tls_mode() == TlsMode::Enforcing;
        let is_authenticated = self.acl || (is_enforced && self.tls_client_auth == ClientAuth::Require);
        let gap = match (is_authenticated, is_enforced) {
            (true, true) => return None,
            (true, false) => "accepts plain text",
            (false, true) => "gives every caller the rights of an operator",
            (false, false) => "accepts plain text, and gives every caller the rights of an operator",
        };
        Some(format!("this node listens on {exposed} and {gap}"))
    }
}
