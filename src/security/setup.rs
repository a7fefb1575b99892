//! Creates what `--secure` needs: an authority, certificates, the cluster's key, an administrator and a client account.

#![expect(clippy::disallowed_methods, reason = "writes ordinary files for an operator")]

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use raftmq_tls::CertificateRequest;
use raftmq_world::Credentials;

use super::args::SecurityArgs;
use super::cert_command::{DEFAULT_DAYS, issue, open_authority};
use crate::security::secret_file::{new_password, new_secret, write_private};

/// The settings that name a node's files, with the names of these files.
pub(crate) const NODE_FILES: [(&str, &str); 5] = [
    ("tls_ca_file", "ca.pem"),
    ("tls_cert_file", "node.pem"),
    ("tls_key_file", "node.key"),
    ("acl_key_file", "acl.key"),
    ("initial_acl_file", "plain_acl.yml"),
];
/// The other settings of a secured node.
pub(crate) const NODE_SETTINGS: [(&str, &str); 2] = [("tls", "enforcing"), ("acl", "true")];

/// The folder with the authority and the two accounts of a secured group.
pub(crate) struct SecurityFolder {
    /// An absolute path.
    pub(crate) path: PathBuf,
}

/// The secrets of a new group.
pub(crate) struct NewSecrets {
    admin: Credentials,
    client: Credentials,
    acl_key: Vec<u8>,
}

/// Returns the lines of a `raftmq.toml` that is in one folder with the node's files.
pub(crate) fn node_settings() -> String {
    let files = NODE_FILES.map(|(key, file)| format!("{key} = \"{file}\"\n")).concat();
    format!("tls = \"enforcing\"\nacl = true\n{files}")
}

