//! The definition of a node's settings; those of a group come from the broker's table. A row is the source of
//! a setting's flag, its variable, its key in `raftmq.toml`, its help and its line in the documentation.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use raftmq_access::AddressPattern;
use raftmq_broker::metadata::dynamic_config::{self, GroupSetting};
use raftmq_broker::metadata::setting_format::Format;
use raftmq_broker::produce::delay::{DEFAULT_LEVELS, DelayLevels};
use raftmq_raft::FlushMode;

use super::broker_args::BrokerArgs;
use super::values::{self, choice, listen_address, number, size, switch};
use crate::logging::{self, LogFormat};
use crate::security::{parse_client_auth, parse_tls_mode};
use crate::storage::place::Place;

const COUNT_MAX: u64 = u32::MAX as u64;
/// The unit of settings that are on or off.
pub(super) const SWITCH: &str = "true|false";

/// One setting.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// The key in the file. The flag has hyphens in place of its underscores.
    pub(crate) key: &'static str,
    /// The unit or form of a value, such as `HOURS` or `IP:PORT`.
    pub(crate) unit: &'static str,
    /// The default value; empty if there is none, or if `meaning` describes it.
    pub(crate) default: &'static str,
    pub(crate) meaning: &'static str,
    pub(crate) scope: Scope,
    /// The name of the same setting in RocketMQ's `broker.conf`; empty if it has none.
    pub(crate) rocketmq: &'static str,
    /// The text that separates the items of a list; empty if the setting takes one value.
    pub(super) separator: &'static str,
    pub(super) target: Target,
}

/// Tells whose setting it is, and when it can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Each node has its own value, which it reads when it starts.
    Node,
    /// The value is the group's, and cannot change after the group was created.
    Fixed,
    /// The value is the group's, and can change while the group runs.
    Group,
}

/// Stores the value of a setting. Errors say what was expected.
#[derive(Clone, Debug)]
pub(super) enum Target {
    Text(fn(&mut BrokerArgs, &str) -> Result<(), String>),
    Path(fn(&mut BrokerArgs, PathBuf)),
    /// The value is a path or a URL.
    Place(fn(&mut BrokerArgs, Place)),
    Group(&'static GroupSetting),
}

impl Setting {
    const fn new(key: &'static str, unit: &'static str, scope: Scope, target: Target) -> Self {
        Self { key, unit, default: "", meaning: "", scope, rocketmq: "", separator: "", target }
    }

    const fn default(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    const fn means(self, meaning: &'static str) -> Self {
        Self { meaning, ..self }
    }

    const fn rocketmq(self, rocketmq: &'static str) -> Self {
        Self { rocketmq, ..self }
    }

    const fn list(self, separator: &'static str) -> Self {
        Self { separator, ..self }
    }

    const fn fixed(self) -> Self {
        Self { scope: Scope::Fixed, ..self }
    }

    /// Returns the flag without its two leading hyphens.
    pub(crate) fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    pub(crate) fn variable(&self) -> String {
        format!("RAFTMQ_{}", self.key.to_ascii_uppercase())
    }

    /// Finds a setting by its key or its flag.
    ///
    /// # Errors
    /// There is no such setting. The error suggests the nearest one.
    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        let key = name.trim_start_matches("--").replace('-', "_");
        SETTINGS.iter().find(|setting| setting.key == key).ok_or_else(|| match Self::nearest(&key) {
            Some(near) if near.rocketmq.eq_ignore_ascii_case(name) => {
                format!(
                    "this is RocketMQ's name for {}, which `raftmq config explain {0}` describes",
                    near.key
                )
            }
            Some(near) => format!("there is no such setting; did you mean {}?", near.key),
            None => "there is no such setting; `raftmq config explain` lists all settings".to_owned(),
        })
    }

