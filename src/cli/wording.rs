//! Lets the command line accept the words that people know from other tools, and keeps its help short.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};

/// Each row has words that mean the same. A subcommand gets those of its row that no sibling has.
const SYNONYMS: [&[&str]; 9] = [
    &["list", "ls"],
    &["show", "describe", "get", "status"],
    &["delete", "remove", "rm"],
    &["create", "add"],
    &["change", "update", "alter"],
    &["topic", "topics"],
    &["group", "groups", "consumer-group"],
    &["message", "messages"],
    &["offset", "offsets"],
];

/// This flag shows the settings that the help of [`SHORT_HELPS`] leaves out.
pub(super) const HELP_ALL: &str = "--help-all";
/// These commands accept every setting of a broker, and their help shows only these flags.
const SHORT_HELPS: [(&str, &[&str]); 4] = [
    ("config check", &["json", "config"]),
    ("config show", &["json", "config"]),
    ("dev", &["port_offset", "secure", "config", "dir", "listen", "advertise", "admin", "namesrv_listen"]),
    ("doctor", &["report", "log_file", "json", "config"]),
];

/// The subcommands of `raftmq cluster` that manage the processes of a trial cluster.
const TRIAL_VERBS: [&str; 8] = ["up", "status", "kill-leader", "kill", "stop", "start", "restart", "down"];
/// Names the commands that do for a real cluster what those of the trial cluster do.
pub(super) const INSTEAD_OF_TRIAL: &str = "To see another cluster, run `raftmq status`. To stop or restart the nodes of another cluster, use \
     their service manager, one node at a time, as docs/operate/upgrades.md describes";

/// Adds the synonyms to all subcommands.
pub(super) fn with_synonyms(command: Command) -> Command {
    let mut taken: Vec<String> = Vec::new();
    for subcommand in command.get_subcommands() {
        taken.extend(subcommand.get_all_aliases().chain([subcommand.get_name()]).map(str::to_owned));
    }
    let command = command
        .mut_args(|flag| if flag.get_long() == Some("preview") { flag.alias("dry-run") } else { flag });
    command.mut_subcommands(|subcommand| {
        let words = SYNONYMS
            .iter()
            .filter(|words| words.contains(&subcommand.get_name()))
            .flat_map(|words| words.iter());
        let free: Vec<String> = words.map(ToString::to_string).filter(|word| !taken.contains(word)).collect();
        taken.extend(free.clone());
        with_synonyms(subcommand.aliases(free))
    })
}

/// Adds [`HELP_ALL`] to the commands that accept every setting. Unless `shows_all`, their help leaves the rare settings out.
pub(super) fn with_short_helps(root: Command, shows_all: bool) -> Command {
    SHORT_HELPS.into_iter().fold(root, |root, (name, shown)| {
        let shorten = |flag: Arg| match shown.contains(&flag.get_id().as_str()) {
            _ if shows_all => flag,
            true => flag.help_heading(None::<&str>),
            false => flag.hide_short_help(true).hide_long_help(true),
        };
        let help_all = Arg::new("help_all").long(&HELP_ALL[2..]).action(ArgAction::HelpShort);
        let help_all = help_all.help("Print help, with all settings of a node");
        // Hidden flags would otherwise give `--help` the long layout, with three lines for each flag.
        let help = Arg::new("help").short('h').long("help").action(ArgAction::HelpShort).help("Print help");
        let change =
            |command: Command| command.mut_args(shorten).disable_help_flag(true).arg(help).arg(help_all);
        match name.split_once(' ') {
            Some((noun, verb)) => root.mut_subcommand(noun, |noun| {
                noun.mut_subcommand(verb, |verb| {
                    let about = verb.get_long_about().or(verb.get_about()).cloned().unwrap_or_default();
                    change(
                        verb.help_template("{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}")
                            .before_help(about),
                    )
                })
            }),
            None => root.mut_subcommand(name, change),
        }
    })
}

/// Lists the subcommands of `raftmq cluster` in two sections: for any cluster, and for the trial cluster.
pub(super) fn with_cluster_sections(cluster: Command) -> Command {
    let section = |is_trial: bool| -> String {
        let verbs = cluster
            .get_subcommands()
            .filter(|verb| !verb.is_hide_set() && TRIAL_VERBS.contains(&verb.get_name()) == is_trial);
        let list = Command::new("cluster").subcommands(verbs.cloned()).disable_help_subcommand(true);
        list.help_template("{subcommands}").render_help().to_string()
    };
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands for any cluster, also in production:\n{}\n\
         Commands only for the trial cluster on this machine:\n{}\nOptions:\n{{options}}{{after-help}}",
        section(false),
        section(true)
    );
    cluster.help_template(template)
}

/// Explains the error of a command line that names a cluster for a command of the trial cluster.
pub(super) fn with_tip(mut error: clap::Error, words: &[std::ffi::OsString]) -> clap::Error {
    let is_trial = words.get(1).is_some_and(|word| word == "cluster")
        && words.iter().any(|word| TRIAL_VERBS.iter().any(|verb| word == verb));
    let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default();
    if is_trial
        && error.kind() == ErrorKind::UnknownArgument
        && matches!(flag.as_str(), "--addr" | "--context")
    {
        let tip = format!("this command only manages the trial cluster on this machine. {INSTEAD_OF_TRIAL}");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

#[cfg(test)]
mod tests {
    use crate::cli::arguments::Cli;

    fn parse(line: &str) -> Result<String, String> {
        let words = ["raftmq"].into_iter().chain(line.split(' ')).map(Into::into).collect::<Vec<_>>();
        Cli::from_words(&words).map(|cli| format!("{cli:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn familiar_words_mean_the_same_command() {
        for (typed, meant) in [
            ("topics ls", "topic list"),
            ("group describe billing", "group show billing"),
            ("group status billing", "group show billing"),
            ("topic rm Orders", "topic delete Orders"),
            ("user rm shop", "user remove shop"),
            ("context ls", "context list"),
            ("group reset g t --to 1h --dry-run", "group reset g t --to 1h --preview"),
        ] {
            assert_eq!(parse(typed).unwrap(), parse(meant).unwrap());
        }
        assert!(parse("topic creat Orders").unwrap_err().contains("similar subcommand"));
        assert!(
            parse("cluster restart --addr mq1:8081").unwrap_err().contains("only manages the trial cluster")
        );
    }

    #[test]
    fn help_shows_rare_settings_on_request_and_separates_the_trial() {
        let help = parse("dev --help").unwrap_err();
        assert!(
            help.lines().count() <= 30 && help.contains("--listen") && !help.contains("--election-ms"),
            "{help}"
        );
        assert!(parse("config check --help").unwrap_err().lines().count() <= 30);
        assert!(parse("dev --help-all").unwrap_err().contains("--election-ms"));
        assert!(parse("dev --election-ms 100-200").is_ok());
        let help = parse("cluster --help").unwrap_err();
        let (any, trial) = help.split_once("only for the trial cluster").unwrap();
        assert!(
            any.contains("  overview ") && !any.contains("  restart ") && trial.contains("  restart "),
            "{help}"
        );
    }
}
