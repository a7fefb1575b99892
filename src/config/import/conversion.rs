//! Converts the lines of one of RocketMQ's files to settings.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::path::Path;

use raftmq_broker::metadata::setting_format::with_unit;
use raftmq_message::java_properties::Property;

use super::outcome::Outcome;
use super::unconverted;
use crate::config::assignment::{Assignment, Origin};
use crate::config::broker_args::BrokerArgs;
use crate::config::settings::{SETTINGS, SWITCH, Setting};
use crate::config::values::switch;

const UNREAD_NUMBER: &str = "RocketMQ could not read this number, and used its default";

/// The server whose settings a file has. That decides what `listenPort` means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerKind {
    Broker,
    NameServer,
    /// The file is a controller's, a container's, or has only settings for TLS.
    Other,
}

/// One file, with the line that applies for each key: the last.
pub(super) struct Converter<'a> {
    by_key: BTreeMap<&'a str, &'a Property>,
    pub(super) server: ServerKind,
}

impl<'a> Converter<'a> {
    pub(super) fn new(path: &Path, properties: &'a [Property]) -> Self {
        let by_key: BTreeMap<_, _> = properties.iter().map(|property| (&*property.key, property)).collect();
        let has = |keys: &[&str]| keys.iter().any(|key| by_key.contains_key(key));
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_broker_key = |key: &&str| {
            SETTINGS.iter().any(|own| own.rocketmq == *key)
                && *key != "listenPort"
                && !key.starts_with("tls.")
        };
        let server = if has(&["brokerConfigPaths"]) {
            ServerKind::Other
        } else if by_key.keys().any(is_broker_key) || has(&["brokerId", "brokerRole"]) {
            ServerKind::Broker
        } else if ["namesrv", "nameserver", "name-server"].iter().any(|word| name.contains(word))
            || has(&["kvConfigPath", "orderMessageEnable", "enableControllerInNamesrv"])
            || by_key.get("listenPort").is_some_and(|port| port.value() == "9876")
        {
            ServerKind::NameServer
        } else if has(&["controllerDLegerGroup", "jRaftGroupId"])
            || by_key.keys().all(|key| key.starts_with("tls."))
        {
            ServerKind::Other
        } else {
            ServerKind::Broker
        };
        Self { by_key, server }
    }

