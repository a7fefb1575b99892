//! Writes the archive for a bug report. It has no secret, because settings only name the secret's file, and no message.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use flate2::Compression;
use flate2::write::GzEncoder;
use raftmq_api::text::safe_json;
use raftmq_world::World;

use crate::cli::config::show;
use crate::cli::log_file::read_end;
use crate::config::Config;
use crate::http_client::group::AdminClient;
use crate::http_client::request::send_request;
use crate::security::secret_file::write_private;

/// The report has at most this much of the end of a log file.
const LOG_BYTES_MAX: u64 = 4 << 20;
/// The paths of the admin API whose answers are included for each group.
const GROUP_PATHS: [&str; 5] = ["cluster", "settings", "stats", "retention", "delay"];

/// The name and content of each file in the archive.
type Files = Vec<(String, String)>;

/// Creates the archive at `path`. `findings` is the output of the checks.
pub(super) async fn write(
    path: &Path,
    config: &Config,
    findings: &str,
    log_file: Option<&Path>,
    world: &World,
) -> anyhow::Result<()> {
    let host = format!(
        "raftmq {} for {}\n{} processors, {} MiB of memory\n\n{findings}\n",
        env!("CARGO_PKG_VERSION"),
        std::env::consts::ARCH,
        world.processors,
        world.memory_bytes >> 20
    );
    let mut files = vec![("doctor.txt".to_owned(), host), ("raftmq.toml".to_owned(), show(config) + "\n")];
    files.extend(answers_of_node(config, world).await);
    files.extend(journal().map(|text| ("journal.log".to_owned(), text)));
    if let Some(log_file) = log_file {
        let text =
            read_end(log_file, LOG_BYTES_MAX).with_context(|| format!("read {}", log_file.display()))?;
        files.push(("file.log".to_owned(), text));
    }
    let archive = pack(&files, world.clock.now_ms().unsigned_abs() / 1000).context("pack the report")?;
    write_private(path, &archive)
        .context("cannot write the report: give the name of a file that does not exist yet")
}

/// Returns the states, metrics and latest log lines of the node. A failed request leaves its error in the file.
async fn answers_of_node(config: &Config, world: &World) -> Files {
    let world = crate::security::world_of_node(&config.args.security, world);
    let node = AdminClient {
        network: &*world.network,
        addr: config.args.local_admin_address().to_string(),
        broker: None,
    };
    let groups = match node.groups().await {
        Ok(groups) => groups,
        Err(error) => return vec![("no-answer.txt".to_owned(), format!("{error:#}\n"))],
    };
    let mut requests = vec![
        ("metrics.txt".to_owned(), "/metrics".to_owned()),
        ("recent.log".to_owned(), "/logs".to_owned()),
    ];
    for (name, group) in &groups {
        let folder = name.replace(['/', '.'], "_");
        requests.extend(
            GROUP_PATHS
                .map(|path| (format!("{folder}/{path}.json"), group.path_of_group(&format!("/{path}")))),
        );
    }
    let mut files = Files::new();
    for (name, path) in requests {
        let answer = send_request(node.network, "GET", &node.addr, &path, "").await;
        files.push((name, answer.map_or_else(|error| format!("{error:#}\n"), |(_, body)| body)));
    }
    files
}

/// Returns the latest lines of systemd's units for nodes, which include those of processes that have ended.
fn journal() -> Option<String> {
    let arguments = ["--unit", "raftmq*", "--lines", "5000", "--no-pager", "--quiet"];
    let output = Command::new("journalctl").args(arguments).stdin(Stdio::null()).output().ok()?;
    (!output.stdout.is_empty()).then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

fn pack(files: &Files, now_seconds: u64) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, text) in files {
        let text = safe_json(text);
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_seconds);
        archive.append_data(&mut header, format!("raftmq-report/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
