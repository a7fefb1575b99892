//! Combines defaults, the file, the environment and flags into a node's settings, and checks that they fit together.

#![expect(clippy::disallowed_methods, reason = "the settings are read before the world is created")]

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::assignment::{Assignment, ConfigError, Origin};
use super::broker_args::BrokerArgs;
use super::catalog;
use super::file;
use super::flags::SettingFlags;
use super::settings::{CONFLICTS, SETTINGS, Setting};
use crate::security::CLIENT_VARIABLE_PREFIX;

/// The environment variable that stands for `--config`.
const FILE_VARIABLE: &str = "RAFTMQ_CONFIG";
/// The topics and the groups that `raftmq dev` creates.
pub(crate) const DEV_VARIABLES: [&str; 2] = ["RAFTMQ_DEV_TOPICS", "RAFTMQ_DEV_GROUPS"];
/// The files that are tried, in this order, if neither a file nor the data directory is named.
const DEFAULT_FILES: [&str; 2] = ["raftmq.toml", "/etc/raftmq/raftmq.toml"];
/// The longest election timeout that members accept, in ms.
const ELECTION_MS_MAX: u64 = 60_000;
/// A group's share of the archive's cache has to hold some of the largest messages.
pub(crate) const CACHE_SHARE_BYTES_MIN: usize = 16 << 20;

/// All values that were given to settings, before they are checked.
#[derive(Debug)]
pub(crate) struct Sources {
    file: Option<PathBuf>,
    /// The assignments, from the lowest precedence to the highest.
    assignments: Vec<Assignment>,
    /// The problems of the file's lines that are no assignments.
    problems: Vec<String>,
}

/// The settings of a node, with the origin of each value.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) args: BrokerArgs,
    pub(crate) file: Option<PathBuf>,
    /// The assignments that apply, in the order of the settings.
    pub(crate) effective: Vec<Assignment>,
    /// The assignments of an operator that do not apply, each with the one that takes precedence.
    pub(crate) overridden: Vec<(Assignment, Assignment)>,
}

impl Sources {
    /// Uses the command line alone, as tests and the simulator do.
    pub(crate) fn of_flags(flags: SettingFlags) -> Self {
        Self { file: None, assignments: flags.assignments, problems: Vec::new() }
    }

    /// Reads the environment and the file as well. With `has_default_file`, a file in one of the usual places is used if needed.
    pub(crate) fn read(flags: SettingFlags, has_default_file: bool) -> Result<Self, ConfigError> {
        Self::read_with(flags, has_default_file, |name| std::env::var_os(name))
    }

    pub(super) fn read_with(
        flags: SettingFlags,
        has_default_file: bool,
        variable: impl Fn(&str) -> Option<OsString>,
    ) -> Result<Self, ConfigError> {
        // Templates of containers often define variables and leave them empty.
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let of_variable = |setting: &'static Setting| {
            Some(Assignment { setting, value: variable(&setting.variable())?, origin: Origin::Environment })
        };
        let given: Vec<_> = SETTINGS.iter().filter_map(of_variable).chain(flags.assignments).collect();
        let needs_file = has_default_file && given.iter().all(|given| given.setting.key != "dir");
        let default_file =
            || DEFAULT_FILES.into_iter().map(Path::new).find(|path| needs_file && path.exists());
        let named_file = flags.file.or_else(|| variable(FILE_VARIABLE).map(PathBuf::from));
        let file = named_file.or_else(|| default_file().map(Path::to_owned));
        let (mut assignments, problems) = file.as_deref().map(file::read).transpose()?.unwrap_or_default();
        assignments.extend(given);
        Ok(Self { file, assignments, problems })
    }

    /// Returns the value of the setting with this key, unless it has only its usual default.
    pub(crate) fn value(&self, key: &str) -> Option<&OsString> {
        self.assignments.iter().rev().find(|given| given.setting.key == key).map(|given| &given.value)
    }

    /// Gives the setting with this key another default.
    pub(crate) fn set_default(&mut self, key: &str, value: impl Into<OsString>) {
        let setting = Setting::find(key).expect("the caller names a setting");
        self.assignments.insert(0, Assignment { setting, value: value.into(), origin: Origin::Default });
    }

    /// Chooses the value of each setting.
    ///
    /// # Errors
    /// Values are invalid, missing or contradict each other. The error has all problems that were found.
    pub(crate) fn resolve(self) -> Result<Config, ConfigError> {
        let Self { file, assignments, mut problems } = self;
        // Overridden values are checked too, so that a mistake does not wait for the day on which a flag is removed.
        problems.extend(assignments.iter().filter_map(|given| given.apply(&mut BrokerArgs::unset()).err()));
        ConfigError::check(problems)?;
        let defaults = SETTINGS.iter().filter(|setting| !setting.default.is_empty());
        let defaults = defaults.map(|setting| Assignment {
            setting,
            value: setting.default.into(),
            origin: Origin::Default,
        });
        let (effective, overridden) = choose(defaults.chain(assignments))?;
        let mut args = BrokerArgs::unset();
        effective.iter().try_for_each(|assignment| assignment.apply(&mut args))?;
        args.described = catalog::describe_all(&effective);
        let config = Config { args, file, effective, overridden };
        ConfigError::check(config.missing_settings())?;
        ConfigError::check(config.contradictions())?;
        Ok(config)
    }
}

type Overridden = Vec<(Assignment, Assignment)>;