    fn value(&self, key: &str) -> Option<&'a str> {
        self.by_key.get(key).map(|property| property.value()).filter(|value| !value.is_empty())
    }

    /// Returns the port for clients.
    pub(super) fn port(&self) -> u16 {
        let default = if self.server == ServerKind::NameServer { 9876 } else { 10911 };
        self.value("listenPort").and_then(|port| port.parse().ok()).unwrap_or(default)
    }

    /// Returns the address to listen on for clients.
    pub(super) fn listen_address(&self) -> String {
        with_port(self.value("bindAddress").unwrap_or("0.0.0.0"), self.port())
    }

    fn has_dledger(&self) -> bool {
        self.value("enableDLegerCommitLog").is_some_and(|value| switch(value) == Ok(true))
    }

    /// Returns the names and addresses of DLedger's members, which it writes as `n0-host:port;n1-host:port`.
    fn dledger_peers(&self) -> Option<Vec<(&'a str, &'a str)>> {
        let peers = self.value("dLegerPeers").filter(|_| self.has_dledger())?.split(';').map(str::trim);
        peers.filter(|peer| !peer.is_empty()).map(|peer| peer.split_once('-')).collect()
    }

    /// Returns the number that this member of DLedger gets as a node, and its address for the others.
    pub(super) fn own_peer(&self) -> Option<(usize, &'a str)> {
        let (own, peers) = (self.value("dLegerSelfId")?, self.dledger_peers()?);
        (1..).zip(peers).find(|(_, (name, _))| *name == own).map(|(id, (_, address))| (id, address))
    }

    /// Returns the outcome of a line, or `None` if its key is unknown.
    pub(super) fn convert(&self, property: &Property) -> Option<Outcome> {
        let (key, value) = (&*property.key, property.value());
        let outcome = self.convert_key(key, value).or_else(|| unconverted::explain(key, value))?;
        let last = self.by_key[key].line;
        Some(if last != property.line {
            Outcome::NotNeeded(format!("line {last} has this key again, and the last value applies"))
        } else if value.is_empty() {
            Outcome::not_needed("the line has no value")
        } else {
            compare_with_rocketmq(check(outcome), property)
        })
    }

    fn convert_key(&self, key: &str, value: &str) -> Option<Outcome> {
        let is_on = switch(value);
        Some(match key {
            "listenPort" | "bindAddress" => self.convert_address(key, value),
            "brokerIP1" => Outcome::converted("advertise", with_port(value, self.port())),
            "brokerName" => Outcome::converted("broker_name", value).note(
                true,
                "choose another name if RocketMQ's broker stays registered with the same name servers",
            ),
            "storePathRootDir" if !value.starts_with('/') || value.contains('$') => {
                Outcome::expected("a full path on Linux, without variables")
            }
            "storePathRootDir" => {
                Outcome::converted("dir", format!("{}-raftmq", value.trim_end_matches('/'))).note(
                    true,
                    "RaftMQ's files have a different format from RocketMQ's files, so they need a \
                         directory of their own",
                )
            }
            _ if key.starts_with("storePath") => match self.value("storePathRootDir") {
                Some(root) if Path::new(value).starts_with(root) => {
                    Outcome::not_needed("all files of a node are in `dir`")
                }
                _ => Outcome::Unsupported(
                    "all files of a node are in `dir`; if this path is on another disk, set `dir` to a \
                     directory on that disk"
                        .into(),
                ),
            },
            "flushDiskType" if value.eq_ignore_ascii_case("SYNC_FLUSH") => {
                Outcome::converted("flush", "sync")
            }
            "flushDiskType" if value.eq_ignore_ascii_case("ASYNC_FLUSH") => {
                Outcome::converted("flush", "async").note(
                    true,
                    "with this value, a power failure can lose acknowledged messages; the default value, \
                     sync, prevents this loss",
                )
            }
            "flushDiskType" => Outcome::expected("SYNC_FLUSH or ASYNC_FLUSH"),
            "deleteWhen" => Outcome::converted("delete_when", value)
                .note(true, "these hours are in UTC, and RocketMQ's were in local time"),
            "brokerPermission" => match value {
                "2" | "3" => Outcome::converted("permission", "write"),
                "4" | "5" => Outcome::converted("permission", "read"),
                "6" | "7" => Outcome::converted("permission", "both"),
                _ => Outcome::expected("2, 4 or 6"),
            },
            "mapedFileSizeCommitLog" if self.value("mappedFileSizeCommitLog").is_some() => {
                Outcome::not_needed("mappedFileSizeCommitLog applies")
            }
            "mapedFileSizeCommitLog" => Outcome::converted("segment_size", with_unit(value))
                .note(true, "RocketMQ 4.9 and 5 ignore this older spelling"),
            "cleanFileForciblyEnable" => is_on.map_or_else(
                |what| Outcome::expected(&what),
                |on| Outcome::converted("no_forced_cleaning", (!on).to_string()),
            ),
            "aclEnable" | "authenticationEnabled" | "authorizationEnabled" => match is_on {
                Ok(true) => Outcome::converted("acl", "true")
                    .note(true, "users are not in this file; import plain_acl.yml, or see `raftmq user`"),
                Ok(false) => Outcome::not_needed("access control is off unless a setting turns it on"),
                Err(what) => Outcome::expected(&what),
            },
            "enableDLegerCommitLog" => Outcome::not_needed("every broker group replicates by Raft"),
            "dLegerPeers" | "dLegerSelfId" | "preferredLeaderId" => self.convert_dledger(key, value),
            _ => {
                let setting = SETTINGS.iter().find(|setting| !key.is_empty() && setting.rocketmq == key)?;
                match (setting.unit, is_on) {
                    (SWITCH, Ok(on)) => Outcome::converted(setting.key, on.to_string()),
                    ("SIZE", _) => Outcome::converted(setting.key, with_unit(value)),
                    ("PATH", _) if !value.starts_with('/') => Outcome::expected("a full path on Linux"),
                    _ => Outcome::converted(setting.key, value),
                }
            }
        })
    }

    fn convert_address(&self, key: &str, value: &str) -> Outcome {
        if key == "listenPort" && value.parse::<u16>().is_err() {
            return Outcome::expected("a port from 1 to 65535");
        }
        let outcome = match self.server {
            ServerKind::Broker => Outcome::converted("listen", self.listen_address()),
            ServerKind::NameServer => Outcome::converted("namesrv_listen", self.listen_address()),
            ServerKind::Other => Outcome::not_needed("there are no controllers and no containers of brokers"),
        };
        outcome.note(key == "listenPort" && self.by_key[key].raw_value != value, UNREAD_NUMBER)
    }

    fn convert_dledger(&self, key: &str, value: &str) -> Outcome {
        if !self.has_dledger() {
            return Outcome::not_needed("RocketMQ ignores it too, as enableDLegerCommitLog is not true");
        }
        match (key, self.dledger_peers(), self.own_peer()) {
            ("dLegerPeers", Some(peers), _) => {
                let peers: Vec<_> = (1..)
                    .zip(peers)
                    .map(|(id, (_, address)): (usize, _)| format!("{id}={address}"))
                    .collect();
                Outcome::converted("peers", peers.join(","))
            }
            ("dLegerPeers", None, _) => {
                Outcome::expected("members such as n0-10.0.0.1:40911;n1-10.0.0.2:40911")
            }
            ("dLegerSelfId", _, Some((id, _))) => Outcome::converted("id", id.to_string()),
            ("dLegerSelfId", _, None) => Outcome::expected("the name of a member in dLegerPeers"),
            _ if self.value("dLegerSelfId") == Some(value) => Outcome::converted("preferred", "true"),
            _ => Outcome::not_needed("`preferred` is set only in the file of the preferred node itself"),
        }
    }
}

