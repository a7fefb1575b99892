//! Settings that operators change at run time. They are replicated through the Raft log, so all members have the same
//! values. A replicated value overrides the one that a member was started with.
//!
//! A setting is a field of [`DynamicConfig`], with its default, and a row of [`SETTINGS`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raftmq_raft::{Change, Purpose};
use raftmq_store::FRAME_PAYLOAD_BYTES_MAX;

use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::{TIMER_DELAY_MAX, TableLimits};
use crate::metadata::setting_format::Format::{self, Choice, HoursOfDay, Number, Seconds, Size, Time};
use crate::metadata::setting_format::{Field, HOUR_MS};
use crate::replica::Replica;
use crate::state::{ConfigOverride, ConfigOverrideCommand, ConfigOverrides, Topic, perm};

/// The values of all settings that can be changed at run time.
#[derive(Clone, Debug)]
pub struct DynamicConfig {
    /// If true, a send creates its topic automatically.
    pub auto_create_topic: bool,
    /// If true, a consumer creates its group automatically.
    pub auto_create_group: bool,
    /// The permissions of clients for all topics, as the bits of [`perm`].
    pub permission: u32,
    /// The size limit for the body of a message or of a whole batch, in bytes.
    pub message_bytes: usize,
    /// The longest delay of a timer message.
    pub timer_delay_max: Duration,
    pub rejects_transactions: bool,
    /// If true, a send is refused if its topic has another message type.
    pub checks_message_types: bool,
    /// If true, RocketMQ's limits apply where they are narrower.
    pub has_rocketmq_limits: bool,
    /// If true, consumers that let the broker assign their queues pop, unless their group has another mode for the topic.
    pub pops_by_default: bool,
    /// If true, the replies of RocketMQ's request-reply messaging are also stored as messages.
    pub stores_replies: bool,
    /// If false, clients that use message tracing stop sending traces.
    pub trace_on: bool,
    /// The broker refuses new sends as busy while the oldest pending send has been waiting at least this long to be stored.
    pub busy_after: Duration,
    /// While the log grows fast, pulls read backlogs for about this share of the time, from 1 to 100.
    pub backlog_read_percent: u32,
    pub transactions: TransactionSettings,
    pub retention: RetentionSettings,
    /// The largest numbers of topics, consumer groups and consumer offsets.
    pub tables: TableLimits,
    /// An unused consumer group is deleted after this time; never if `None`.
    pub unused_group_retention: Option<Duration>,
}

impl Default for DynamicConfig {
    /// Returns RocketMQ's defaults, which clients also assume. The exception is `busy_after`, which is two seconds instead of
    /// one: slightly longer than an election takes, but shorter than the clients' send timeout of three seconds.
    fn default() -> Self {
        Self {
            auto_create_topic: true,
            auto_create_group: true,
            permission: perm::READ | perm::WRITE,
            message_bytes: 4 << 20,
            timer_delay_max: TIMER_DELAY_MAX,
            rejects_transactions: false,
            checks_message_types: false,
            has_rocketmq_limits: false,
            pops_by_default: false,
            stores_replies: true,
            trace_on: true,
            busy_after: Duration::from_secs(2),
            backlog_read_percent: 40,
            transactions: TransactionSettings::default(),
            retention: RetentionSettings::default(),
            tables: TableLimits::default(),
            unused_group_retention: None,
        }
    }
}

/// The rules for deleting old messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionSettings {
    /// Messages are kept for at least this time, unless the log exceeds `bytes` or the disk is full.
    pub time: Duration,
    /// The log is limited to this size in bytes, even if its messages are newer than `time`. Only whole segments are
    /// deleted.
    pub bytes: Option<u64>,
    /// Expired segments are deleted in these hours of the day, in UTC. An empty list means any hour.
    pub hours: Vec<u8>,
    /// While a voter's disk is at least this full, in percent, expired segments are deleted regardless of `hours`. Space taken by
    /// files that are not the broker's does not count.
    pub disk_used: u8,
    /// If the disk of a voter stays at least this full, in percent, the oldest segment is deleted even if it has not
    /// expired.
    pub disk_forced: u8,
    /// If false, unexpired segments are never deleted for disk space, and sends fail once the disk is full.
    pub is_forced: bool,
    /// Messages that a consumer group has not consumed are kept for this additional time.
    pub unconsumed: Duration,
    /// While this is true nothing expires, whatever the other settings say. A restore sets it.
    pub is_paused: bool,
    /// Archived segments leave the disks at this age, or while the log exceeds this size.
    pub local_time: Option<Duration>,
    pub local_bytes: Option<u64>,
    /// If true, segments that are not archived are deleted whenever they would be without an archive.
    pub deletes_unarchived: bool,
}