impl SecurityFolder {
    pub(crate) fn within(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self { path: std::path::absolute(dir.join("security")).context("the folder for certificates")? })
    }

    /// Returns the settings file of nodes on this machine.
    pub(crate) fn settings_file(&self) -> PathBuf {
        self.path.join("raftmq.toml")
    }

    /// Returns true if nodes on this machine have their files here.
    pub(crate) fn has_node(&self) -> bool {
        self.settings_file().exists()
    }

    /// Returns the settings by which a command reaches those nodes, even if flags have turned their TLS off.
    pub(crate) fn node_args(&self) -> SecurityArgs {
        let [tls_ca_file, tls_cert_file, tls_key_file, acl_key_file, _] =
            NODE_FILES.map(|(_, file)| Some(self.path.join(file)));
        SecurityArgs { tls_ca_file, tls_cert_file, tls_key_file, acl_key_file, ..SecurityArgs::unset() }
    }

    /// Creates all files for nodes on this machine that are reached at `hosts`, unless they exist. Returns the secrets if they are new.
    pub(crate) fn prepare_local(&self, hosts: &[String], now_ms: i64) -> anyhow::Result<Option<NewSecrets>> {
        if self.has_node() {
            return Ok(None);
        }
        let secrets = self.create_accounts(now_ms)?;
        self.write_node(&self.path, "node", hosts, &secrets, now_ms)?;
        fs::write(self.settings_file(), node_settings()).context("write the settings for security")?;
        Ok(Some(secrets))
    }

    /// Creates the authority, and for each account a file with the variables by which commands log in.
    pub(crate) fn create_accounts(&self, now_ms: i64) -> anyhow::Result<NewSecrets> {
        open_authority(&self.path, now_ms)?;
        let account = |name: &str| {
            let credentials = Credentials::new(name, new_password()?);
            let (token, ca) = (credentials.to_token(), shell_quoted(&self.path.join("ca.pem")));
            let variables =
                format!("export RAFTMQ_CLIENT_TOKEN='{token}'\nexport RAFTMQ_CLIENT_CA_FILE={ca}\n");
            write_private(&self.path.join(format!("{name}.env")), variables.as_bytes()).map(|()| credentials)
        };
        Ok(NewSecrets { admin: account("admin")?, client: account("client")?, acl_key: new_secret()? })
    }

    /// Writes a node's certificate into `dir`. It is also valid on loopback, for commands on its own host.
    pub(crate) fn write_certificate(
        &self,
        dir: &Path,
        name: &str,
        hosts: &[String],
        now_ms: i64,
    ) -> anyhow::Result<()> {
        let mut hosts: Vec<_> = hosts
            .iter()
            .map(|host| host.trim_matches(['[', ']']))
            .chain(["127.0.0.1", "::1", "localhost"])
            .map(str::to_owned)
            .collect();
        hosts.sort();
        hosts.dedup();
        let request = CertificateRequest { name, hosts: &hosts, now_ms, days: DEFAULT_DAYS };
        issue(&open_authority(&self.path, now_ms)?, request, &dir.join("node"))?;
        if dir != self.path {
            fs::copy(self.path.join("ca.pem"), dir.join("ca.pem"))
                .context("copy the certificate of the certificate authority")?;
        }
        Ok(())
    }

    /// Writes the files of one node into `dir`.
    pub(crate) fn write_node(
        &self,
        dir: &Path,
        name: &str,
        hosts: &[String],
        secrets: &NewSecrets,
        now_ms: i64,
    ) -> anyhow::Result<()> {
        self.write_certificate(dir, name, hosts, now_ms)?;
        let NewSecrets { admin, client, acl_key } = secrets;
        let accounts = format!(
            "# A broker group imports these accounts when it is created. Afterwards this file and its setting can be removed.\n\
             accounts:\n\
             - accessKey: admin\n  secretKey: '{}'\n  admin: true\n\
             - accessKey: client\n  secretKey: '{}'\n  defaultTopicPerm: PUB|SUB\n  defaultGroupPerm: SUB\n",
            admin.secret_key, client.secret_key
        );
        write_private(&dir.join("plain_acl.yml"), accounts.as_bytes())?;
        write_private(&dir.join("acl.key"), acl_key)
    }

    /// Returns the shell command that logs the commands after it in as an account.
    pub(crate) fn login_command(&self, account: &str) -> String {
        format!(". {}", shell_quoted(&self.path.join(format!("{account}.env"))))
    }

    /// Returns the settings of all clients for the new accounts.
    pub(crate) fn client_settings(&self, secrets: &NewSecrets) -> String {
        let (admin, client, ca) =
            (&secrets.admin.secret_key, &secrets.client.secret_key, self.path.join("ca.pem"));
        let options = format!(
            "-Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true -Dtls.client.trustCertPath={}",
            shell_quoted(&ca)
        );
        let (as_admin, as_client) = (self.login_command("admin"), self.login_command("client"));
        format!(
            "\nThese settings for TLS and access control are not printed again. \
             You can look the secrets up in the two .env files.\n\n\
             Java     java {options}\n         \
             new DefaultMQProducer(\"group\", new AclClientRPCHook(new SessionCredentials(\"client\", \"{client}\")))\n         \
             4.x has the hook in the artifact rocketmq-acl\n\
             Go       producer.WithCredentials(primitive.Credentials{{AccessKey: \"client\", SecretKey: \"{client}\"}}), producer.WithTls(true)\n         \
             WithTls is not in release 2.1.2: docs/develop/secure-clients.md names a revision that has it\n\
             Rust     ClientConfig::new(name_servers).with_credentials(\"client\", \"{client}\")\n         \
             .with_tls(&TlsFiles {{ ca: {ca:?}.into(), certificate: None, key: None }})?\n\
             mqadmin  the options of Java in JAVA_OPT, and in conf/tools.yml:\n         \
             accessKey: admin\n         secretKey: {admin}\n\
             raftmq   {as_client}    to send and receive\n         \
             {as_admin}     for all commands\n"
        )
    }
}

fn shell_quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text.into_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}
