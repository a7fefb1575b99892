//! The directory of a trial group. It has the data, log and process id of each node, and small files with the options of `up`.

#![expect(clippy::disallowed_methods, reason = "manages the files of real processes")]

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Command, FromArgMatches};

use crate::config::{SettingFlags, Sources};
use crate::security::SecurityArgs;
use crate::security::secret_file::{new_secret, write_private};
use crate::security::setup::SecurityFolder;

pub(crate) const NODES: [u16; 3] = [1, 2, 3];
/// The largest offset with which the ports of all nodes and groups are below 65,536.
pub(super) const PORT_OFFSET_MAX: i64 = 65_535 - 11_191;
/// The files beside the nodes' own. `founded` and `supervised` are empty, and mean something by existing.
const OPTION_FILES: [&str; 8] =
    ["flags", "port-offset", "binary", "build.log", "secret", "founded", "supervised", "groups"];

/// The ports of the nodes on this machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(super) offset: u16,
}

impl Ports {
    fn address(self, port: u16) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, port + self.offset).into()
    }

    /// Returns the address for the clients of a node's group, which is numbered from 0.
    pub(super) fn client(self, node: u16, group: u16) -> SocketAddr {
        self.address(10_811 + 100 * node + 10 * group)
    }

    fn raft(self, node: u16) -> SocketAddr {
        self.address(10_812 + 100 * node)
    }

    pub(super) fn name_server(self, node: u16) -> SocketAddr {
        self.address(9875 + node)
    }

    pub(crate) fn admin(self, node: u16) -> SocketAddr {
        self.address(8080 + node)
    }

    /// Returns the addresses of a node with one group, by the keys of their settings.
    pub(super) fn addresses(self, node: u16) -> [(&'static str, SocketAddr); 4] {
        [
            ("listen", self.client(node, 0)),
            ("raft", self.raft(node)),
            ("admin", self.admin(node)),
            ("namesrv_listen", self.name_server(node)),
        ]
    }

    pub(crate) fn name_servers(self) -> String {
        NODES.map(|node| self.name_server(node).to_string()).join(";")
    }
}

/// The options of `up`, which `start` and `restart` use again.
pub(super) struct UpOptions<'a> {
    pub(super) program: &'a OsStr,
    pub(super) is_supervised: bool,
    pub(super) groups: u16,
    pub(super) flags: &'a [OsString],
}

pub(crate) struct TrialDirectory {
    /// An absolute path.
    pub(super) path: PathBuf,
    pub(crate) ports: Ports,
    pub(super) security: SecurityFolder,
}

impl TrialDirectory {
    /// Without `port_offset`, the ports are those of the group that was started in `path`, or the usual ones.
    pub(crate) fn new(path: &std::path::Path, port_offset: Option<u16>) -> anyhow::Result<Self> {
        let path: PathBuf = std::path::absolute(path).context("--dir")?.components().collect();
        ensure!(path.parent().is_some(), "--dir cannot be the root directory");
        let stored =
            fs::read_to_string(path.join("port-offset")).ok().and_then(|text| text.trim().parse().ok());
        let offset =
            port_offset.or(stored.filter(|offset| i64::from(*offset) <= PORT_OFFSET_MAX)).unwrap_or(0);
        Ok(Self { security: SecurityFolder::within(&path)?, path, ports: Ports { offset } })
    }

    pub(super) fn data_dir(&self, node: u16) -> PathBuf {
        self.path.join(format!("n{node}"))
    }

    pub(super) fn log_file(&self, node: u16) -> PathBuf {
        self.path.join(format!("n{node}.log"))
    }

    pub(super) fn pid_file(&self, node: u16) -> PathBuf {
        self.path.join(format!("n{node}.pid"))
    }

    fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path.join(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let written = fs::create_dir_all(&self.path).and_then(|()| fs::write(self.path.join(name), content));
        written.with_context(|| {
            format!("cannot write to {}; choose another directory with --dir", self.path.display())
        })
    }

    /// Returns true if a group was started here and not wiped.
    pub(crate) fn has_group(&self) -> bool {
        self.has("flags")
    }

    pub(super) fn check_group(&self) -> anyhow::Result<()> {
        ensure!(
            self.has_group(),
            "there is no trial cluster, because no group was started in {}: run `raftmq cluster up`, or \
             choose another --dir",
            self.path.display()
        );
        Ok(())
    }

    pub(super) fn is_supervised(&self) -> bool {
        self.has("supervised")
    }