/// Returns the assignments that apply, and the others. `assignments` must go from the lowest precedence to the highest.
fn choose(
    assignments: impl Iterator<Item = Assignment>,
) -> Result<(Vec<Assignment>, Overridden), ConfigError> {
    let (mut effective, mut overridden, mut problems) = (Vec::<Assignment>::new(), Vec::new(), Vec::new());
    for new in assignments {
        let excludes = |old: &Assignment| {
            let keys = (old.setting.key, new.setting.key);
            let is_pair = CONFLICTS.contains(&keys) || CONFLICTS.contains(&(keys.1, keys.0));
            is_pair && old.is_active() && new.is_active()
        };
        for old in effective.extract_if(.., |old| old.setting.key == new.setting.key || excludes(old)) {
            if old.origin == Origin::Default {
                continue;
            }
            // A group that is left out would stop serving its clients, so that takes more than a flag for something else.
            let drops_groups = old.setting.key == "group" && new.setting.key != "group";
            if old.origin.precedence() == new.origin.precedence() || drops_groups {
                problems.push(format!("{new} cannot be used with {old}: remove one of the two"));
            }
            overridden.push((old, new.clone()));
        }
        effective.push(new);
    }
    ConfigError::check(problems)?;
    effective.sort_by_key(|given| SETTINGS.iter().position(|setting| setting.key == given.setting.key));
    Ok((effective, overridden))
}

impl Config {
    fn assignment(&self, key: &str) -> Option<&Assignment> {
        self.effective.iter().find(|given| given.setting.key == key)
    }

    /// Describes the place and the value of a setting.
    fn describe(&self, key: &str) -> String {
        self.assignment(key).map_or_else(|| key.to_owned(), Assignment::to_string)
    }

    fn missing_settings(&self) -> Vec<String> {
        let place =
            self.file.as_ref().map_or("a file (--config)".to_owned(), |file| file.display().to_string());
        let required = [("id", "1"), ("dir", "/var/lib/raftmq"), ("peers", "1=127.0.0.1:10912")];
        let is_missing = |key: &str| {
            self.assignment(key).is_none() && (key != "peers" || self.args.join_addresses().is_empty())
        };
        let missing = required.into_iter().filter(|(key, _)| is_missing(key));
        missing
            .map(|(key, example)| {
                format!("{key} is not set: add it to {place}, or pass a flag such as --{key} {example}")
            })
            .collect()
    }

    fn contradictions(&self) -> Vec<String> {
        let BrokerArgs { heartbeat_ms, election_ms: (election_min, election_max), .. } = self.args;
        let mut problems = Vec::new();
        if election_min < 2 * heartbeat_ms {
            let (election, heartbeat) = (self.describe("election_ms"), self.describe("heartbeat_ms"));
            problems.push(format!(
                "{election} does not fit {heartbeat}: the election timeout must be as long as at least two \
                 heartbeats"
            ));
        }
        if election_max > ELECTION_MS_MAX {
            problems.push(format!("{}: expected at most {ELECTION_MS_MAX} ms", self.describe("election_ms")));
        }
        let BrokerArgs { listen, raft, admin, namesrv_listen, .. } = self.args;
        let mut addresses = vec![("listen", listen), ("raft", raft), ("admin", admin)];
        addresses.extend(namesrv_listen.map(|address| ("namesrv_listen", address)));
        for (at, (key, address)) in addresses.iter().enumerate() {
            if let Some((other, _)) = addresses[..at].iter().find(|(_, other)| share_port(*address, *other)) {
                let (own, other) = (self.describe(key), self.describe(other));
                problems
                    .push(format!("{own} has the same port as {other}: choose another port for one of them"));
            }
        }
        problems.extend(self.archive_contradiction());
        problems
    }

    fn archive_contradiction(&self) -> Option<String> {
        if self.args.archive.as_ref()?.is_within(&self.args.dir) {
            let archive = self.describe("archive");
            return Some(format!(
                "{archive} is inside the data directory, so the archive would be lost together with the \
                 data directory: name a bucket, or a directory that all members share"
            ));
        }
        (self.args.archive_cache_share() < CACHE_SHARE_BYTES_MIN).then(|| {
            let cache = self.describe("archive_cache_bytes");
            format!("{cache}: expected at least {}MiB for each broker group", CACHE_SHARE_BYTES_MIN >> 20)
        })
    }
}

/// Returns true if one process cannot listen on both addresses.
fn share_port(a: SocketAddr, b: SocketAddr) -> bool {
    let has_wildcard = a.is_ipv4() == b.is_ipv4() && (a.ip().is_unspecified() || b.ip().is_unspecified());
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || has_wildcard)
}

/// Describes the environment variables that resemble those of settings, but have no effect. They are no errors, because
/// Kubernetes and scripts define variables with the same prefix.
pub(crate) fn unknown_variables() -> Vec<String> {
    let describe = |name: String| {
        let key = name.strip_prefix("RAFTMQ_").filter(|_| {
            name != FILE_VARIABLE
                && !name.starts_with(CLIENT_VARIABLE_PREFIX)
                && !DEV_VARIABLES.contains(&&*name)
                && !name.contains("_PORT")
        })?;
        let near = if key.starts_with("DEV_") {
            DEV_VARIABLES.join(" or ")
        } else {
            Setting::nearest(key)?.variable()
        };
        (near != name)
            .then(|| format!("{name} has no effect, because there is no such setting; did you mean {near}?"))
    };
    std::env::vars_os().filter_map(|(name, _)| describe(name.into_string().ok()?)).collect()
}
