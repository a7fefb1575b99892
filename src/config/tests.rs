//! Tests of settings from files, variables and flags.

use std::ffi::OsString;

use clap::Parser;
use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::state::DedupWindow;
use raftmq_world::World;

use super::settings::{CONFLICTS, SETTINGS, Scope, Setting};
use super::*;
use crate::cli::arguments::{Cli, RoleArgs};
use crate::cli::config::{check_start, show};
use crate::generated_pages::check_page;

/// Four lines with the settings that every node needs.
const REQUIRED: &str =
    "id = 1\ndir = \"data\"\npeers = [\"1=127.0.0.1:10912\"]\nnamesrv_listen = \"127.0.0.1:9876\"\n";

/// Resolves the settings of a file with `content`, of `variables` and of `flags`. Errors have no folder before the file's name.
pub(super) fn resolve(
    content: impl AsRef<[u8]>,
    variables: &[(&str, &str)],
    flags: &str,
) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("raftmq.toml");
    std::fs::write(&file, content).unwrap();
    let line = format!("raftmq broker --config {} {flags}", file.display());
    let RoleArgs::Broker(flags) = Cli::try_parse_from(line.split_whitespace()).unwrap().role else {
        unreachable!()
    };
    let variable =
        |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| OsString::from(value));
    let config = Sources::read_with(flags, true, variable).and_then(Sources::resolve);
    let checked = config.and_then(|config| check_start(&config.args, &World::system()).map(|()| config));
    checked.map_err(|error| error.to_string().replace(&format!("{}/", dir.path().display()), ""))
}

fn resolve_with(more: &str) -> Result<Config, String> {
    resolve(format!("{REQUIRED}{more}\n"), &[], "")
}

#[test]
fn flags_beat_variables_and_variables_beat_the_file() {
    let file =
        format!("{REQUIRED}drain = 1\nthreads = 1\nheartbeat_ms = 10\nvip = true\nsecret_file = \"s\"");
    let variables = [("RAFTMQ_DRAIN", "2"), ("RAFTMQ_THREADS", "2"), ("RAFTMQ_HEARTBEAT_MS", "")];
    let config = resolve(file, &variables, "--drain 3 --vip=false --no-secret").unwrap();
    let args = &config.args;
    assert_eq!((args.drain, args.threads, args.heartbeat_ms, args.vip), (3, Some(2), 10, false));
    assert_eq!((args.secret_file.as_ref(), args.no_secret), (None, true));
    assert_eq!(args.dir, config.file.unwrap().with_file_name("data"), "a path starts at the file's folder");
    assert_eq!(config.overridden.len(), 5);
}

#[test]
fn group_settings_in_a_file_are_only_for_a_new_group() {
    let file = format!(
        "{REQUIRED}retention_hours = 168\nno_forced_cleaning = true\nmax_topics = 7\ndelete_when = [4, 16]"
    );
    let args = resolve(file, &[], "--max-topics 9").unwrap().args;
    let initial: Vec<_> = args
        .group_values
        .iter()
        .filter(|given| given.is_initial)
        .map(|given| (given.name, given.value.as_str()))
        .collect();
    assert_eq!(
        initial,
        [("fileReservedTime", "168"), ("deleteWhen", "04;16"), ("cleanFileForciblyEnable", "false")]
    );
    assert_eq!(args.dynamic_config.retention, DynamicConfig::default().retention);
    assert_eq!(args.dynamic_config.tables.topics, 9);
    let current: Vec<_> = args.dynamic_config.values().collect();
    let difference = args.group_values[1].difference("broker-a", &current).unwrap();
    assert!(
        difference.contains("raftmq.toml:8: delete_when")
            && difference.contains("settings set delete_when '4;16'"),
        "{difference}"
    );
}

#[test]
fn defaults_are_those_of_the_broker_and_cover_all_its_settings() {
    let args = resolve_with("").unwrap().args;
    let expected: Vec<_> = DynamicConfig::default().values().collect();
    assert_eq!(args.dynamic_config.values().collect::<Vec<_>>(), expected);
    assert_eq!(args.dedup, DedupWindow::default());
    for (name, _) in expected {
        assert!(
            SETTINGS.iter().any(|setting| setting.scope == Scope::Group && setting.rocketmq == name),
            "{name}"
        );
    }
    assert!(CONFLICTS.iter().all(|(one, other)| Setting::find(one).and(Setting::find(other)).is_ok()));
}

#[test]
fn value_of_the_group_is_reported_if_it_overrides_a_flag_or_variable() {
    let args = resolve(REQUIRED, &[("RAFTMQ_TRACE", "false")], "--max-topics 9 --max-groups 5").unwrap().args;
    let mut group = args.dynamic_config.clone();
    for (name, value) in [("traceOn", "true"), ("maxTopicCount", "8"), ("fileReservedTime", "1")] {
        group.set(name, value).unwrap();
    }
    let current: Vec<_> = group.values().collect();
    let lines: Vec<_> = args.group_values.iter().filter_map(|own| own.difference("a", &current)).collect();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(
        lines[0]
            .starts_with("RAFTMQ_TRACE=false does not apply, because the broker group a has traceOn=true")
    );
    assert!(
        lines[1].starts_with("--max-topics 9 does not apply, because the broker group a has maxTopicCount=8")
    );
}

