//! Settings that operators change at run time. They are replicated through the Raft log, so all members have the same
//! values. A replicated value overrides the one that a member was started with.
//!
//! To add a setting, add a field to [`DynamicConfig`] and an entry to [`SETTINGS`]. Its row in `src/config/settings.rs` gives it a
//! key, a flag and a description.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raftmq_raft::Change;

use crate::error::Error;
use crate::limits::{TIMER_DELAY_MAX, TableLimits};
use crate::perm;
use crate::replica::Replica;
use crate::state::{ConfigOverride, ConfigOverrideCommand, ConfigOverrides};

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
        }
    }
}

impl RetentionSettings {
    /// Returns true if expired segments may be deleted at `now_ms`, in ms since the epoch.
    pub(crate) fn is_deletion_hour(&self, now_ms: i64) -> bool {
        let hour = now_ms.div_euclid(3_600_000).rem_euclid(24);
        self.hours.is_empty() || self.hours.iter().any(|named| i64::from(*named) == hour)
    }

    /// Returns the shortest retention time of all topics.
    pub(crate) fn shortest_retention_time(&self, replica: &Replica) -> Duration {
        let topics = replica.state().topics.all();
        topics.iter().filter_map(|topic| topic.retention()).chain([self.time]).min().unwrap_or(self.time)
    }
}

/// Parses hours of the day in RocketMQ's format, such as `04` or `04;16`.
pub fn parse_hours(text: &str) -> Option<Vec<u8>> {
    let hours = text.split(';').map(str::trim).filter(|hour| !hour.is_empty());
    hours.map(|hour| hour.parse().ok().filter(|hour| *hour < 24)).collect()
}

/// Parses a duration such as `72h`, `90s`, `30m`, `7d` or `1500ms`. A number without a unit means hours.
fn parse_time(text: &str) -> Option<Duration> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit_ms = match &text[digits.len()..] {
        "ms" => 1,
        "s" => 1000,
        "m" => 60_000,
        "" | "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit_ms).map(Duration::from_millis)
}

/// Formats a time as a number of hours, as RocketMQ's tools expect it, or in ms if it is not a whole number of hours.
fn format_time(time: Duration) -> String {
    let ms = time.as_millis();
    if ms.is_multiple_of(3_600_000) { (ms / 3_600_000).to_string() } else { format!("{ms}ms") }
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
    /// A transaction is discarded after this many checks.
    pub checks_max: u32,
}

impl Default for TransactionSettings {
    /// Returns RocketMQ's defaults.
    fn default() -> Self {
        let times =
            TransactionCheckTimes { first: Duration::from_secs(6), interval: Duration::from_secs(30) };
        Self { times, checks_max: 15 }
    }
}

/// The name of one setting, with the functions that format and parse its value.
struct SettingSpec {
    /// The name of the setting in RocketMQ's configuration.
    name: &'static str,
    /// Describes the accepted values, for error messages.
    values: &'static str,
    get: fn(&DynamicConfig) -> String,
    /// Parses and sets the value. Returns `None` if the value is invalid.
    set: fn(&mut DynamicConfig, &str) -> Option<()>,
}

/// Describes the valid values of a boolean setting.
const BOOL_VALUES: &str = "true or false";
/// Describes the valid values of a duration setting.
const MS_VALUES: &str = "a number of ms above 0";

macro_rules! setting {
    ($name:literal, $values:expr, $($field:ident).+) => {
        SettingSpec {
            name: $name,
            values: $values,
            get: |config| config.$($field).+.to_string(),
            set: |config, value| {
                config.$($field).+ = value.to_ascii_lowercase().parse().ok()?;
                Some(())
            },
        }
    };
    ($name:literal, in ms, $($field:ident).+) => {
        SettingSpec {
            name: $name,
            values: MS_VALUES,
            get: |config| config.$($field).+.as_millis().to_string(),
            set: |config, value| {
                let ms = value.parse().ok().filter(|ms| *ms > 0)?;
                config.$($field).+ = Duration::from_millis(ms);
                Some(())
            },
        }
    };
    ($name:literal, in entries, $($field:ident).+) => {
        SettingSpec {
            name: $name,
            values: "a number above 0",
            get: |config| config.$($field).+.to_string(),
            set: |config, value| {
                config.$($field).+ = value.parse::<u32>().ok().filter(|entries| *entries > 0)? as usize;
                Some(())
            },
        }
    };
    ($name:literal, in percent, $($field:ident).+) => {
        SettingSpec {
            name: $name,
            values: "a number of percent from 10 to 95",
            get: |config| config.$($field).+.to_string(),
            set: |config, value| {
                config.$($field).+ = value.parse().ok().filter(|percent| (10..=95).contains(percent))?;
                Some(())
            },
        }
    };
}