fn with_port(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Returns the problem of a value for a setting, if it has one.
pub(super) fn problem_of(setting: &'static Setting, value: &str) -> Option<String> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Some("the value has bytes that are not UTF-8; save the file as UTF-8".to_owned());
    }
    if value.contains("${") || value.contains("{{") {
        return Some("the value has a placeholder, which RocketMQ does not replace either".to_owned());
    }
    let given = Assignment { setting, value: value.into(), origin: Origin::Flag };
    let problem = given.apply(&mut BrokerArgs::unset()).err()?;
    Some(problem.strip_prefix(&format!("{given}: ")).unwrap_or(&problem).to_owned())
}

/// Makes a conversion unsupported if its setting does not take the value.
fn check(outcome: Outcome) -> Outcome {
    let Outcome::Converted { setting, value, .. } = &outcome else { return outcome };
    problem_of(setting, value).map_or(outcome, Outcome::Unsupported)
}

/// Adds a note where RocketMQ has read a value differently, and without a warning. Its broker then ran with another value than
/// the converted one.
fn compare_with_rocketmq(outcome: Outcome, property: &Property) -> Outcome {
    let Outcome::Converted { setting, .. } = &outcome else { return outcome };
    let (raw, value) = (&*property.raw_value, property.value());
    let is_number = ["SIZE", "HOURS", "MS", "PERCENT", "TIMES"].contains(&setting.unit)
        && setting.key != "delete_when"
        || setting.key == "permission";
    if is_number {
        outcome.note(raw.parse::<i64>().is_err(), UNREAD_NUMBER)
    } else if switch(value).is_ok() {
        outcome.note(
            switch(value) == Ok(true) && switch(raw) != Ok(true),
            "RocketMQ read this as false, because of the text around the word",
        )
    } else if setting.key == "flush" {
        outcome.note(
            !["SYNC_FLUSH", "ASYNC_FLUSH"].contains(&raw.trim()),
            "RocketMQ could not read this value, and used ASYNC_FLUSH",
        )
    } else {
        outcome.note(
            property.key != "listenPort" && raw.trim() != value,
            "RocketMQ took the quotes or the comment as a part of the value",
        )
    }
}