    /// Returns the setting whose key, or whose name in RocketMQ, most resembles `name`.
    pub(super) fn nearest(name: &str) -> Option<&'static Self> {
        /// The lowest Jaro-Winkler similarity, from 0 to 1, at which a name counts as a misspelling.
        const SIMILARITY_MIN: f64 = 0.8;
        let name: String = name.chars().take(100).flat_map(char::to_lowercase).collect();
        let similarity = |setting: &Self| {
            let of = |own: &str| strsim::jaro_winkler(&name, &own.to_ascii_lowercase());
            of(setting.key).max(of(setting.rocketmq))
        };
        // Of equally similar settings, `max_by` returns the last, so the list is reversed.
        let nearest = SETTINGS.iter().rev().max_by(|a, b| similarity(a).total_cmp(&similarity(b)))?;
        (similarity(nearest) >= SIMILARITY_MIN).then_some(nearest)
    }
}

/// Defines a setting of the node. `$value` parses `$text`, and its result is stored in the given field of [`BrokerArgs`].
macro_rules! node {
    ($key:literal, switch, $($field:ident).+) => {
        node!($key, SWITCH, $($field).+, |text| switch(text)?).default("false")
    };
    ($key:literal, $unit:expr, $($field:ident).+, |$text:ident| $value:expr) => {
        Setting::new($key, $unit, Scope::Node, Target::Text(|args, $text| {
            args.$($field).+ = $value;
            Ok(())
        }))
    };
}

/// Pairs of settings that exclude each other.
pub(super) const CONFLICTS: [(&str, &str); 13] = [
    ("raft_advertise", "peers"),
    ("join", "peers"),
    ("join_as_learner", "peers"),
    ("join", "found"),
    ("join", "group"),
    ("join_cluster", "peers"),
    ("join_cluster", "join"),
    ("join_cluster", "join_as_learner"),
    ("join_cluster", "found"),
    ("no_secret", "secret_file"),
    ("preferred", "never_lead"),
    ("preferred", "group"),
    ("retention_ms", "retention_hours"),
];

/// All settings, in the order in which the help and the documentation list them.
pub(crate) static SETTINGS: LazyLock<Vec<Setting>> = LazyLock::new(|| {
    let of_group = dynamic_config::SETTINGS.iter().map(|row| {
        Setting::new(row.key, row.format.unit().leak(), Scope::Group, Target::Group(row))
            .default(row.default_text().leak())
            .rocketmq(row.name)
            .list(if matches!(row.format, Format::HoursOfDay) { ";" } else { "" })
            .means(row.meaning)
    });
    START_SETTINGS.iter().cloned().chain(of_group).collect()
});

