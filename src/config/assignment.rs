//! A value that is given to a setting, with the place where it was given.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use super::broker_args::{BrokerArgs, GroupValue};
use super::settings::{SWITCH, Setting, Target};
use crate::storage::place::Place;

/// Errors repeat at most this many characters of a user's text.
const QUOTED_CHARS_MAX: usize = 200;
/// An error lists at most this many problems.
const PROBLEMS_MAX: usize = 20;

/// The place where a value was given. A later variant takes precedence over an earlier one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Default,
    File { path: PathBuf, line: usize },
    Environment,
    Flag,
}

impl Origin {
    pub(super) fn precedence(&self) -> u8 {
        match self {
            Self::Default => 0,
            Self::File { .. } => 1,
            Self::Environment => 2,
            Self::Flag => 3,
        }
    }
}

/// A value for a setting. The items of a list are joined by the setting's separator.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) setting: &'static Setting,
    pub(crate) value: OsString,
    pub(crate) origin: Origin,
}

impl Assignment {
    /// Stores the value in `args`.
    ///
    /// # Errors
    /// The value is invalid. The error names the place, the value and what was expected.
    pub(super) fn apply(&self, args: &mut BrokerArgs) -> Result<(), String> {
        match self.setting.target {
            Target::Text(store) => store(args, self.text()?).map_err(|expected| self.error(&expected)),
            Target::Path(_) if self.value.is_empty() => Err(self.error("a path")),
            Target::Path(store) => {
                store(args, self.path()?);
                Ok(())
            }
            Target::Place(store) => self.place().map(|place| store(args, place)),
            Target::Group(_) => {
                let value = self.group_value()?;
                if !value.is_initial {
                    args.dynamic_config.set(value.name, &value.value).map_err(|error| error.to_string())?;
                }
                args.group_values.extend((self.origin != Origin::Default).then_some(value));
                Ok(())
            }
        }
    }

    /// Converts the value of a group's setting to RocketMQ's notation.
    ///
    /// # Errors
    /// The value is invalid, or the setting cannot change while a group runs.
    pub(crate) fn group_value(&self) -> Result<GroupValue, String> {
        let Setting { key, rocketmq: name, target: Target::Group(row), .. } = self.setting else {
            return Err(format!(
                "{} cannot change while a node runs: set it in the node's file or flags",
                self.setting.key
            ));
        };
        let text = self.text()?;
        let value = row.to_rocketmq(text).map_err(|expected| self.error(&expected))?;
        // A valid value has no quotes in it.
        let is_one_word = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric());
        let quote = if is_one_word { "" } else { "'" };
        let command = format!("raftmq settings set {key} {quote}{text}{quote}");
        let is_initial = matches!(self.origin, Origin::File { .. });
        Ok(GroupValue { name, value, is_initial, assignment: self.to_string(), command })
    }

    fn text(&self) -> Result<&str, String> {
        self.value.to_str().ok_or_else(|| self.error("text in UTF-8"))
    }

    /// Returns the value as a path. In a file, a relative path starts at the file's directory.
    fn path(&self) -> Result<PathBuf, String> {
        let Origin::File { path: file, .. } = &self.origin else { return Ok(self.value.clone().into()) };
        if self.value.as_encoded_bytes().starts_with(b"~/") {
            return Err(self.error("a full path, because only a shell expands ~"));
        }
        Ok(file.parent().unwrap_or(Path::new("")).join(&self.value))
    }

    fn place(&self) -> Result<Place, String> {
        let text = self.text()?;
        let full = if text.is_empty() || Place::is_url(text) { PathBuf::from(text) } else { self.path()? };
        Place::parse(&full.to_string_lossy()).map_err(|expected| {
            Self { value: Place::without_login(text).into(), ..self.clone() }.error(expected)
        })
    }

    fn error(&self, expected: &str) -> String {
        format!("{self}: expected {expected}")
    }

    /// Returns false for a switch that is off and for an empty list, which exclude no other setting.
    pub(super) fn is_active(&self) -> bool {
        let is_off = self.setting.unit == SWITCH && self.value.eq_ignore_ascii_case("false");
        !is_off && !self.value.is_empty()
    }

    /// Returns the value as a file would have it.
    pub(crate) fn toml_value(&self) -> String {
        let text = match self.setting.target {
            Target::Path(_) => {
                self.path().and_then(|path| std::path::absolute(path).map_err(|error| error.to_string()))
            }
            Target::Place(_) => self.place().map(|place| PathBuf::from(place.to_string())),
            _ => Ok(self.value.clone().into()),
        };
        toml_value(&text.unwrap_or_default().to_string_lossy())
    }
}

/// Writes `text` as a TOML value: a number or a boolean if it is one, and a string otherwise.
pub(crate) fn toml_value(text: &str) -> String {
    let is_number = text.parse::<i64>().is_ok_and(|number| number.to_string() == text);
    // TOML reads every JSON string.
    if is_number || text == "true" || text == "false" {
        text.to_owned()
    } else {
        serde_json::Value::from(text).to_string()
    }
}

/// Returns the start of a user's text, with control characters escaped, so that it is safe to print.
pub(super) fn printable(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    let start: String = text.chars().take(QUOTED_CHARS_MAX).map(escape).collect();
    if text.chars().nth(QUOTED_CHARS_MAX).is_some() { start + "..." } else { start }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = (self.setting.key, printable(&toml_value(&self.value.to_string_lossy())));
        match &self.origin {
            Origin::Default => write!(f, "the default {key} = {value}"),
            Origin::File { path, line } => write!(f, "{}:{line}: {key} = {value}", path.display()),
            Origin::Environment => write!(f, "{}={value}", self.setting.variable()),
            Origin::Flag => write!(f, "--{} {value}", self.setting.flag()),
        }
    }
}

/// The problems of a node's settings, each with its cause and remedy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConfigError(pub(crate) Vec<String>);

impl ConfigError {
    /// Returns an error if there are any problems.
    pub(super) fn check(problems: Vec<String>) -> Result<(), Self> {
        if problems.is_empty() { Ok(()) } else { Err(Self(problems)) }
    }
}

impl From<String> for ConfigError {
    fn from(problem: String) -> Self {
        Self(vec![problem])
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let [only] = &self.0[..] {
            return f.write_str(only);
        }
        write!(f, "the settings have {} problems:", self.0.len())?;
        self.0.iter().take(PROBLEMS_MAX).try_for_each(|problem| write!(f, "\n  {problem}"))?;
        if self.0.len() > PROBLEMS_MAX { f.write_str("\n  ...") } else { Ok(()) }
    }
}

impl std::error::Error for ConfigError {}
