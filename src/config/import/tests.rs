//! Tests of imports, from the bytes of RocketMQ's files to the settings of a node.

use super::*;
use crate::config::file::decode;
use crate::config::tests::resolve;

fn import(files: &[(&str, &[u8])]) -> Result<Import, String> {
    let files: Vec<_> = files.iter().map(|(name, bytes)| (PathBuf::from(name), decode(bytes))).collect();
    Import::of_files(&files).map_err(|error| error.to_string())
}

/// Returns the outcome of the last line of a broker's file.
fn outcome(text: &str) -> String {
    let import = import(&[("b", format!("brokerId=0\n{text}").as_bytes())]).unwrap();
    toml::de::DeTable::parse(&import.to_toml()).unwrap();
    let line = import.lines.last().unwrap();
    line.report()[line.quote.len() + 2..].to_owned()
}

#[test]
fn files_of_a_host_become_settings_that_start_a_node() {
    let broker = b"\xEF\xBB\xBFbrokerClusterName = Shop\r\n# caf\xE9\r\nbrokerIP1: 10.0.0.7\r\nlistenPort 10921\r\n\
        namesrvAddr=a\\:9876;\\\r\n  b\\:9876\r\nfileReservedTime=1\r\nfileReservedTime=48\r\nmaxMessageSize=8M\r\n\
        autoCreateTopicEnable=FALSE\r\nstorePathRootDir=/nowhere/store/\r\nsendMessageThreadPoolNums=16\r\n\
        enableLmq=true\r\nenableCompaction=true\r\n";
    let import = import(&[("broker.conf", broker), ("n.conf", b"listenPort=9877\nkvConfigPath=/k")]).unwrap();
    assert_eq!(import.summary(), "9 converted, 4 not needed, 1 unsupported");
    assert_eq!(
        import.report().nth(4).unwrap(),
        "broker.conf:7: fileReservedTime=1: not needed: line 8 has this key again, and the last value applies"
    );
    let args = resolve(import.to_toml(), &[], "").unwrap().args;
    assert_eq!((&*args.cluster, args.advertise.as_deref()), ("Shop", Some("10.0.0.7:10921")));
    assert_eq!(
        (args.listen.to_string(), args.namesrv_listen.unwrap().to_string()),
        ("0.0.0.0:10921".into(), "0.0.0.0:9877".into())
    );
    assert_eq!(
        (args.namesrv.unwrap(), args.dir),
        (vec!["a:9876".into(), "b:9876".into()], "/nowhere/store-raftmq".into())
    );
    let of_group: Vec<_> =
        args.group_values.iter().map(|given| format!("{}={}", given.name, given.value)).collect();
    assert_eq!(of_group, ["fileReservedTime=48", "autoCreateTopicEnable=false", "maxMessageSize=8388608"]);
    assert!(!args.found, "the old broker may still have this name");
}

#[test]
fn members_of_dledger_become_peers() {
    let broker = b"enableDLegerCommitLog=true\ndLegerPeers=n0-mq-0:40911;n1-mq-1:40912;n2-mq-2:40913;\ndLegerSelfId=n1\npreferredLeaderId=n1";
    let toml = import(&[("b", broker)]).unwrap().to_toml();
    assert!(resolve(&toml, &[], "").unwrap_err().contains("secret_file"));
    let args = resolve(&toml, &[], "--no-secret --advertise 10.0.0.2:10911").unwrap().args;
    assert_eq!((args.id, args.preferred, args.raft.to_string()), (2, true, "0.0.0.0:40912".into()));
    let peers: Vec<_> = args.peers.iter().map(|peer| (peer.id, &*peer.raft)).collect();
    assert_eq!(peers, [(1, "mq-0:40911"), (2, "mq-1:40912"), (3, "mq-2:40913")]);
    assert!(toml.contains("advertise = \"mq-1:10911\""));
}

#[test]
fn each_line_gets_its_outcome_and_reason() {
    for (line, expected) in [
        ("traceOn=TRUE", "converted: trace = true"),
        (
            "traceOn=true ",
            "converted: trace = true; RocketMQ read this as false, because of the text around the word",
        ),
        ("traceOn=yes", "unsupported: expected true or false"),
        ("maxMessageSize=65536", "converted: max_message_size = \"64KiB\""),
        (
            "fileReservedTime=48 # hours",
            "converted: retention_hours = 48; RocketMQ could not read this number, and used its default",
        ),
        (
            "brokerClusterName=\"a\"",
            "converted: cluster = \"a\"; RocketMQ took the quotes or the comment as a part of the value",
        ),
        (
            "brokerClusterName=${NAME}",
            "unsupported: the value has a placeholder, which RocketMQ does not replace either",
        ),
        ("brokerIP1=fd00::1", "converted: advertise = \"[fd00::1]:10911\""),
        ("brokerIp1=10.0.0.1", "unsupported: RocketMQ ignores this key too; did you mean brokerIP1?"),
        ("cleanFileForciblyEnable=false", "converted: no_forced_cleaning = true"),
        ("brokerPermission=4", "converted: permission = \"read\""),
        ("listenPort=70000", "unsupported: expected a port from 1 to 65535"),
        ("namesrvAddr=", "not needed: the line has no value"),
        ("storePathRootDir=D:\\store", "unsupported: expected a full path on Linux, without variables"),
        ("dLegerSelfId=n0", "not needed: RocketMQ ignores it too, as enableDLegerCommitLog is not true"),
        ("timerMaxDelaySec=2592000", "converted: timer_max_delay_seconds = 2592000"),
        ("other=\\n\\u001b[2J", "unsupported: RaftMQ does not know this setting"),
    ] {
        assert_eq!(outcome(line), expected, "{line}");
    }
    assert!(outcome("aclEnable=false\nauthenticationEnabled=true").starts_with("converted: acl = true"));
    assert!(outcome("maxMessageSize=16M").starts_with("unsupported: expected"));
}

#[test]
fn secrets_and_control_characters_are_not_repeated() {
    let import = import(&[("b", b"initAuthenticationUser={\"password\":\"s3cret\"}\ntls.server.keyPassword=s3cret\nbrokerName=a\\u001b\\nb")]).unwrap();
    for text in import.report().chain([import.to_toml()]) {
        assert!(!text.contains("s3cret") && !text.contains('\u{1B}'), "{text}");
    }
}

#[test]
fn foreign_files_and_those_of_two_brokers_are_refused() {
    assert!(import(&[("x", b"<xml/>\n\0\x01")]).err().unwrap().contains("x has no setting of RocketMQ"));
    assert!(
        import(&[("a", b"brokerId=0"), ("b", b"brokerId=1")])
            .err()
            .unwrap()
            .contains("a and b are for the same kind of server")
    );
    assert!(import(&[("broker.conf", b"")]).err().unwrap().contains("the files have no settings"));
    let with_empty = import(&[("b", b"brokerId=0"), ("namesrv.conf", b"# nothing")]).unwrap();
    assert_eq!(with_empty.value("namesrv_listen"), Some("0.0.0.0:9876"));
}