/// The settings that operators can change at run time.
static SETTINGS: [SettingSpec; 27] = [
    setting!("autoCreateTopicEnable", BOOL_VALUES, auto_create_topic),
    setting!("autoCreateSubscriptionGroup", BOOL_VALUES, auto_create_group),
    SettingSpec {
        name: "brokerPermission",
        values: "2 to write, 4 to read, 6 for both",
        get: |config| config.permission.to_string(),
        set: |config, value| {
            let is_one = |bits: &u32| [perm::WRITE, perm::READ, perm::READ | perm::WRITE].contains(bits);
            config.permission = value.parse().ok().filter(is_one)?;
            Some(())
        },
    },
    SettingSpec {
        name: "maxMessageSize",
        values: "a number of bytes from 1 to the largest size of a log entry",
        get: |config| config.message_bytes.to_string(),
        set: |config, value| {
            let is_one = |bytes: &usize| (1..=raftmq_store::FRAME_PAYLOAD_BYTES_MAX).contains(bytes);
            config.message_bytes = value.parse().ok().filter(is_one)?;
            Some(())
        },
    },
    SettingSpec {
        name: "timerMaxDelaySec",
        values: "a number of seconds from 1 to 31622400, which is 366 days",
        get: |config| config.timer_delay_max.as_secs().to_string(),
        set: |config, value| {
            let seconds = value.parse().ok().filter(|own| (1..=TIMER_DELAY_MAX.as_secs()).contains(own))?;
            config.timer_delay_max = Duration::from_secs(seconds);
            Some(())
        },
    },
    setting!("rejectTransactionMessage", BOOL_VALUES, rejects_transactions),
    setting!("enableTopicMessageTypeCheck", BOOL_VALUES, checks_message_types),
    SettingSpec {
        name: "defaultMessageRequestMode",
        values: "PULL or POP",
        get: |config| if config.pops_by_default { "POP" } else { "PULL" }.to_owned(),
        set: |config, value| {
            config.pops_by_default =
                ["PULL", "POP"].iter().position(|mode| mode.eq_ignore_ascii_case(value))? == 1;
            Some(())
        },
    },
    setting!("storeReplyMessageEnable", BOOL_VALUES, stores_replies),
    setting!("traceOn", BOOL_VALUES, trace_on),
    setting!("osPageCacheBusyTimeOutMills", in ms, busy_after),
    SettingSpec {
        name: "backlogReadPercent",
        values: "a number of percent from 1 to 100",
        get: |config| config.backlog_read_percent.to_string(),
        set: |config, value| {
            config.backlog_read_percent = value.parse().ok().filter(|percent| (1..=100).contains(percent))?;
            Some(())
        },
    },
    SettingSpec {
        name: "transactionTimeOut",
        values: "a number of ms",
        get: |config| config.transactions.times.first.as_millis().to_string(),
        set: |config, value| {
            config.transactions.times.first = Duration::from_millis(value.parse().ok()?);
            Some(())
        },
    },
    setting!("transactionCheckInterval", in ms, transactions.times.interval),
    setting!("transactionCheckMax", "a number", transactions.checks_max),
    SettingSpec {
        name: "fileReservedTime",
        values: "a number of hours above 0, or a time like 90s, 30m, 7d",
        get: |config| format_time(config.retention.time),
        set: |config, value| {
            config.retention.time = parse_time(value).filter(|time| !time.is_zero())?;
            Some(())
        },
    },
    SettingSpec {
        name: "unconsumedReservedTime",
        values: "the additional time for unconsumed messages: a number of hours, or a time like 90s, 30m, 7d",
        get: |config| format_time(config.retention.unconsumed),
        set: |config, value| {
            config.retention.unconsumed = parse_time(value)?;
            Some(())
        },
    },
    setting!("expiryPaused", BOOL_VALUES, retention.is_paused),
    setting!("cleanFileForciblyEnable", BOOL_VALUES, retention.is_forced),
    SettingSpec {
        name: "commitLogMaxBytes",
        values: "a number of bytes, 0 for any",
        get: |config| config.retention.bytes.unwrap_or(0).to_string(),
        set: |config, value| {
            config.retention.bytes = Some(value.parse().ok()?).filter(|bytes| *bytes > 0);
            Some(())
        },
    },
    SettingSpec {
        name: "deleteWhen",
        values: "hours of the day in UTC like 04 or 04;16, or nothing for all",
        get: |config| {
            config.retention.hours.iter().map(|hour| format!("{hour:02}")).collect::<Vec<_>>().join(";")
        },
        set: |config, value| {
            config.retention.hours = parse_hours(value)?;
            Some(())
        },
    },
    setting!("diskMaxUsedSpaceRatio", in percent, retention.disk_used),
    setting!("diskSpaceCleanForciblyRatio", in percent, retention.disk_forced),
    setting!("maxTopicCount", in entries, tables.topics),
    setting!("maxSubscriptionGroupCount", in entries, tables.groups),
    setting!("maxConsumerOffsetCount", in entries, tables.offsets),
    SettingSpec {
        name: "unusedGroupReservedTime",
        values: "the time until an unused group is deleted: a number of hours, or a time like 30m, 7d; 0 for never",
        get: |config| format_time(config.unused_group_retention.unwrap_or_default()),
        set: |config, value| {
            config.unused_group_retention = Some(parse_time(value)?).filter(|time| !time.is_zero());
            Some(())
        },
    },
];

