//! `raftmq cert`: creates a certificate authority in a directory, and issues certificates with it.

#![expect(clippy::disallowed_methods, reason = "writes ordinary files for an operator")]

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use raftmq_tls::{Authority, CertificateRequest, KeyType};
use raftmq_world::World;

use crate::output::print_line;
use crate::security::secret_file::write_private;

/// The default validity of a certificate: two years.
pub(super) const DEFAULT_DAYS: u32 = 730;

#[derive(clap::Args, Clone, Debug)]
#[command(
    after_help = "Examples:\n  raftmq cert --name node-1 mq1.example.com 10.0.0.1\n  raftmq cert --client --name billing\n\n\
    To renew a certificate, run the same command again. A running node uses the new files within seconds."
)]
pub(crate) struct CertArgs {
    /// The names and IP addresses by which clients and other nodes reach the node
    #[arg(value_name = "HOST", required_unless_present = "client", conflicts_with = "client", value_parser = parse_host)]
    hosts: Vec<String>,
    /// The directory that contains the files of the certificate authority. The new files are written there too. If the
    /// directory has no certificate authority, the command creates one
    #[arg(long, default_value = "security")]
    dir: PathBuf,
    /// The files are NAME.pem and NAME.key. The default name is `node`. With --client, the default name is `client`
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Issue a certificate for a client
    #[arg(long)]
    client: bool,
    /// The number of days for which the certificate is valid
    #[arg(long, default_value_t = DEFAULT_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    days: u32,
}

fn parse_host(text: &str) -> Result<String, String> {
    let host = text.trim_matches(['[', ']']);
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    let is_valid = host.parse::<std::net::IpAddr>().is_ok()
        || host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label);
    is_valid
        .then(|| host.to_owned())
        .ok_or_else(|| "expected a host name or an IP address without a port".to_owned())
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let is_valid = is_plain && (1..=64).contains(&text.len()) && !["ca", "acl"].contains(&text);
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected letters, digits, - and _, but not ca or acl".to_owned())
}

pub(crate) fn run(args: &CertArgs, world: &World) -> anyhow::Result<()> {
    let name = args.name.as_deref().unwrap_or(if args.client { "client" } else { "node" });
    let (now_ms, dir) = (world.clock.now_ms(), args.dir.display());
    let is_new = !args.dir.join("ca.key").exists();
    let authority = open_authority(&args.dir, now_ms)?;
    if is_new {
        print_line(format_args!(
            "created a certificate authority: give {dir}/ca.pem to nodes and clients, and keep {dir}/ca.key \
             safe"
        ))?;
    }
    issue(
        &authority,
        CertificateRequest { name, hosts: &args.hosts, now_ms, days: args.days },
        &args.dir.join(name),
    )?;
    Ok(print_line(format_args!("wrote {dir}/{name}.pem and {dir}/{name}.key, valid for {} days", args.days))?)
}

/// Returns the authority in a directory, after creating it if there is none.
pub(super) fn open_authority(dir: &Path, now_ms: i64) -> anyhow::Result<Authority> {
    let (key_file, certificate_file) = (dir.join("ca.key"), dir.join("ca.pem"));
    if key_file.exists() {
        let read = |path: &Path| fs::read_to_string(path).with_context(|| format!("read {}", path.display()));
        let authority =
            Authority::from_key(&read(&key_file)?).with_context(|| key_file.display().to_string())?;
        ensure!(
            authority.has_certificate(&read(&certificate_file)?),
            "`raftmq cert` has not created the certificate authority in {}: issue certificates with the \
             tool that created this certificate authority, or choose another --dir",
            dir.display()
        );
        return Ok(authority);
    }
    ensure!(
        !certificate_file.exists(),
        "cannot issue a certificate, because {} has no ca.key beside it: run this command where the \
         certificate authority was created, or choose another --dir",
        certificate_file.display()
    );
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    let (authority, own) = Authority::create(KeyType::EcdsaP256, now_ms)?;
    write_private(&key_file, own.key.as_bytes())?;
    fs::write(&certificate_file, own.certificate)
        .with_context(|| format!("write {}", certificate_file.display()))?;
    Ok(authority)
}

/// Writes a new key and its certificate to `stem` with the endings `key` and `pem`. Existing files are overwritten in place, so
/// they keep their owner and mode.
pub(super) fn issue(
    authority: &Authority,
    request: CertificateRequest<'_>,
    stem: &Path,
) -> anyhow::Result<()> {
    let pair = authority.issue(request)?;
    let (key_file, certificate_file) = (stem.with_extension("key"), stem.with_extension("pem"));
    if !key_file.exists() {
        write_private(&key_file, b"")?;
    }
    for (path, text) in [(key_file, pair.key), (certificate_file, pair.certificate)] {
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}
