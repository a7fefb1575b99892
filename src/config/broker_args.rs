//! The values of all settings, in the types that the node uses. `settings.rs` says what each of them means.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use raftmq_broker::archive::{ArchiveOptions, Bucket};
use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::produce::delay::DelayLevels;
use raftmq_broker::state::DedupWindow;
use raftmq_raft::{FlushMode, Member};
use raftmq_tls::NodeAddresses;

use crate::config::dev_addresses::DevAddresses;
use crate::logging::LogFormat;
use crate::security::SecurityArgs;
use crate::storage::place::Place;

/// The settings of a broker, which is a member of one or more groups.
#[derive(Clone, Debug)]
pub struct BrokerArgs {
    pub(crate) id: u64,
    pub(crate) dir: PathBuf,
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(crate) more_groups: Vec<ServedGroup>,
    pub(crate) listen: SocketAddr,
    pub(crate) vip: bool,
    pub(crate) advertise: Option<String>,
    pub(crate) raft: SocketAddr,
    pub(crate) raft_advertise: Option<String>,
    pub(crate) admin: SocketAddr,
    /// Further host names under which the HTTP API and the web UI answer without access control.
    pub(crate) admin_hosts: Vec<String>,
    pub(crate) namesrv_listen: Option<SocketAddr>,
    pub(crate) namesrv: Option<Vec<String>>,
    /// The nodes of the group, including this one. Empty if the node gets them through `join`.
    pub(crate) peers: Vec<Member>,
    pub(crate) join: Option<Vec<String>>,
    pub(crate) join_as_learner: bool,
    pub(crate) join_cluster: Option<Vec<String>>,
    pub(crate) zone: Option<String>,
    pub(crate) group_ports: Option<(u16, u16)>,
    pub(crate) found: bool,
    pub(crate) secret_file: Option<PathBuf>,
    pub(crate) no_secret: bool,
    pub(crate) security: SecurityArgs,
    pub(crate) flush: FlushMode,
    pub(crate) segment_size: u64,
    pub(crate) disk_reserve: Option<u64>,
    pub(crate) archive: Option<Place>,
    /// The node opens `archive` unless this is set, as it is in the simulator.
    pub archive_bucket: Option<Arc<dyn Bucket>>,
    /// The groups of the node get equal shares.
    pub archive_cache_bytes: usize,
    pub(crate) never_lead: bool,
    pub(crate) preferred: bool,
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_ms: (u64, u64),
    /// In seconds.
    pub(crate) drain: u64,
    pub(crate) auto_finish_upgrade: bool,
    pub(crate) message_delay_level: DelayLevels,
    pub(crate) dedup: DedupWindow,
    pub(crate) threads: Option<u16>,
    pub(crate) log_filter: String,
    pub(crate) log_format: LogFormat,
    /// All settings with their values and origins, as operators see them.
    pub(crate) described: Vec<raftmq_api::Setting>,
    pub(crate) histogram_topics: Vec<String>,
    pub(crate) client_metrics_collector: Option<String>,
    /// The defaults of the group's settings, changed by flags and environment variables. They apply where the group has no value
    /// of its own.
    pub(crate) dynamic_config: DynamicConfig,
    /// The group's settings that the file, variables and flags give.
    pub(crate) group_values: Vec<GroupValue>,
    /// Set for `raftmq dev`.
    pub(crate) dev: Option<Arc<DevAddresses>>,
}

/// A group that this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServedGroup {
    pub(crate) name: String,
    /// The address to listen on for the group's clients.
    pub(crate) listen: SocketAddr,
}

/// The value that an operator has given to one of the group's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupValue {
    /// RocketMQ's name for the setting.
    pub(crate) name: &'static str,
    /// The value in RocketMQ's notation, as the group reports it.
    pub(crate) value: String,
    /// True for a value from the file, which a new group makes its own.
    pub(crate) is_initial: bool,
    /// The place and the text of the assignment, such as `raftmq.toml:7: retention_hours = 24`.
    pub(crate) assignment: String,
    /// The command that gives this value to a running group.
    pub(crate) command: String,
}

