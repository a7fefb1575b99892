//! Turns RocketMQ's `broker.conf` and `namesrv.conf` into a `raftmq.toml`, with a report on each line.
//!
//! | module | content |
//! |---|---|
//! | `outcome` | the result for one line |
//! | `conversion` | the settings that have a counterpart |
//! | `unconverted` | the reasons for the others |

mod conversion;
mod outcome;
#[cfg(test)]
mod tests;
mod unconverted;

use std::path::{Path, PathBuf};

use raftmq_message::java_properties::{self, Property};

use self::conversion::{Converter, ServerKind, problem_of};
use self::outcome::Outcome;
use super::assignment::{ConfigError, printable, toml_value};
use super::settings::{SETTINGS, Setting};

/// The values of keys with one of these parts, in any case, are not repeated in the report.
const SECRET_KEY_PARTS: [&str; 6] =
    ["password", "secret", "credentials", "accesskey", "authenticationuser", "header"];
/// Comments in the written file are wrapped at this width.
const COMMENT_WIDTH: usize = 120;

/// One line of an imported file, and its outcome.
struct Line {
    /// The file, the line's number, its key and its value, safe to print.
    quote: String,
    outcome: Outcome,
}

/// The result of an import.
pub(crate) struct Import {
    lines: Vec<Line>,
    /// The settings that RocketMQ has no line for, with their values and reasons.
    added: Vec<(&'static Setting, String, &'static str)>,
}

impl Import {
    /// Converts the files of one host, given with their texts.
    ///
    /// # Errors
    /// A file is not RocketMQ's, all are empty, or two files are for the same kind of server.
    pub(crate) fn of_files(files: &[(PathBuf, String)]) -> Result<Self, ConfigError> {
        let (mut import, mut servers) = (Self { lines: Vec::new(), added: Vec::new() }, Vec::new());
        for (path, text) in files {
            let properties: Vec<_> = java_properties::parse(text).collect();
            let converter = Converter::new(path, &properties);
            let earlier = servers
                .iter()
                .find(|(server, _)| *server == converter.server && *server != ServerKind::Other);
            if let Some((_, earlier)) = earlier {
                return Err(format!(
                    "cannot import these files together, because {earlier} and {} are for the same kind of \
                     server: import the files of each host separately",
                    path.display()
                )
                .into());
            }
            servers.push((converter.server, path.display()));
            import.add_lines(path, &properties, &converter)?;
            import.add_addresses(&converter);
        }
        if import.lines.is_empty() {
            return Err(
                "the files have no settings: name the files that RocketMQ gets with its option -c when it \
                 starts"
                    .to_owned()
                    .into(),
            );
        }
        import.add("id", "1", "This is the first node of its broker group");
        import.add("dir", "/var/lib/raftmq", "RocketMQ's files name no directory that can be used");
        import.add(
            "peers",
            "1=127.0.0.1:10912",
            "A broker group of one node has no replica; `raftmq init` shows the settings for three hosts",
        );
        if import.value("namesrv").is_none() {
            import.add("namesrv_listen", "127.0.0.1:9876", "RocketMQ's files name no name server");
        }
        Ok(import)
    }

    fn add_lines(
        &mut self,
        path: &Path,
        properties: &[Property],
        converter: &Converter<'_>,
    ) -> Result<(), ConfigError> {
        let outcomes: Vec<_> = properties.iter().map(|property| converter.convert(property)).collect();
        if !outcomes.is_empty() && outcomes.iter().all(Option::is_none) {
            return Err(format!(
                "{} has no setting of RocketMQ: name a broker.conf, a namesrv.conf or a plain_acl.yml",
                path.display()
            )
            .into());
        }
        let file = printable(&path.to_string_lossy());
        for (property, outcome) in properties.iter().zip(outcomes) {
            let Property { line, key, .. } = property;
            let is_secret = SECRET_KEY_PARTS.iter().any(|part| key.to_lowercase().contains(part));
            let value = if is_secret { "..." } else { property.raw_value.trim() };
            let quote = format!("{file}:{line}: {}={}", printable(key), printable(value));
            let outcome = match outcome.unwrap_or_else(|| unknown(key)) {
                Outcome::Converted { setting, value, .. }
                    if self.value(setting.key).is_some_and(|earlier| earlier != value) =>
                {
                    Outcome::Unsupported(format!(
                        "an earlier file sets `{}` to a different value",
                        setting.key
                    ))
                }
                outcome => outcome,
            };
            self.lines.push(Line { quote, outcome });
        }
        Ok(())
    }

    /// Adds the addresses on which RocketMQ's server listens without being told to.
    fn add_addresses(&mut self, converter: &Converter<'_>) {
        const ALL_INTERFACES: &str = "RocketMQ listens on all interfaces";
        match converter.server {
            ServerKind::NameServer => self.add("namesrv_listen", &converter.listen_address(), ALL_INTERFACES),
            ServerKind::Other => {}
            ServerKind::Broker => {
                self.add("listen", &converter.listen_address(), ALL_INTERFACES);
                self.add("vip", "true", "RocketMQ always listens on this port");
                if let Some((host, port)) =
                    converter.own_peer().and_then(|(_, address)| address.rsplit_once(':'))
                {
                    let ip = if ["127.0.0.1", "localhost"].contains(&host) { "127.0.0.1" } else { "0.0.0.0" };
                    self.add("raft", &format!("{ip}:{port}"), "This is the node's port in dLegerPeers");
                    self.add(
                        "advertise",
                        &format!("{host}:{}", converter.port()),
                        "This is the node's host in dLegerPeers",
                    );
                } else if (10912..=10914).contains(&converter.port()) {
                    let raft = format!("127.0.0.1:{}", converter.port() + 1);
                    self.add("raft", &raft, "The usual port is too close to the one for clients");
                    self.add("peers", &format!("1={raft}"), "A broker group of one node has no replica");
                }
            }
        }
    }