impl Default for RetentionSettings {
    /// Returns RocketMQ's defaults, except that expired segments are deleted in any hour, and not only at four in the
    /// morning.
    fn default() -> Self {
        Self {
            time: Duration::from_secs(72 * 3600),
            bytes: None,
            hours: Vec::new(),
            disk_used: 75,
            disk_forced: 85,
            is_forced: true,
            unconsumed: Duration::ZERO,
            is_paused: false,
            local_time: None,
            local_bytes: None,
            deletes_unarchived: false,
        }
    }
}

impl RetentionSettings {
    /// Returns true if expired segments may be deleted at `now_ms`, in ms since the epoch.
    pub(crate) fn is_deletion_hour(&self, now_ms: i64) -> bool {
        let hour = now_ms.div_euclid(3_600_000).rem_euclid(24);
        self.hours.is_empty() || self.hours.iter().any(|named| i64::from(*named) == hour)
    }

    /// Returns the time for which a topic's messages are kept, for reports. Only an archive lets a topic's own
    /// time exceed the broker's.
    pub fn time_of(&self, topic: &Topic, has_archive: bool) -> Duration {
        topic.retention().filter(|time| has_archive || *time < self.time).unwrap_or(self.time)
    }

    /// Returns the shortest retention time of all topics.
    pub(crate) fn shortest_retention_time(&self, replica: &Replica) -> Duration {
        let topics = replica.state().topics.all();
        topics
            .iter()
            .filter_map(|topic| topic.retention())
            .chain(self.local_time)
            .fold(self.time, Duration::min)
    }
}

/// When the broker checks back with producers about transactions that are neither committed nor rolled back.
#[derive(Clone, Copy, Debug)]
pub struct TransactionCheckTimes {
    /// The first check takes place this long after the half message was stored, unless the message sets its own delay for
    /// the check.
    pub first: Duration,
    /// The time between further checks of an undecided transaction.
    pub interval: Duration,
}

#[derive(Clone, Copy, Debug)]
pub struct TransactionSettings {
    pub times: TransactionCheckTimes,
    /// A transaction is discarded after this many checks were sent to producers.
    pub checks_max: u32,
    /// It is also discarded if no producer can be asked for this long. No setting changes this time.
    pub unasked_time_max: Duration,
}

impl Default for TransactionSettings {
    /// Returns RocketMQ's defaults.
    fn default() -> Self {
        let times =
            TransactionCheckTimes { first: Duration::from_secs(6), interval: Duration::from_secs(30) };
        Self { times, checks_max: 15, unasked_time_max: Duration::from_secs(72 * 3600) }
    }
}

/// One setting of a group. Its flag, variable, help and documentation derive from this.
#[derive(Debug)]
pub struct GroupSetting {
    pub key: &'static str,
    /// The name in RocketMQ's configuration, and in the log.
    pub name: &'static str,
    pub meaning: &'static str,
    pub format: Format,
    field: fn(&mut DynamicConfig) -> &mut dyn Field,
}

impl GroupSetting {
    /// Returns the default as operators write it; nothing for a second key of a setting.
    pub fn default_text(&self) -> String {
        let value = self.get(&mut DynamicConfig::default());
        if self.is_first_key() { self.format.to_own(&value) } else { String::new() }
    }

    /// Converts an operator's text to the value that the group would report.
    ///
    /// # Errors
    /// The value is invalid. The error describes the valid ones.
    pub fn to_rocketmq(&self, text: &str) -> Result<String, String> {
        self.set(&mut DynamicConfig::default(), &self.format.to_rocketmq(text)?)
    }

    pub fn find(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }

    fn is_first_key(&self) -> bool {
        Self::find(self.name).is_some_and(|first| first.key == self.key)
    }

    fn get(&self, config: &mut DynamicConfig) -> String {
        (self.field)(config).get(&self.format)
    }

    fn set(&self, config: &mut DynamicConfig, value: &str) -> Result<String, String> {
        (self.field)(config).set(&self.format, value).map(|()| self.get(config))
    }
}

macro_rules! setting {
    ($key:literal, $name:literal, $($field:ident).+, $format:expr, $meaning:literal) => {
        GroupSetting {
            key: $key, name: $name, meaning: $meaning, format: $format, field: |all| &mut all.$($field).+,
        }
    };
}

/// The longest time in hours, which is over a thousand years.
const HOURS_MAX: u64 = 10_000_000;
const HOURS: Format = Time(HOUR_MS, 0..=HOURS_MAX);
const MS: Format = Number("MS", 1..=u64::MAX);
const COUNT: Format = Number("NUMBER", 1..=u32::MAX as u64);
const DISK_PERCENT: Format = Number("PERCENT", 10..=95);
const ANY_SIZE: Format = Size(0..=u64::MAX, "a number of bytes, 0 for no limit");
const ENTRY_SIZE: Format =
    Size(1..=FRAME_PAYLOAD_BYTES_MAX as u64, "a number of bytes from 1 to the largest size of a log entry");
const SWITCH: Format = Choice(&[("true", "true", 1), ("false", "false", 0)], "true or false");
const OPPOSITE_SWITCH: Format = Choice(&[("true", "false", 0), ("false", "true", 1)], "true or false");
const REQUEST_MODE: Format = Choice(&[("PULL", "PULL", 0), ("POP", "POP", 1)], "PULL or POP");
const PERMISSION: Format =
    Choice(&[("read", "4", 4), ("write", "2", 2), ("both", "6", 6)], "2 to write, 4 to read, 6 for both");