impl DynamicConfig {
    /// Returns the names and values of all settings, in RocketMQ's notation.
    pub fn values(&self) -> impl Iterator<Item = (&'static str, String)> {
        SETTINGS.iter().map(|spec| (spec.name, (spec.get)(self)))
    }

    /// Changes the setting that RocketMQ calls `name`.
    ///
    /// # Errors
    /// The setting does not exist or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let spec = SETTINGS.iter().find(|spec| spec.name == name);
        let values = spec.map_or("nothing that can be set", |spec| spec.values);
        spec.and_then(|spec| (spec.set)(self, value))
            .ok_or_else(|| Error::Setting { name: name.to_owned(), values })
    }
}

/// Combines the replicated settings with those that this member was started with.
pub struct DynamicConfigStore {
    overrides: Arc<ConfigOverrides>,
    startup_config: DynamicConfig,
    /// The current values, and the version of `overrides` from which they were computed.
    cached: RwLock<(u64, Arc<DynamicConfig>)>,
}

impl DynamicConfigStore {
    /// `overrides` is the replicated table. `startup_config` has the values of settings that are not in it.
    pub fn new(overrides: Arc<ConfigOverrides>, startup_config: DynamicConfig) -> Self {
        let cached = RwLock::new((u64::MAX, Arc::new(startup_config.clone())));
        Self { overrides, startup_config, cached }
    }

    /// Returns a number that changes whenever a setting changes.
    pub fn version(&self) -> u64 {
        self.overrides.version()
    }

    /// Returns the current values of all settings.
    pub fn current(&self) -> Arc<DynamicConfig> {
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

    pub fn has_setting(name: &str) -> bool {
        SETTINGS.iter().any(|spec| spec.name == name)
    }

    /// Sets the given (name, value) pairs atomically, in one log entry.
    ///
    /// # Errors
    /// A setting does not exist, a value is invalid, or this member is not the leader. No setting is changed then.
    pub async fn change_settings(&self, replica: &Replica, requested: &[(&str, &str)]) -> Result<(), Error> {
        let mut trial = self.startup_config.clone();
        requested.iter().try_for_each(|(name, value)| trial.set(name, value))?;
        let settings = requested
            .iter()
            .map(|(name, value)| ConfigOverride { name: (*name).into(), value: (*value).into() });
        match Change::from_commands::<ConfigOverrides>(settings.map(ConfigOverrideCommand::Put))? {
            // This proposal is accepted even on a full disk, because a shorter retention time can free space.
            Some(change) => replica.propose_freeing_space(replica.leader_term()?, change).await.map(drop),
            None => Ok(()),
        }
    }
}