    /// Gives a valid value to a setting that has none yet.
    fn add(&mut self, key: &str, value: &str, reason: &'static str) {
        let setting = Setting::find(key).expect("the caller names a setting");
        if self.value(key).is_none() && problem_of(setting, value).is_none() {
            self.added.push((setting, value.to_owned(), reason));
        }
    }

    /// Returns the value of each setting, with a line or the reason that it comes from. A setting can have several lines.
    fn assignments(&self) -> impl Iterator<Item = (&'static Setting, &str, &str, &[&'static str])> {
        let converted = self.lines.iter().filter_map(|line| match &line.outcome {
            Outcome::Converted { setting, value, notes } => {
                Some((*setting, &**value, &*line.quote, &notes[..]))
            }
            _ => None,
        });
        converted
            .chain(self.added.iter().map(|(setting, value, reason)| (*setting, &**value, *reason, &[][..])))
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.assignments().find(|(setting, ..)| setting.key == key).map(|(_, value, ..)| value)
    }

    /// Returns a line of the report for each line of the files, and for each setting that was added.
    pub(crate) fn report(&self) -> impl Iterator<Item = String> {
        let added = self.added.iter().map(|(setting, value, reason)| {
            format!("added: {} = {}. {reason}", setting.key, toml_value(value))
        });
        self.lines.iter().map(Line::report).chain(added)
    }

    pub(crate) fn summary(&self) -> String {
        let count = |has: fn(&Outcome) -> bool| self.lines.iter().filter(|line| has(&line.outcome)).count();
        format!(
            "{} converted, {} not needed, {} unsupported",
            count(|outcome| matches!(outcome, Outcome::Converted { .. })),
            count(|outcome| matches!(outcome, Outcome::NotNeeded(_))),
            count(|outcome| matches!(outcome, Outcome::Unsupported(_))),
        )
    }

    /// Returns the content of `raftmq.toml`.
    pub(crate) fn to_toml(&self) -> String {
        let mut text = comment("Settings imported from RocketMQ. `raftmq config check` checks this file.");
        for setting in SETTINGS.iter() {
            let own: Vec<_> = self.assignments().filter(|(own, ..)| own.key == setting.key).collect();
            let Some((_, value, ..)) = own.first() else { continue };
            text += &format!("\n{}", comment(&format!("{}.", setting.meaning)));
            for (_, _, origin, notes) in &own {
                text += &comment(&[&[*origin][..], notes].concat().join("; "));
            }
            text += &format!("{} = {}\n", setting.key, toml_value(value));
        }
        text += "\n";
        text += &comment(
            "The nodes create their broker group once all nodes have the next line. Check broker_name, peers and the ports first.",
        );
        text += "# found = true\n";
        for (at, line) in
            self.lines.iter().filter(|line| !matches!(line.outcome, Outcome::Converted { .. })).enumerate()
        {
            text += if at == 0 { "\n# These lines were not converted:\n" } else { "" };
            text += &comment(&line.report());
        }
        text
    }
}

impl Line {
    fn report(&self) -> String {
        let Self { quote, outcome } = self;
        match outcome {
            Outcome::Converted { setting, value, notes } => {
                let notes: String = notes.iter().map(|note| format!("; {note}")).collect();
                format!("{quote}: converted: {} = {}{notes}", setting.key, printable(&toml_value(value)))
            }
            Outcome::NotNeeded(reason) => format!("{quote}: not needed: {reason}"),
            Outcome::Unsupported(reason) => format!("{quote}: unsupported: {reason}"),
        }
    }
}

/// Returns the outcome of an unknown key. RocketMQ ignores a misspelt one silently, so its value has never applied.
fn unknown(key: &str) -> Outcome {
    let is_near = |own: &&str| {
        !own.is_empty()
            && key.len() < 100
            && strsim::levenshtein(&own.to_lowercase(), &key.to_lowercase()) <= 2
    };
    Outcome::Unsupported(match SETTINGS.iter().map(|setting| setting.rocketmq).find(is_near) {
        Some(near) => format!("RocketMQ ignores this key too; did you mean {near}?"),
        None => "RaftMQ does not know this setting".to_owned(),
    })
}

/// Wraps text without line breaks into lines of a TOML comment.
fn comment(text: &str) -> String {
    let (mut lines, mut width) = ("#".to_owned(), 1);
    for word in text.split_whitespace() {
        if width > 3 && width + 1 + word.len() > COMMENT_WIDTH {
            lines += "\n#  ";
            width = 3;
        }
        lines += &format!(" {word}");
        width += 1 + word.len();
    }
    lines + "\n"
}
