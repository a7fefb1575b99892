//! `raftmq doctor`: checks a host before and while its node runs, and writes bug reports.
//!
//! | module | content |
//! |---|---|
//! | `finding` | the result of one check |
//! | `host` | checks of the kernel, limits, the clock and the disk |
//! | `node` | checks of ports, the archive, other nodes and the running node |
//! | `report` | the archive for a bug report |

#![expect(clippy::disallowed_methods, reason = "examines the real host")]

mod finding;
mod host;
mod node;
mod report;

use std::path::PathBuf;

use anyhow::ensure;
use raftmq_world::World;

use crate::cli::config::{certificate_warnings, check_start};
use crate::cli::operations::operator::print_json;
use crate::cli::operations::terminal::note;
use crate::cli::target::{DEFAULT_ORIGIN, TargetArgs};
use crate::config::{Config, ConfigError, SettingFlags, Sources};
use crate::output::print_line;
use finding::{Finding, Verdict};

#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "The exit status is 1 if a check fails, and 0 if there are only warnings.")]
pub(crate) struct DoctorArgs {
    /// Also write a bug report with settings, states, logs and metrics. The report contains no secrets and no messages
    #[arg(long, value_name = "FILE", num_args = 0..=1, default_missing_value = "raftmq-report.tar.gz")]
    report: Option<PathBuf>,
    /// Add the end of this log file to the report
    #[arg(long, value_name = "FILE", requires = "report")]
    log_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    settings: SettingFlags,
}

pub(crate) async fn run(args: &DoctorArgs, world: &World) -> anyhow::Result<()> {
    let (config, settings) = read_settings(&args.settings, world)?;
    let node = config.args.local_admin_address().to_string();
    if let Ok(target) = TargetArgs::default().resolve(world)
        && target.origin != DEFAULT_ORIGIN
        && !target.addresses.contains(&node)
    {
        note(&format!(
            "This command examines this host and its node at {node}, and ignores the cluster that {} names.",
            target.origin
        ));
    }
    let mut findings = vec![settings, host::kernel(), host::open_files(), host::memory_maps(), host::clock()];
    findings.extend(config.args.exposure().map(|exposure| {
        Finding::warning("security", format_args!("{exposure}: see docs/operate/security.md"))
    }));
    let of_certificate = certificate_warnings(&config.args, world).into_iter();
    findings.extend(of_certificate.map(|warning| Finding::warning("certificate", warning)));
    findings.extend(host::disk(&config.args, world));
    findings.extend(node::check(&config, world).await);
    let text = findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n");
    if args.json {
        print_json(&serde_json::json!({ "items": findings }))?
    } else {
        print_line(&text)?
    }
    if let Some(path) = &args.report {
        report::write(path, &config, &text, args.log_file.as_deref(), world).await?;
    }
    if let Some(path) = args.report.as_ref().filter(|_| !args.json) {
        print_line(format_args!(
            "\nwrote {}; it names your hosts, topics and consumer groups, so read it before you share it",
            path.display()
        ))?;
    }
    let failures = findings.iter().filter(|finding| finding.verdict == Verdict::Failure).count();
    ensure!(failures == 0, "{failures} of {} checks have failed", findings.len());
    Ok(())
}

/// Returns the node's settings. Where none are given, the checks are those for a single node in the current directory.
fn read_settings(flags: &SettingFlags, world: &World) -> Result<(Config, Finding), ConfigError> {
    let mut sources = Sources::read(flags.clone(), true)?;
    if sources.value("id").is_none() {
        for (key, value) in
            [("id", "1"), ("dir", "."), ("peers", "1=127.0.0.1:10912"), ("namesrv_listen", "127.0.0.1:9876")]
        {
            sources.set_default(key, value);
        }
        let text = "no node's settings were found, so the defaults are checked. To check a settings file, name it \
             with --config";
        return Ok((sources.resolve()?, Finding::warning("settings", text)));
    }
    let config = sources.resolve()?;
    let finding = match (check_start(&config.args, world), &config.file) {
        (Err(error), _) => Finding::failure("settings", error),
        (Ok(()), Some(file)) => Finding::ok("settings", format_args!("{} is valid", file.display())),
        (Ok(()), None) => Finding::ok("settings", "the flags and variables are valid"),
    };
    Ok((config, finding))
}