#[test]
fn spellings_of_rocketmq_are_stored_in_a_form_that_every_release_reads() {
    for (name, text, stored) in [
        ("fileReservedTime", "+048", Some("48")),
        ("fileReservedTime", "7d", Some("168")),
        ("fileReservedTime", "90 s", Some("90000ms")),
        ("fileReservedTime", "99999999", Some("99999999")),
        ("fileReservedTime", "0s", None),
        ("unusedGroupReservedTime", "0s", Some("0")),
        ("deleteWhen", "16; 4;", Some("16;04")),
        ("deleteWhen", "", Some("")),
        ("brokerPermission", "06", Some("6")),
        ("cleanFileForciblyEnable", "FALSE", Some("false")),
        ("traceOn", "1", None),
        ("defaultMessageRequestMode", "pop", Some("POP")),
        ("timerMaxDelaySec", "60", Some("60")),
    ] {
        assert_eq!(DynamicConfig::default().set(name, text).ok().as_deref(), stored, "{name}={text}");
    }
}

#[test]
fn range_of_each_setting_fits_its_field() {
    for (name, _) in DynamicConfig::default().values() {
        for number in [256, 1 << 32, u64::MAX].map(|number| number.to_string()) {
            let stored = DynamicConfig::default().set(name, &number).ok();
            assert!(stored.is_none_or(|stored| stored == number), "{name}={number}");
        }
    }
}

#[test]
fn shown_settings_can_be_read_again() {
    let flags = "--group b=127.0.0.1:1 --group c=127.0.0.1:2 --cluster 7 --found --retention-bytes 1TiB";
    let first = resolve(REQUIRED, &[("RAFTMQ_BROKER_NAME", "a\"b")], flags).unwrap();
    let second = resolve(show(&first), &[], "").unwrap();
    let values = |config: &Config| config.effective.iter().map(Assignment::toml_value).collect::<Vec<_>>();
    assert_eq!(values(&first), values(&second));
    assert_eq!((second.args.more_groups.len(), second.args.broker_name.as_str()), (2, "a\"b"));
}

#[test]
fn files_are_read_as_editors_save_them() {
    let text =
        format!("# Gr\u{fc}\u{df}e\n{REQUIRED}\n\tBROKER_NAME = 'b'\n").replace("BROKER_NAME", "broker-name");
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
    let with_mark = format!("\u{FEFF}{}", text.replace('\n', "\r\n"));
    let latin1 = text.chars().map(|c| c as u8).collect();
    let variants = [
        with_mark.clone().into_bytes(),
        text.replace('\n', "\r").into_bytes(),
        utf16(&with_mark, u16::to_le_bytes),
        utf16(&with_mark, u16::to_be_bytes),
        utf16(&text, u16::to_le_bytes),
        latin1,
    ];
    for content in variants {
        assert_eq!(resolve(&content, &[], "").unwrap().args.broker_name, "b", "{content:?}");
    }
}