impl GroupValue {
    /// Describes the difference, if the group `broker_name` has another value. `current` holds its values by RocketMQ's names.
    pub(crate) fn difference(
        &self,
        broker_name: &str,
        current: &[(impl AsRef<str>, String)],
    ) -> Option<String> {
        let Self { name, value, assignment, command, .. } = self;
        let (_, actual) = current.iter().find(|(own, actual)| own.as_ref() == *name && actual != value)?;
        Some(format!(
            "{assignment} does not apply, because the broker group {broker_name} has {name}={actual}. To \
             apply it, run `{command}`"
        ))
    }
}

impl BrokerArgs {
    /// Returns placeholders, to which the defaults of all settings are applied first.
    pub(super) fn unset() -> Self {
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        Self {
            id: 0,
            dir: PathBuf::new(),
            cluster: String::new(),
            broker_name: String::new(),
            more_groups: Vec::new(),
            listen: nowhere,
            vip: false,
            advertise: None,
            raft: nowhere,
            raft_advertise: None,
            admin: nowhere,
            admin_hosts: Vec::new(),
            described: Vec::new(),
            namesrv_listen: None,
            namesrv: None,
            peers: Vec::new(),
            join: None,
            join_as_learner: false,
            join_cluster: None,
            zone: None,
            group_ports: None,
            found: false,
            secret_file: None,
            no_secret: false,
            security: SecurityArgs::unset(),
            flush: FlushMode::Sync,
            segment_size: 0,
            disk_reserve: None,
            archive: None,
            archive_bucket: None,
            archive_cache_bytes: 0,
            never_lead: false,
            preferred: false,
            heartbeat_ms: 0,
            election_ms: (0, 0),
            drain: 0,
            auto_finish_upgrade: false,
            message_delay_level: DelayLevels::default(),
            dedup: DedupWindow::default(),
            threads: None,
            log_filter: String::new(),
            log_format: LogFormat::Text,
            histogram_topics: Vec::new(),
            client_metrics_collector: None,
            dynamic_config: DynamicConfig::default(),
            group_values: Vec::new(),
            dev: None,
        }
    }

    /// Returns the groups of this node, starting with the one of `broker_name`.
    pub(crate) fn groups(&self) -> Vec<ServedGroup> {
        let first = ServedGroup { name: self.broker_name.clone(), listen: self.listen };
        [first].into_iter().chain(self.more_groups.iter().cloned()).collect()
    }

    /// Returns the first and the last client port for the broker groups that the cluster's layout places on this node.
    pub(crate) fn group_ports(&self) -> Option<(u16, u16)> {
        let port = self.listen.port();
        self.group_ports
            .or_else(|| Some((port.checked_add(10).filter(|_| port > 0)?, port.saturating_add(99))))
    }

    /// Returns the HTTP addresses of the nodes through which this node can join its broker group or its cluster.
    pub(crate) fn join_addresses(&self) -> &[String] {
        self.join.as_deref().or(self.join_cluster.as_deref()).unwrap_or_default()
    }

    pub(super) fn archive_cache_share(&self) -> usize {
        self.archive_cache_bytes / (1 + self.more_groups.len())
    }

    /// Returns one group's access to the archive, once that is open.
    pub(crate) fn archive_options(&self) -> Option<ArchiveOptions> {
        Some(ArchiveOptions { bucket: self.archive_bucket.clone()?, cache_bytes: self.archive_cache_share() })
    }

    /// Returns the address at which the other members reach this node, if the settings have it.
    pub(crate) fn member_address(&self) -> Option<&str> {
        let listed = self.peers.iter().find(|peer| peer.id == self.id).map(|peer| peer.raft.as_str());
        self.raft_advertise.as_deref().or(listed)
    }

    /// Returns the addresses that the node's certificate has to cover.
    pub(crate) fn certified_addresses(&self) -> NodeAddresses {
        let for_members = self.member_address().map(str::to_owned);
        NodeAddresses { for_members, for_clients: self.advertise.clone() }
    }

    /// Describes what is open to strangers, if the node listens beyond loopback.
    pub(crate) fn exposure(&self) -> Option<String> {
        let for_clients = self.groups().into_iter().map(|group| group.listen);
        self.security.exposure(for_clients.chain(self.namesrv_listen).chain([self.admin]))
    }

    /// Returns the address at which programs on this machine reach the node's admin API.
    pub(crate) fn local_admin_address(&self) -> SocketAddr {
        let is_wildcard = self.admin.ip().is_unspecified();
        if is_wildcard { SocketAddr::from((Ipv4Addr::LOCALHOST, self.admin.port())) } else { self.admin }
    }
}