/// The settings that operators can change at run time, in the order of the help and the documentation.
#[rustfmt::skip]
pub static SETTINGS: &[GroupSetting] = &[
    setting!("retention_hours", "fileReservedTime", retention.time, Time(HOUR_MS, 1..=HOURS_MAX),
        "Messages are kept for at least this many hours, unless the disk is full or the log exceeds \
         `retention_bytes`"),
    setting!("retention_ms", "fileReservedTime", retention.time, Time(1, 1..=u64::MAX),
        "The retention time in milliseconds instead of hours. This setting is meant for short tests"),
    setting!("retention_bytes", "commitLogMaxBytes", retention.bytes, ANY_SIZE,
        "The largest size of the log, such as 500GiB. If the log grows beyond this size, its oldest files \
         (segments) are deleted. 0 means no limit"),
    setting!("local_retention_hours", "localReservedTime", retention.local_time, HOURS,
        "With an archive: the time after which archived segments are deleted from the local disks. With \
         0, the segments stay on the disks for `retention_hours`"),
    setting!("local_retention_bytes", "localLogMaxBytes", retention.local_bytes, ANY_SIZE,
        "With an archive: when the log is larger than this size, archived segments are deleted from the \
         local disks. 0 means no limit"),
    setting!("delete_unarchived", "deleteUnarchivedEnable", retention.deletes_unarchived, SWITCH,
        "Delete old log files (segments) even if they are not archived yet. If this setting is off, a \
         segment is kept until it is archived, even if the disks fill up and sends are refused"),
    setting!("delete_when", "deleteWhen", retention.hours, HoursOfDay,
        "The hours of the day (UTC) at which expired messages are deleted, such as `04` or `04;16`. If this \
         is not set, they are deleted at any time"),
    setting!("disk_max_used", "diskMaxUsedSpaceRatio", retention.disk_used, DISK_PERCENT,
        "If a disk is at least this full, expired messages are deleted at once, regardless of `delete_when`"),
    setting!("disk_clean_forcibly", "diskSpaceCleanForciblyRatio", retention.disk_forced, DISK_PERCENT,
        "If a disk is at least this full, the oldest messages are deleted even though they have not expired"),
    setting!("no_forced_cleaning", "cleanFileForciblyEnable", retention.is_forced, OPPOSITE_SWITCH,
        "When the disk is full, refuse new messages instead of deleting old ones early. To get this \
         behaviour, RocketMQ needs cleanFileForciblyEnable=false"),
    setting!("expiry_paused", "expiryPaused", retention.is_paused, SWITCH,
        "Do not delete anything automatically, even on a full disk. This applies to messages, to open \
         transactions and to unused consumer groups. A restore or a forced recovery turns this setting on"),
    setting!("retain_unconsumed_hours", "unconsumedReservedTime", retention.unconsumed, HOURS,
        "If a consumer group has not consumed a message, keep the message for this many hours beyond the \
         retention time. The message is deleted anyway if the log exceeds `retention_bytes` or a disk is \
         too full"),
    setting!("auto_create_topics", "autoCreateTopicEnable", auto_create_topic, SWITCH,
        "When a producer sends a message to a topic that does not exist, create the topic automatically"),
    setting!("auto_create_groups", "autoCreateSubscriptionGroup", auto_create_group, SWITCH,
        "Create a consumer group automatically when its first consumer connects"),
    setting!("permission", "brokerPermission", permission, PERMISSION,
        "Whether clients may read, write or do both, in all topics. RocketMQ uses numbers for this \
         setting: 4 for read, 2 for write and 6 for both"),
    setting!("max_message_size", "maxMessageSize", message_bytes, ENTRY_SIZE,
        "The largest body of a message or of a whole batch, up to 8MiB"),
    setting!("busy_after_ms", "osPageCacheBusyTimeOutMills", busy_after, MS,
        "If a send has been waiting this long to be stored, the broker counts as overloaded and refuses \
         new sends"),
    setting!("backlog_read_percent", "backlogReadPercent", backlog_read_percent, Number("PERCENT", 1..=100),
        "Limits the consumers that are far behind, while producers send more than 4 MiB/s. The value is \
         the percentage of the time during which these consumers may read. 100 means no limit"),
    setting!("timer_max_delay_seconds", "timerMaxDelaySec", timer_delay_max,
        Seconds(1..=TIMER_DELAY_MAX.as_secs()),
        "The longest delay that a producer can request by setting a delivery time. You can set this limit \
         to at most 366 days"),
    setting!("transaction_timeout_ms", "transactionTimeOut", transactions.times.first,
        Number("MS", 0..=u64::MAX),
        "The time after which a producer is asked for the outcome of an open transaction, unless the \
         message sets another time"),
    setting!("transaction_check_interval_ms", "transactionCheckInterval", transactions.times.interval, MS,
        "The time that the broker waits before it asks the producer again about an open transaction"),
    setting!("transaction_check_max", "transactionCheckMax", transactions.checks_max,
        Number("TIMES", 0..=u32::MAX as u64),
        "How many times the broker asks for the outcome of an open transaction. A check counts only if it was \
         sent to a producer. After the last check, the transaction's message is moved to \
         `TRANS_CHECK_MAX_TIME_TOPIC`"),
    setting!("reject_transactions", "rejectTransactionMessage", rejects_transactions, SWITCH,
        "Refuse transactional messages"),
    setting!("check_message_types", "enableTopicMessageTypeCheck", checks_message_types, SWITCH,
        "Refuse a message whose type differs from the type in its topic's attribute `message.type`"),
    setting!("rocketmq_limits", "rocketmqLimits", has_rocketmq_limits, SWITCH,
        "Use RocketMQ's stricter limits, so that your applications can also run on RocketMQ. The limits \
         apply to properties, delays, pulls and invisible times (how long a popped message is hidden from \
         other consumers)"),
    setting!("request_mode", "defaultMessageRequestMode", pops_by_default, REQUEST_MODE,
        "Whether consumers use pull or pop by default. This setting applies only to consumers that let \
         the broker assign their queues. `raftmq group mode` overrides the setting for one consumer group \
         and topic"),
    setting!("store_replies", "storeReplyMessageEnable", stores_replies, SWITCH,
        "In request-reply messaging, store each reply in the log in addition to passing it to the requester"),
    setting!("trace", "traceOn", trace_on, SWITCH,
        "Let clients that have tracing enabled send traces"),
    setting!("max_topics", "maxTopicCount", tables.topics, COUNT,
        "The largest number of topics, including the retry topic of each consumer group"),
    setting!("max_groups", "maxSubscriptionGroupCount", tables.groups, COUNT,
        "The largest number of consumer groups"),
    setting!("max_offsets", "maxConsumerOffsetCount", tables.offsets, COUNT,
        "The maximum number of consumer offsets that the broker stores in total. Each consumer group has \
         one offset for each queue that it reads"),
    setting!("max_children", "maxLmqConsumeQueueNum", tables.children, COUNT,
        "The largest number of lite topics and light queues together"),
    setting!("max_lite_subscriptions", "maxLiteSubscriptionCount", tables.lite_subscriptions, COUNT,
        "The largest number of subscriptions to lite topics, of all clients together"),
    setting!("unused_group_hours", "unusedGroupReservedTime", unused_group_retention, HOURS,
        "Delete a consumer group that has been unused for this many hours. A consumer group is kept if it \
         has a lag, dead letters or changed settings. 0 turns the deletion off"),
];

