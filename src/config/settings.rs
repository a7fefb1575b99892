//! The definition of every setting. A row is the source of the setting's flag, its environment variable, its key in
//! `raftmq.toml`, its help and its line in `docs/configuration.md`.

use std::path::PathBuf;
use std::time::Duration;

use raftmq_broker::delay::{DEFAULT_LEVELS, DelayLevels};
use raftmq_raft::FlushMode;

use super::broker_args::BrokerArgs;
use super::values::{self, choice, listen_address, number, size, switch};
use crate::logging::{self, LogFormat};
use crate::security::{parse_client_auth, parse_tls_mode};

/// The longest time in hours, which is over a thousand years.
const HOURS_MAX: u64 = 10_000_000;
const COUNT_MAX: u64 = u32::MAX as u64;
/// The unit of settings that are on or off.
pub(super) const SWITCH: &str = "true|false";

/// One setting.
#[derive(Debug)]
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
#[derive(Debug)]
pub(super) enum Target {
    Text(fn(&mut BrokerArgs, &str) -> Result<(), String>),
    Path(fn(&mut BrokerArgs, PathBuf)),
    /// Converts the value to RocketMQ's notation, in which the group keeps it.
    Group(fn(&str) -> Result<String, String>),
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
            None => "there is no such setting; `raftmq config explain` lists all".to_owned(),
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

/// Defines a setting of the group that can change at run time. `$value` converts `$text` for RocketMQ's setting `$name`.
macro_rules! group {
    ($key:literal, switch, $name:literal) => {
        group!($key, SWITCH, $name, |text| switch(text)?)
    };
    ($key:literal, $unit:expr, $name:literal, |$text:ident| $value:expr) => {
        Setting::new($key, $unit, Scope::Group, Target::Group(|$text| Ok($value.to_string()))).rocketmq($name)
    };
}

/// Pairs of settings that exclude each other.
pub(super) const CONFLICTS: [(&str, &str); 8] = [
    ("join", "peers"),
    ("join_as_learner", "peers"),
    ("join", "found"),
    ("join", "group"),
    ("no_secret", "secret_file"),
    ("preferred", "never_lead"),
    ("preferred", "group"),
    ("retention_ms", "retention_hours"),
];

/// All settings, in the order in which the help and the documentation list them.
#[rustfmt::skip]
pub(crate) static SETTINGS: &[Setting] = &[
    node!("id", "NUMBER", id, |text| values::node_id(text)?)
        .means("This node's number in its groups, from 1. Required"),
    Setting::new("dir", "PATH", Scope::Node, Target::Path(|args, path| args.dir = path)).rocketmq("storePathRootDir")
        .means("The directory for all data of this node. Required"),
    node!("listen", "IP:PORT", listen, |text| listen_address(text)?).default("127.0.0.1:10911").rocketmq("listenPort")
        .means("The address to listen on for clients"),
    node!("vip", switch, vip)
        .means("Also listen for clients two ports below: on the VIP port, to which clients up to 4.4 send by default"),
    node!("advertise", "HOST:PORT", advertise, |text| Some(values::client_address(text)?)).rocketmq("brokerIP1")
        .means("The address at which clients reach this node, if it is another one than `listen`. Several nodes may share it, \
                for example behind a load balancer"),
    node!("raft", "IP:PORT", raft, |text| listen_address(text)?).default("127.0.0.1:10912")
        .means("The address to listen on for the other members"),
    node!("admin", "IP:PORT", admin, |text| listen_address(text)?).default("127.0.0.1:8081")
        .means("The address to listen on for HTTP: the admin API, health checks and metrics"),
    node!("namesrv_listen", "IP:PORT", namesrv_listen, |text| Some(listen_address(text)?))
        .means("Also run a name server in this process, on this address"),
    node!("namesrv", "LIST", namesrv, |text| Some(values::name_servers(text)?)).list(";").rocketmq("namesrvAddr")
        .means("All name servers to register with, as `host:port;host:port`. Without it, the one of `namesrv_listen`"),
    node!("peers", "LIST", peers, |text| values::peers(text)?).list(",").rocketmq("dLegerPeers")
        .means("The addresses of the group's nodes for each other, as `1=host:port,2=host:port,3=host:port`. This node uses them \
                to find the group, whose log has the actual list of members. Required unless `join` is set"),
    node!("join", "HOST:PORT", join, |text| Some(values::host_and_port(text)?))
        .means("Join an existing group through the admin API of any member. The node gets the other settings from \
                it, such as `peers`, `broker_name` and `namesrv`, and stores them in its directory"),
    node!("join_as_learner", switch, join_as_learner)
        .means("With `join`: receive the log without voting, as a node at a second site does. Only the first start asks for that role"),
    node!("found", switch, found)
        .means("Create the group together with the other nodes of `peers`, which need this setting too. Has no effect if this \
                directory has data or the group exists already"),
    node!("group", "NAME=IP:PORT", more_groups, |text| values::served_groups(text)?).list(",")
        .means("Further groups to serve: each one's name, and the address for its clients. The flag can be repeated. A group's \
                data is in a subdirectory of `dir`, and its clients connect to the host of `advertise`"),
    Setting::new("secret_file", "PATH", Scope::Node, Target::Path(|args, path| args.secret_file = Some(path)))
        .means("A file of 16 to 1,024 bytes with the secret by which members authenticate each other. Required unless `raft` \
                is on loopback or `no_secret` is set"),
    node!("no_secret", switch, no_secret)
        .means("Accept connections to `raft` without authentication. Only for networks without other users"),
    node!("tls", "disabled|permissive|enforcing", security.tls, |text| Some(parse_tls_mode(text)?)).rocketmq("tls.server.mode")
        .means("The connections that use TLS, on all ports: none, those of peers that can, or all. Without it, permissive if \
                there is a certificate; if there is none, the client and HTTP ports accept TLS with a self-signed one"),
    Setting::new("tls_cert_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_cert_file = Some(path))).rocketmq("tls.server.certPath")
        .means("This node's certificate in PEM format, followed by any intermediate ones. It is read again when it changes"),
    Setting::new("tls_key_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_key_file = Some(path))).rocketmq("tls.server.keyPath")
        .means("The certificate's private key in PEM format, without a password"),
    Setting::new("tls_ca_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.tls_ca_file = Some(path))).rocketmq("tls.server.trustCertPath")
        .means("The certificates of the authorities that sign those of nodes and clients"),
    node!("tls_client_auth", "none|optional|require", security.tls_client_auth, |text| parse_client_auth(text)?).default("none")
        .rocketmq("tls.server.need.client.auth")
        .means("Ask clients and operators for certificates. Members always present theirs"),
    node!("acl", switch, security.acl).rocketmq("aclEnable")
        .means("Check the signature and the permission of every request, and require a login for HTTP"),
    Setting::new("acl_key_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.acl_key_file = Some(path)))
        .means("A file of 16 to 1,024 random bytes, the same on all nodes and name servers. It encrypts the users' secrets, \
                and whoever has it may do everything"),
    Setting::new("initial_acl_file", "PATH", Scope::Node, Target::Path(|args, path| args.security.initial_acl_file = Some(path)))
        .means("A `plain_acl.yml` that a group imports if it has never had users"),
    node!("admin_hosts", "NAME,...", admin_hosts, |text| text.split(',').map(|name| name.trim().to_lowercase()).collect()).list(",")
        .means("Further host names under which the HTTP port answers while access control is off"),
    node!("admin_trust_loopback", switch, security.admin_trust_loopback)
        .means("Give HTTP requests from this machine all rights without a login"),
    Setting::new("audit_dir", "PATH", Scope::Node, Target::Path(|args, path| args.security.audit_dir = Some(path)))
        .means("The directory for the audit log. Without it, `audit` in `dir`"),
    node!("max_connections", "NUMBER", security.max_connections, |text| number(text, 1..=10_000_000)? as usize).default("20000")
        .means("The largest number of client connections, for the broker and for the name server each. \
                Addresses with few connections may use a reserve beyond it"),
    node!("max_connections_per_address", "NUMBER", security.max_connections_per_address, |text| number(text, 0..=10_000_000)? as usize)
        .default("0")
        .means("The largest number of those connections from one IP address; 0 for any"),
    node!("flush", "sync|async", flush, |text| choice(text, [("sync", FlushMode::Sync), ("async", FlushMode::Async)])?)
        .default("sync").rocketmq("flushDiskType")
        .means("The place to which a majority of members must have written a message before it is acknowledged: the disk, or \
                the page cache"),
    node!("disk_reserve", "SIZE", disk_reserve, |text| Some(size(text)?))
        .means("Disk space to keep free. With less, messages are refused until there is space again. Without it, 256MiB or a \
                16th of a small disk"),
    node!("never_lead", switch, never_lead)
        .means("Vote and store the log, but let only other members lead"),
    node!("preferred", switch, preferred)
        .means("Lead the group whenever this node has been running for a while. With several groups, each already has such a node"),
    node!("heartbeat_ms", "MS", heartbeat_ms, |text| number(text, 1..=30_000)?).default("50")
        .means("The time between a leader's heartbeats"),
    node!("election_ms", "MIN-MAX", election_ms, |text| values::range(text)?).default("200-300")
        .means("The election timeout in ms. A leader that is silent for the larger number is replaced, after a random delay of \
                up to the difference. It has to exceed a round trip between members plus some heartbeats; slow disks do not matter"),
    node!("drain", "SECONDS", drain, |text| number(text, 0..=COUNT_MAX)?).default("40")
        .means("The longest time that a stopping node serves clients with old routes, which they renew every 30 s. It ends \
                sooner when none are left, and at once on a second signal"),
    node!("auto_finish_upgrade", switch, auto_finish_upgrade)
        .means("As the leader, finish an upgrade as soon as all members run the new release, which rules out a rollback"),
    node!("message_delay_level", "LIST", message_delay_level, |text| DelayLevels::parse(text)
            .map_err(|_| "1 to 64 durations in s, m, h or d, separated by spaces, such as \"1s 30s 5m\"")?)
        .list(" ").default(DEFAULT_LEVELS).rocketmq("messageDelayLevel")
        .means("The durations of the delay levels, in s, m, h or d. All nodes need the same"),
    node!("dedup_window_ms", "MS", dedup.span, |text| Duration::from_millis(number(text, 0..=u64::MAX)?)).default("120000")
        .means("The time for which the unique keys of messages are remembered, so that a retried send is stored once. With 0 \
                every retry is stored"),
    node!("dedup_window_keys", "PRODUCERS", dedup.producers, |text| number(text, 0..=u64::MAX)? as usize).default("20000")
        .means("The number of producer processes whose latest keys are remembered, which takes 600 bytes each"),
    node!("threads", "NUMBER", threads, |text| Some(number(text, 1..=256)? as u16))
        .means("Threads that serve the network. Without it, 1 on machines with up to two processors, otherwise one per processor"),
    node!("log", "FILTER", log_filter, |text| logging::check_filter(text).map(|()| text.to_owned())?).default(logging::DEFAULT_FILTER)
        .means("The least important level that is logged, for all crates or by crate, such as `warn` or `info,raftmq_raft=debug`"),
    node!("log_format", "text|json", log_format, |text| LogFormat::parse(text)?).default("text")
        .means("The form of log lines"),
    node!("histogram_topics", "LIST", histogram_topics, |text| values::topics(text)?).list(",")
        .means("Topics that get histograms of their own in the metrics, separated by commas"),
    node!("client_metrics_collector", "HOST:PORT", client_metrics_collector, |text| Some(values::host_and_port(text)?))
        .means("An OpenTelemetry collector (OTLP over gRPC) to which gRPC clients are told to push their own metrics"),

    node!("cluster", "NAME", cluster, |text| values::name(text)?).fixed().default("DefaultCluster").rocketmq("brokerClusterName")
        .means("The cluster's name"),
    node!("broker_name", "NAME", broker_name, |text| values::name(text)?).fixed().default("broker-a").rocketmq("brokerName")
        .means("The group's name for clients"),
    node!("segment_size", "SIZE", segment_size, |text| values::segment_size(text)?).fixed().default("1GiB")
        .rocketmq("mappedFileSizeCommitLog")
        .means("The size of a log segment. Old messages are deleted in whole segments"),

    group!("retention_hours", "HOURS", "fileReservedTime", |text| number(text, 1..=HOURS_MAX)?).default("72")
        .means("The shortest time that messages are kept, unless the disk is full"),
    group!("retention_ms", "MS", "fileReservedTime", |text| format!("{}ms", number(text, 1..=u64::MAX)?))
        .means("The same in milliseconds, for short tests"),
    group!("retention_bytes", "SIZE", "commitLogMaxBytes", |text| size(text)?).default("0")
        .means("The largest size of the log, such as 500GiB; 0 for any. Older segments are deleted"),
    group!("delete_when", "HOURS", "deleteWhen", |text| text).list(";")
        .means("The hours of the day (UTC) at which expired messages are deleted, such as `04` or `04;16`. Without it, at any time"),
    group!("disk_max_used", "PERCENT", "diskMaxUsedSpaceRatio", |text| number(text, 10..=95)?).default("75")
        .means("The disk usage from which expired messages are deleted at any hour"),
    group!("disk_clean_forcibly", "PERCENT", "diskSpaceCleanForciblyRatio", |text| number(text, 10..=95)?).default("85")
        .means("The disk usage from which the oldest messages are deleted, even if they have not expired"),
    group!("no_forced_cleaning", SWITCH, "cleanFileForciblyEnable", |text| !switch(text)?).default("false")
        .means("Refuse new messages when the disk is full, instead of deleting old ones early. RocketMQ's setting says the opposite"),
    group!("expiry_paused", switch, "expiryPaused").default("false")
        .means("Delete no message, open transaction or unused consumer group, even on a full disk. \
                A restore or a forced recovery sets it"),
    group!("retain_unconsumed_hours", "HOURS", "unconsumedReservedTime", |text| number(text, 0..=HOURS_MAX)?).default("0")
        .means("The additional time for which messages are kept that a consumer group has not consumed, unless the log exceeds \
                `retention_bytes` or a disk is too full"),
    group!("auto_create_topics", switch, "autoCreateTopicEnable").default("true")
        .means("Let the first message create its topic"),
    group!("auto_create_groups", switch, "autoCreateSubscriptionGroup").default("true")
        .means("Let the first consumer create its group"),
    group!("permission", "read|write|both", "brokerPermission", |text| choice(text, [("read", 4), ("write", 2), ("both", 6)])?)
        .default("both")
        .means("The rights of clients in all topics. RocketMQ writes 4, 2 and 6"),
    group!("max_message_size", "SIZE", "maxMessageSize", |text| size(text)?).default("4MiB")
        .means("The largest body of a message or of a whole batch, up to 8MiB"),
    group!("busy_after_ms", "MS", "osPageCacheBusyTimeOutMills", |text| number(text, 1..=u64::MAX)?).default("2000")
        .means("New sends are refused as busy while an earlier one has waited this long to be stored"),
    group!("backlog_read_percent", "PERCENT", "backlogReadPercent", |text| number(text, 1..=100)?).default("40")
        .means("The share of the time in which consumers may read old messages while producers send over 4 MiB/s; 100 for no limit"),
    group!("timer_max_delay_seconds", "SECONDS", "timerMaxDelaySec", |text| number(text, 1..=31_622_400)?)
        .default("31622400")
        .means("The longest delay of a message with a delivery time, up to 366 days"),
    group!("transaction_timeout_ms", "MS", "transactionTimeOut", |text| number(text, 0..=u64::MAX)?).default("6000")
        .means("The time after which a producer is asked for the outcome of an open transaction, unless the message sets another"),
    group!("transaction_check_interval_ms", "MS", "transactionCheckInterval", |text| number(text, 1..=u64::MAX)?).default("30000")
        .means("The time between two such checks"),
    group!("transaction_check_max", "TIMES", "transactionCheckMax", |text| number(text, 0..=COUNT_MAX)?).default("15")
        .means("The number of checks after which a message is moved to `TRANS_CHECK_MAX_TIME_TOPIC`"),
    group!("reject_transactions", switch, "rejectTransactionMessage").default("false")
        .means("Refuse transactional messages"),
    group!("check_message_types", switch, "enableTopicMessageTypeCheck").default("false")
        .means("Refuse a message if its topic's attribute `message.type` names another type"),
    group!("request_mode", "PULL|POP", "defaultMessageRequestMode", |text| ["PULL", "POP"].into_iter().find(|mode| mode.eq_ignore_ascii_case(text)).ok_or("PULL or POP")?).default("PULL")
        .means("The way in which consumers read if they let the broker assign their queues, unless `raftmq group mode` has set another"),
    group!("store_replies", switch, "storeReplyMessageEnable").default("true")
        .means("Also store the replies of request-reply messaging"),
    group!("trace", switch, "traceOn").default("true")
        .means("Let clients that have tracing enabled send traces"),
    group!("max_topics", "NUMBER", "maxTopicCount", |text| number(text, 1..=COUNT_MAX)?).default("50000")
        .means("The largest number of topics, including the retry topic of each consumer group"),
    group!("max_groups", "NUMBER", "maxSubscriptionGroupCount", |text| number(text, 1..=COUNT_MAX)?).default("40000")
        .means("The largest number of consumer groups"),
    group!("max_offsets", "NUMBER", "maxConsumerOffsetCount", |text| number(text, 1..=COUNT_MAX)?).default("1000000")
        .means("The largest number of committed offsets, of which each consumer group has one for each of its queues"),
    group!("unused_group_hours", "HOURS", "unusedGroupReservedTime", |text| number(text, 0..=HOURS_MAX)?).default("0")
        .means("The time after which an unused consumer group is deleted, if its offsets precede all kept messages; 0 for never"),
];