/// The settings that a node reads only when it starts.
#[rustfmt::skip]
static START_SETTINGS: &[Setting] = &[
    node!("id", "NUMBER", id, |text| values::node_id(text)?)
        .means("The id of this node, 1 or higher. Required"),
    Setting::new("dir", "PATH", Scope::Node, Target::Path(|args, path| args.dir = path)).rocketmq("storePathRootDir")
        .means("The directory for all data of this node. Required"),
    node!("listen", "IP:PORT", listen, |text| listen_address(text)?).default("127.0.0.1:10911").rocketmq("listenPort")
        .means("The address to listen on for clients"),
    node!("vip", switch, vip)
        .means("Also listen for clients on the VIP port. The number of the VIP port is 2 lower than the port of `listen`. Java \
                clients up to version 4.4 and rocketmq-dashboard use the VIP port by default. If another program already uses \
                that port, the node logs a warning and runs without the VIP port"),
    node!("advertise", "HOST:PORT", advertise, |text| Some(values::client_address(text)?)).rocketmq("brokerIP1")
        .means("The address at which clients reach this node, if it differs from `listen`. Several nodes may share this address, \
                for example behind a load balancer"),
    node!("raft", "IP:PORT", raft, |text| listen_address(text)?).default("127.0.0.1:10912")
        .means("The address to listen on for connections from other nodes"),
    node!("raft_advertise", "HOST:PORT", raft_advertise, |text| Some(values::client_address(text)?))
        .means("The address at which the other nodes reach this node. It is used with the setting \
             `join_cluster` or `join`. The default is the address in the setting `raft`. If that is a \
             wildcard address such as 0.0.0.0, the default is the IP address from which this node connects \
             to the other nodes"),
    node!("admin", "IP:PORT", admin, |text| listen_address(text)?).default("127.0.0.1:8081")
        .means("The address to listen on for HTTP: the admin API, health checks and metrics"),
    node!("namesrv_listen", "IP:PORT", namesrv_listen, |text| Some(listen_address(text)?))
        .means("Also run a name server in this process, on this address"),
    node!("namesrv", "LIST", namesrv, |text| Some(values::name_servers(text)?)).list(";").rocketmq("namesrvAddr")
        .means("The name servers to register with, as `host:port;host:port`. The `namesrv_listen` addresses of the other members \
                are added automatically"),
    node!("peers", "LIST", peers, |text| values::peers(text)?).list(",").rocketmq("dLegerPeers")
        .means("The addresses at which the nodes of the broker group reach each other, as \
                `1=host:port,2=host:port,3=host:port`. The node uses this list only to find its broker group, because the \
                current list of members is stored in the log. Required unless `join_cluster` or `join` is set"),
    node!("join_cluster", "HOST:PORT,...", join_cluster, |text| Some(values::hosts_and_ports(text)?)).list(",")
        .means("Join a running cluster through the HTTP port of any node of that cluster. The new node is \
             not a member of any broker group until you add a broker group or rebalance the cluster"),
    node!("zone", "NAME", zone, |text| Some(values::zone(text)?))
        .means("The node's zone or rack. The cluster places the members of a broker group on nodes in \
             different zones"),
    node!("group_ports", "FIRST-LAST", group_ports, |text| Some(values::ports(text)?))
        .means("The range of client ports for the broker groups that the cluster places on this node. Each \
             broker group takes five ports from this range. A broker group also uses a VIP port, whose \
             number is its client port minus 2. By default, the range covers the ports that are 10 to 99 \
             higher than the port in `listen`"),
    node!("join", "HOST:PORT,...", join, |text| Some(values::hosts_and_ports(text)?)).list(",")
        .means("Join an existing broker group through the HTTP port of any member. The node fetches settings such as `peers`, \
                `broker_name` and `namesrv` from that member, and stores them in its directory"),
    node!("join_as_learner", switch, join_as_learner)
        .means("With `join`: join as a learner, which receives the log but does not vote, for example at a second site. This \
                setting applies only to the first start of the node"),
    node!("found", switch, found)
        .means("Bootstrap a new broker group together with the other nodes in `peers`. Set `found` on all these nodes. The \
                setting has no effect if the data directory contains data, or if the broker group already exists"),
    node!("group", "NAME=IP:PORT", more_groups, |text| values::served_groups(text)?).list(",")
        .means("Additional broker groups to serve, each with its name and its address for clients. You can repeat the flag. \
                Each broker group keeps its data in a subdirectory of `dir`. Clients reach these broker groups at the host \
                that is set in `advertise`"),
    Setting::new("secret_file", "PATH", Scope::Node, Target::Path(|args, path| args.secret_file = Some(path)))
        .means("A file of 16 to 1,024 bytes with the secret by which members authenticate each other. Required unless `raft` \
                is a loopback address or `no_secret` is set"),
    node!("no_secret", switch, no_secret)
        .means("Accept connections to the `raft` address without authentication. Use this setting only on a network that \
                nobody else can access"),
    node!("tls", "disabled|permissive|enforcing", security.tls, |text| Some(parse_tls_mode(text)?)).rocketmq("tls.server.mode")
        .means("Whether the ports refuse TLS (`disabled`), allow it (`permissive`) or require it \
             (`enforcing`). Default with a certificate: `permissive`. Default without a certificate: the \
             client and HTTP ports allow TLS, and use a self-signed certificate"),
    Setting::new("tls_cert_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_cert_file = Some(path))).rocketmq("tls.server.certPath")
        .means("This node's certificate in PEM format, followed by any intermediate certificates. The node reads the file again \
                when it changes"),
    Setting::new("tls_key_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_key_file = Some(path))).rocketmq("tls.server.keyPath")
        .means("The certificate's private key in PEM format, without a password"),
    Setting::new("tls_ca_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_ca_file = Some(path))).rocketmq("tls.server.trustCertPath")
        .means("A file with the CA certificates. These certificate authorities (CAs) sign the certificates of nodes and \
                clients"),
    node!("tls_client_auth", "none|optional|require", security.tls_client_auth, |text| parse_client_auth(text)?).default("none")
        .rocketmq("tls.server.need.client.auth")
        .means("Whether clients and operators must present a certificate. Members always present a certificate"),
    node!("acl", switch, security.acl).rocketmq("aclEnable")
        .means("Check the signature and the permission of every request, and require a login for HTTP"),
    Setting::new("acl_key_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.acl_key_file = Some(path)))
        .means("A file of 16 to 1,024 random bytes, which must be the same on all nodes and name servers. This key encrypts the \
                users' secrets. Anyone who has the key has all rights"),
    Setting::new("initial_acl_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.initial_acl_file = Some(path)))
        .means("A `plain_acl.yml` file with the first users of a cluster. A broker group that is added later does not use this \
                file, and copies the cluster's current users instead"),
    node!("admin_hosts", "NAME,...", admin_hosts, |text| text.split(',').map(|name| name.trim().to_lowercase()).collect()).list(",")
        .means("Additional host names under which clients may reach the HTTP port. This list applies while \
             access control is off"),
    node!("admin_trust_loopback", switch, security.admin_trust_loopback)
        .means("Give all rights to HTTP requests that come from this machine, without asking for a login"),
    node!("trust_stored_users", switch, security.trust_stored_users)
        .means("After the node starts, accept logins of the users that are stored on this node, without \
             waiting for confirmation. Normally, the leader of the first broker group must first confirm \
             that these users are up to date. With this setting, users whose access was revoked may be able \
             to log in"),
    node!("distrust_restored_users", switch, security.distrust_restored_users)
        .means("After a restore or a recovery of the first broker group, refuse all logins until every other \
             broker group that it knows has reported its revocations. Without this setting, the restored users \
             can log in while those groups are down"),
    Setting::new("audit_dir", "PATH", Scope::Node, Target::Path(|args, path| args.security.audit_dir = Some(path)))
        .means("The directory for the audit log. The default is the subdirectory `audit` of the data directory"),
    node!("max_connections", "NUMBER", security.max_connections, |text| number(text, 1..=10_000_000)? as usize).default("20000")
        .means("The maximum number of client connections. The broker and the name server each have this \
             limit. There is one exception: at the limit, an IP address that has only a few connections \
             can still open some more"),
    node!("max_connections_per_address", "NUMBER", security.max_connections_per_address, |text| number(text, 0..=10_000_000)? as usize)
        .default("0")
        .means("The largest number of client connections from one IP address. 0 means no limit"),
    node!("proxy_protocol_from", "LIST", security.proxy_protocol_from, |text| AddressPattern::parse_list(text)
            .map_err(|_| "addresses such as 10.0.0.9 or 10.0.0.0/24")?).list(",")
        .means("The proxies that may pass on a client's address with the PROXY protocol. This applies to all \
             ports except the `raft` port. Configure each listed proxy to send the PROXY header on every \
             connection. If a proxy does not send the header, its clients could send a forged header"),
    node!("flush", "sync|async", flush, |text| choice(text, [("sync", FlushMode::Sync), ("async", FlushMode::Async)])?)
        .default("sync").rocketmq("flushDiskType")
        .means("The point at which the broker acknowledges a send. With `sync`, the broker waits until a majority of the \
                members has the message on disk. With `async`, the broker waits only until a majority has the message in the \
                page cache"),
    node!("disk_reserve", "SIZE", disk_reserve, |text| Some(size(text)?))
        .means("The disk space to keep free. New messages are refused about 64MiB before the free space falls to this size. \
                The default is 256MiB or 1/16 of the disk's size, whichever is smaller"),
    Setting::new("archive", "URL", Scope::Node, Target::Place(|args, place| args.archive = Some(place)))
        .means("The location of the archive, which keeps old messages: `s3://BUCKET/PREFIX`, the `https://` address of a \
                bucket, or a directory that all members share. The credentials for a bucket come from the `AWS_...` \
                environment variables. The location must exist, and must be the same on all nodes"),
    node!("archive_cache_bytes", "SIZE", archive_cache_bytes, |text| values::archive_cache_size(text)?)
        .default("256MiB")
        .means("The size of the memory cache for reading the archive, at least 32MiB. The cache is divided equally among the \
                node's broker groups"),
    node!("never_lead", switch, never_lead)
        .means("Vote and store the log, but never become the leader"),
    node!("preferred", switch, preferred)
        .means("Prefer this node as the leader. The node takes over the leadership when it has been running \
             for 10 seconds. With several broker groups, you do not need this setting, because the cluster \
             chooses a preferred node for each broker group"),
    node!("heartbeat_ms", "MS", heartbeat_ms, |text| number(text, 1..=30_000)?).default("50")
        .means("The time between a leader's heartbeats"),
    node!("election_ms", "MIN-MAX", election_ms, |text| values::range(text)?).default("200-300")
        .means("The two times, in ms, that decide when an election starts. If a member hears nothing from \
             the leader for MAX ms, it waits for a further random time of up to (MAX - MIN) ms, and then \
             starts an election. MAX must be longer than a round trip between members plus a few heartbeat \
             intervals. You do not need higher values for slow disks"),
    node!("drain", "SECONDS", drain, |text| number(text, 0..=COUNT_MAX)?).default("40")
        .means("The longest time for which a stopping node keeps serving clients whose route still points to this node. \
                Clients renew their routes every 30 s. The node stops sooner if all these clients have left. A second stop \
                signal stops the node at once"),
    node!("auto_finish_upgrade", switch, auto_finish_upgrade)
        .means("If this node is the leader, finish an upgrade automatically as soon as all members run the new release. You \
                cannot roll back a finished upgrade"),
    node!("message_delay_level", "LIST", message_delay_level, |text| DelayLevels::parse(text)
            .map_err(|_| "1 to 64 durations in s, m, h or d, separated by spaces, such as \"1s 30s 5m\"")?)
        .list(" ").default(DEFAULT_LEVELS).rocketmq("messageDelayLevel")
        .means("The durations of the delay levels, in s, m, h or d. All nodes need the same list"),
    node!("dedup_window_ms", "MS", dedup.span, |text| Duration::from_millis(number(text, 0..=u64::MAX)?)).default("120000")
        .means("How long the broker remembers the id that the client gives each message (UNIQ_KEY), so that \
             a retried send is stored only once. With 0, the broker stores every retried send again"),
    node!("dedup_window_keys", "PRODUCERS", dedup.producers, |text| number(text, 0..=u64::MAX)? as usize).default("20000")
        .means("The maximum number of producer processes for which the broker recognizes repeated sends. The \
             broker needs 600 bytes of memory per process to remember the ids of that process's latest \
             messages"),
    node!("threads", "NUMBER", threads, |text| Some(number(text, 1..=256)? as u16))
        .means("The number of threads that handle network traffic. The default is one thread per processor. On a machine with \
                only two processors, the default is a single thread"),
    node!("log", "FILTER", log_filter, |text| logging::check_filter(text).map(|()| text.to_owned())?).default(logging::DEFAULT_FILTER)
        .means("The lowest level that is logged, such as `warn`. You can also set a level for one part of \
             the program (a Rust crate), as in `info,raftmq_raft=debug`"),
    node!("log_format", "text|json", log_format, |text| LogFormat::parse(text)?).default("text")
        .means("The format of log lines"),
    node!("histogram_topics", "LIST", histogram_topics, |text| values::topics(text)?).list(",")
        .means("The topics for which the metrics have separate histograms. Separate the names with commas"),
    node!("client_metrics_collector", "HOST:PORT", client_metrics_collector, |text| Some(values::host_and_port(text)?))
        .means("The address of an OpenTelemetry collector (OTLP over gRPC). The broker tells gRPC clients to push their own \
                metrics to this collector"),

    node!("cluster", "NAME", cluster, |text| values::name(text)?).fixed().default("DefaultCluster").rocketmq("brokerClusterName")
        .means("The cluster's name"),
    node!("broker_name", "NAME", broker_name, |text| values::name(text)?).fixed().default("broker-a").rocketmq("brokerName")
        .means("The name of the broker group, as clients see it"),
    node!("segment_size", "SIZE", segment_size, |text| values::segment_size(text)?).fixed().default("1GiB")
        .rocketmq("mappedFileSizeCommitLog")
        .means("The size of a log segment. Old messages are deleted in whole segments"),
];