impl DynamicConfig {
    /// Returns the names and values of all settings, in RocketMQ's notation.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, String)> {
        let mut copy = self.clone();
        SETTINGS.iter().filter(|row| row.is_first_key()).map(move |row| (row.name, row.get(&mut copy)))
    }

    /// Changes the setting that RocketMQ calls `name`. Returns its value in a form that every release reads.
    ///
    /// # Errors
    /// The setting does not exist or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<String, Error> {
        let invalid = |values| Error::Setting { name: name.to_owned(), values };
        let setting = GroupSetting::find(name).ok_or_else(|| invalid("nothing that can be set".into()))?;
        setting.set(self, value).map_err(invalid)
    }
}

/// Combines the replicated settings with those that this member was started with.
pub(crate) struct DynamicConfigStore {
    overrides: Arc<ConfigOverrides>,
    startup_config: DynamicConfig,
    /// The current values, and the version of `overrides` from which they were computed.
    cached: RwLock<(u64, Arc<DynamicConfig>)>,
}

impl DynamicConfigStore {
    /// `overrides` is the replicated table. `startup_config` has the values of settings that are not in it.
    pub(crate) fn new(overrides: Arc<ConfigOverrides>, startup_config: DynamicConfig) -> Self {
        let cached = RwLock::new((u64::MAX, Arc::new(startup_config.clone())));
        Self { overrides, startup_config, cached }
    }

    /// Returns a number that changes whenever a setting changes.
    pub(crate) fn version(&self) -> u64 {
        self.overrides.version()
    }

    /// Returns the current values of all settings.
    pub(crate) fn current(&self) -> Arc<DynamicConfig> {
        // The version is read before the table of settings. If the table changes in between, the next call computes the
        // values again.
        let version = self.version();
        {
            let cached = self.cached.read();
            if cached.0 == version {
                return cached.1.clone();
            }
        }
        let mut config = self.startup_config.clone();
        for ConfigOverride { name, value } in self.overrides.all().iter().map(|setting| &**setting) {
            // Unknown settings are ignored: they may have been set by a member that runs a later release.
            let _ = config.set(name, value);
        }
        let config = Arc::new(config);
        *self.cached.write() = (version, config.clone());
        config
    }

    /// Sets the given (name, value) pairs atomically, in one log entry.
    ///
    /// # Errors
    /// A setting does not exist, a value is invalid, or this member is not the leader. No setting is changed then.
    pub(crate) async fn change_settings(
        &self,
        replica: &Arc<Replica>,
        requested: &[(&str, &str)],
    ) -> Result<(), Error> {
        let mut trial = self.startup_config.clone();
        let mut commands = Vec::new();
        for &(name, value) in requested {
            let value = trial.set(name, value)?;
            commands.push(ConfigOverrideCommand::Put(ConfigOverride { name: name.into(), value }));
        }
        if let Some(change) = Change::from_commands::<ConfigOverrides>(commands)? {
            // This change is accepted even on a full disk, because a shorter retention time can free space.
            Leadership::current(replica)?
                .write(Entry::Change(Purpose::FreeingSpace, change))
                .in_time()
                .await?;
        }
        Ok(())
    }
}