#[test]
fn invalid_line_is_quoted_with_its_place_and_remedy() {
    #[rustfmt::skip]
    let cases = [
        ("retention_hour = 1", "did you mean retention_hours?"),
        ("Listen = \"127.0.0.1:1\"", "did you mean listen?"),
        ("fileReservedTime = 48", "RocketMQ's name for retention_hours"),
        ("flushDiskType=ASYNC_FLUSH", "RocketMQ's name for flush"),
        ("xyzzy = 1", "`raftmq config explain` lists all"),
        ("[broker]", "sections are not supported"),
        ("id = 2", "remove one of the two"),
        ("namesrv-listen = \"127.0.0.1:1\"", "remove one of the two"),
        ("flush = async", "with strings in quotes"),
        ("flush: sync", "expected key = value"),
        ("flush = \u{201C}sync\u{201D}", "straight quotes"),
        ("drain\u{A0}= 1", "replace it with a plain space"),
        ("drain = [1]", "one value, not a list"),
        ("drain = 2026-01-01", "a number, true, false, or a string in quotes"),
        ("drain = -1", "a whole number from 0 to"),
        ("drain = \"40s\"", "without a unit"),
        ("flush = \"fast\"", "expected sync or async"),
        ("vip = \"yes\"", "expected true or false"),
        ("listen = 10911", "such as 127.0.0.1:10911"),
        ("listen = \"localhost:10911\"", "an IP address of this machine"),
        ("raft = \"127.0.0.1:70000\"", "with a port"),
        ("advertise = \"mq.example.com\"", "an address with a port"),
        ("namesrv = \"10.0.0.1:9876;10.0.0.2\"", "not \"10.0.0.2\""),
        ("join = \"http://a:8081\"", "such as 10.0.0.1:10912"),
        ("group = \"broker-b\"", "such as broker-b=127.0.0.1:10921"),
        ("broker_name = \"\"", "expected a name"),
        ("secret_file = \"\"", "expected a path"),
        ("secret_file = \"~/secret\"", "a full path"),
        ("segment_size = \"1GB\"", "KiB, MiB, GiB or TiB"),
        ("segment_size = \"4GiB\"", "from 64KiB to 2GiB"),
        ("disk_reserve = \"10%\"", "such as 64MiB"),
        ("heartbeat_ms = 0", "from 1 to 30000"),
        ("heartbeat_ms = 150", "at least two heartbeats"),
        ("election_ms = \"300-200\"", "the smaller number first"),
        ("election_ms = \"200-90000\"", "at most 60000 ms"),
        ("threads = 1000", "from 1 to 256"),
        ("message_delay_level = \"1s 5x\"", "durations in s, m, h or d"),
        ("log = \"verbose\"", "error, warn, info, debug or trace"),
        ("log_format = \"xml\"", "text or json"),
        ("histogram_topics = \"a b\"", "separated by commas"),
        ("retention_hours = 0", "from 1 to 10000000"),
        ("retention_hours = \"7d\"", "without a unit"),
        ("delete_when = 24", "like 04 or 04;16"),
        ("disk_max_used = 99", "from 10 to 95"),
        ("permission = 6", "read or write or both"),
        ("max_message_size = \"9MiB\"", "the largest size of a log entry"),
        ("join = \"a:8081\"", "cannot be used with raftmq.toml:3: peers"),
        ("admin = \"0.0.0.0:10911\"", "choose another port"),
    ];
    for (line, remedy) in cases {
        let error = resolve_with(line).unwrap_err();
        assert!(
            error.contains(&format!("raftmq.toml:5: {line}")) && error.contains(remedy),
            "{line}: {error}"
        );
    }
}

#[test]
fn missing_and_contradictory_settings_name_their_remedy() {
    for (content, variable, flags, expected) in [
        ("", "", "", "3 problems:\n  id is not set: add it to raftmq.toml, or pass a flag such as --id 1"),
        (REQUIRED, "", "--id 2", "this node has the id 2, but the setting `peers` lists no member"),
        (REQUIRED, "", "--id 0", "--id 0: expected a whole number from 1 to 65535"),
        (REQUIRED, "x\n", "--drain 1", "RAFTMQ_DRAIN=\"x\\n\": expected a whole number"),
        (REQUIRED, "", "--raft 0.0.0.0:10912", "Set `secret_file`"),
        (REQUIRED, "", "--secret-file /no/such", "there is no file /no/such: copy"),
        (REQUIRED, "", "--listen 0.0.0.0:10911", "set advertise"),
        (REQUIRED, "", "--preferred --never-lead", "--preferred true cannot be used with --never-lead true"),
        ("", "", "--id 1 --dir d --peers 1=a:1", "no name server is given: set namesrv"),
    ] {
        let error = resolve(content, &[("RAFTMQ_DRAIN", variable)], flags).unwrap_err();
        assert!(error.contains(expected), "{flags}: {error}");
    }
    assert!(resolve(vec![b'#'; 2 << 20], &[], "").unwrap_err().contains("more than 1 MiB"));
    assert!(resolve(b"dir = \"\xFC\"", &[], "").unwrap_err().contains("save the file as UTF-8"));
}

#[test]
fn document_lists_every_setting() {
    check_page("docs/reference/configuration.md", &document::markdown());
}

#[test]
fn archive_is_a_bucket_or_a_directory_outside_the_data() {
    let args = resolve(REQUIRED, &[], "--archive /old/mq/ --group b=127.0.0.1:1").unwrap().args;
    assert_eq!(args.archive_cache_share(), raftmq_broker::archive::DEFAULT_CACHE_BYTES / 2);
    assert_eq!(args.archive.unwrap().to_string(), "/old/mq");
    // A start with a bucket would need a login.
    assert_eq!(crate::storage::place::Place::parse("s3://old/mq/").unwrap().to_string(), "s3://old/mq");
    for (archive, flags, expected) in [
        ("other/../data/old", "", "inside the data directory"),
        ("", "", "s3://BUCKET/PREFIX"),
        ("s3:/old", "", "s3://BUCKET/PREFIX"),
        ("s3://host:9000/old", "", "s3://BUCKET/PREFIX"),
        ("old", "--archive-cache-bytes 31MiB", "at least 32MiB"),
        ("old", "--archive-cache-bytes 32MiB --group b=127.0.0.1:1,c=127.0.0.1:2", "for each broker group"),
    ] {
        let error = resolve(format!("{REQUIRED}archive = {archive:?}"), &[], flags).unwrap_err();
        assert!(error.contains(expected), "{archive}: {error}");
    }
}
