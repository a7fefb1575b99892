//! The command-line flags of all settings, and `--config`.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::assignment::{Assignment, Origin};
use super::settings::{SETTINGS, SWITCH, Scope, Setting};

/// The settings that the command line gives. Their values are not checked yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct SettingFlags {
    pub(super) file: Option<PathBuf>,
    pub(super) assignments: Vec<Assignment>,
}

impl SettingFlags {
    /// Returns the flags that only name a file.
    pub(crate) fn of_file(file: PathBuf) -> Self {
        Self { file: Some(file), assignments: Vec::new() }
    }
}

fn flag_of(setting: &Setting) -> Arg {
    let heading = match setting.scope {
        Scope::Node => "Settings of this node",
        Scope::Fixed => "Settings of the broker group that cannot change after its creation",
        Scope::Group => "Settings of the broker group (a value from `raftmq settings set` takes precedence)",
    };
    let help = match setting.default {
        "" | "false" => setting.meaning.to_owned(),
        default => format!("{} [default: {default}]", setting.meaning),
    };
    let flag =
        Arg::new(setting.key).long(setting.flag()).value_name(setting.unit).help(help).help_heading(heading);
    let flag = flag.value_parser(value_parser!(OsString)).allow_negative_numbers(true);
    match (setting.key, setting.unit) {
        ("group", _) => flag.action(ArgAction::Append),
        (_, SWITCH) => flag.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => flag,
    }
}

impl clap::Args for SettingFlags {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new("config").long("config").value_name("FILE").value_parser(value_parser!(PathBuf)).help(
            "A file with settings. Flags override RAFTMQ_* variables, and variables override the file. If \
             you give neither this flag nor --dir, the file is raftmq.toml in the current directory or in \
             /etc/raftmq",
        );
        command.arg(file).args(SETTINGS.iter().map(flag_of))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for SettingFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let assignment = |setting: &'static Setting| {
            let values: Vec<OsString> = matches.get_many(setting.key)?.cloned().collect();
            Some(Assignment {
                setting,
                value: values.join(OsStr::new(setting.separator)),
                origin: Origin::Flag,
            })
        };
        Ok(Self {
            file: matches.get_one("config").cloned(),
            assignments: SETTINGS.iter().filter_map(assignment).collect(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