    /// Returns the scheme of the admin API's URLs.
    pub(super) fn scheme(&self) -> &'static str {
        let usual = if self.security.has_node() { "https" } else { "http" };
        self.security_settings().map_or(usual, |security| security.scheme())
    }

    /// Returns the settings that the nodes get from their file, flags and variables together. They are
    /// unknown if the flags are those of another release.
    pub(super) fn security_settings(&self) -> Option<SecurityArgs> {
        let line = self.arguments(NODES[0]);
        let flags = &line[self.role().len()..];
        Some(read_sources(flags)?.resolve().ok()?.args.security)
    }

    /// Returns the program with which the group was started.
    pub(super) fn program(&self) -> PathBuf {
        OsString::from_vec(self.read("binary")).into()
    }

    pub(super) fn broker_names(&self) -> Vec<String> {
        let count = String::from_utf8_lossy(&self.read("groups")).trim().parse().unwrap_or(1);
        ('a'..='i').take(usize::max(count, 1)).map(|letter| format!("broker-{letter}")).collect()
    }

    /// Stores the options of `up`, and creates the members' secret unless there is one.
    pub(super) fn prepare(&self, options: &UpOptions<'_>) -> anyhow::Result<()> {
        let flags: Vec<u8> =
            options.flags.iter().flat_map(|flag| [flag.as_bytes(), b"\0"].concat()).collect();
        self.write("flags", &flags)?;
        self.write("port-offset", self.ports.offset.to_string().as_bytes())?;
        self.write("binary", options.program.as_bytes())?;
        self.write("groups", format!("{}\n", options.groups).as_bytes())?;
        if options.is_supervised {
            self.write("supervised", b"")?
        } else {
            remove(self.path.join("supervised"))?
        }
        if self.read("secret").is_empty() {
            remove(self.path.join("secret"))?;
            write_private(&self.path.join("secret"), &new_secret()?)?;
        }
        Ok(())
    }

    /// Records that the group exists, so that its nodes are started without `--found` from now on.
    pub(super) fn set_founded(&self) -> anyhow::Result<()> {
        self.write("founded", b"")
    }

    /// Returns the words before a node's flags.
    fn role(&self) -> &'static [&'static str] {
        if self.is_supervised() { &["supervise", "--"] } else { &["broker"] }
    }

    /// Returns the arguments of the program that runs a node. Without security, they are flags that every release has.
    pub(super) fn arguments(&self, node: u16) -> Vec<OsString> {
        let mut line: Vec<OsString> = self.role().iter().map(OsString::from).collect();
        let mut add =
            |key: &str, value: OsString| line.extend([format!("--{}", key.replace('_', "-")).into(), value]);
        add("id", node.to_string().into());
        add("dir", self.data_dir(node).into());
        add("secret_file", self.path.join("secret").into());
        if self.security.has_node() {
            add("config", self.security.settings_file().into());
        }
        add("namesrv", self.ports.name_servers().into());
        add("peers", NODES.map(|peer| format!("{peer}={}", self.ports.raft(peer))).join(",").into());
        for (key, address) in self.ports.addresses(node) {
            add(key, address.to_string().into());
        }
        for (group, name) in (0..).zip(self.broker_names()) {
            match group {
                0 => add("broker_name", name.into()),
                _ => add("group", format!("{name}={}", self.ports.client(node, group)).into()),
            }
        }
        line.extend((!self.has("founded")).then(|| "--found".into()));
        let flags = self.read("flags");
        let flags = flags.split_inclusive(|byte| *byte == 0);
        let flags: Vec<OsString> =
            flags.map(|flag| OsStr::from_bytes(&flag[..flag.len() - 1]).into()).collect();
        if read_sources(&flags).is_some_and(|sources| sources.value("vip").is_none()) {
            line.push("--vip".into());
        }
        line.extend(flags);
        line
    }

    /// Deletes the group's files, and the directory if it has no others.
    pub(super) fn wipe(&self) -> anyhow::Result<()> {
        let of_nodes = NODES
            .into_iter()
            .flat_map(|node| [self.data_dir(node), self.log_file(node), self.pid_file(node)]);
        let security = self.security.has_node().then(|| self.security.path.clone());
        of_nodes.chain(OPTION_FILES.map(|name| self.path.join(name))).chain(security).try_for_each(remove)?;
        // This fails if the user has files of their own here, which stay.
        let _ = fs::remove_dir(&self.path);
        Ok(())
    }
}

/// Reads the settings of a node with these flags. Returns `None` if this release does not take them.
pub(super) fn read_sources(flags: &[OsString]) -> Option<Sources> {
    let parser = SettingFlags::augment_args(Command::new("broker").no_binary_name(true));
    let matches = parser.try_get_matches_from(flags).ok()?;
    Sources::read(SettingFlags::from_arg_matches(&matches).ok()?, false).ok()
}

/// Removes a file, or a directory with its content, if it exists.
pub(super) fn remove(path: PathBuf) -> anyhow::Result<()> {
    match if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) } {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).context(format!("delete {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_weaken_a_secured_group_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let dir = TrialDirectory::new(folder.path(), None).unwrap();
        dir.security.prepare_local(&[], 1_800_000_000_000).unwrap();
        for (flag, scheme, summary) in [
            ("--drain=0", "https", "TLS is on, and access control is on"),
            ("--acl=false", "https", "TLS is on, and access control is OFF"),
            ("--tls=permissive", "https", "TLS is OPTIONAL, and access control is on"),
            ("--tls=disabled", "http", "TLS is OFF, and access control is on"),
        ] {
            for is_supervised in [true, false] {
                let flags = &[flag.into()];
                dir.prepare(&UpOptions { program: "raftmq".as_ref(), is_supervised, groups: 1, flags })
                    .unwrap();
                assert_eq!(dir.security_settings().unwrap().summary(), summary);
                assert_eq!(dir.scheme(), scheme);
            }
        }
    }
}
