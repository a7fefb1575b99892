//! The events that need an operator. A log statement names one with the field `event`, such as `event = "disk-full"`. Its line
//! then has the remedy, and refers to the section of that name in `docs/operate/monitoring.md`.

/// A kind of event that needs an operator.
#[derive(Debug)]
pub(super) struct OperatorEvent {
    pub(super) name: &'static str,
    pub(super) remedy: &'static str,
}

const fn event(name: &'static str, remedy: &'static str) -> OperatorEvent {
    OperatorEvent { name, remedy }
}

pub(super) static EVENTS: &[OperatorEvent] = &[
    event("no-leader", "start the members that are down, or repair the network between them"),
    event("member-unreachable", "start that node, or repair the network to it"),
    event(
        "member-refused",
        "give all nodes the same secret, names and segment size, and a release that the broker group \
         accepts; a new node needs `raftmq member add`",
    ),
    event("member-stopped", "remove the cause that this line names; the member then starts again by itself"),
    event("membership-stalled", "start the nodes that `raftmq member list` shows as down"),
    event("two-groups", "stop one of the two broker groups permanently"),
    event("broker-restarted", "read the broker's last lines above, and check the machine's memory and load"),
    event("name-server-unreachable", "start that name server, or correct the setting namesrv"),
    event("clock-skew", "synchronize the clocks of all nodes"),
    event(
        "disk-full",
        "free or add disk space, or shorten retention_hours; if you use an archive, let it catch up",
    ),
    event(
        "early-deletion",
        "add disk space, or shorten retention_hours; if you use an archive, let it catch up",
    ),
    event(
        "archive-failing",
        "remove the cause that this line names; `raftmq archive show` says how far the archive is behind",
    ),
    event(
        "archive-damaged",
        "put an intact copy of the object back into the archive, and find out what has changed the object",
    ),
    event("disk-failure", "check the disk and the permissions of the data directory"),
    event("corrupt-data", "check the disk, and replace it if this happens again"),
    event("overload", "find the slow disk or member that this line names, or send fewer messages"),
    event("task-stalled", "remove the cause that this line names, or move the leadership to another node"),
    event("table-limit", "delete unused topics or consumer groups, or raise the limit"),
    event("deletion-forgotten", "restart the consumers of this topic before you create the topic again"),
    event(
        "connection-limit",
        "close unused connections, or raise max_connections, max_connections_per_address or the limit on \
         open files; if clients connect through a proxy, list it in proxy_protocol_from",
    ),
    event(
        "unconsumed-expired",
        "start the consumers of the consumer group, or raise retain_unconsumed_hours",
    ),
    event("subscription-conflict", "give all consumers of the consumer group the same subscriptions"),
    event("client-refused", "correct the client as this line says"),
    event("outdated-client", "upgrade the client, or let its listener retry instead of failing a message"),
    event(
        "transaction-discarded",
        "find out why the producers do not answer transaction checks, and send the message again if needed",
    ),
    event("delayed-message-skipped", "send the message again if it is needed"),
    event("setting-differs", "run the command that this line names, or change the settings file"),
    event("upgrade-unfinished", "upgrade all members, and run `raftmq cluster finish-upgrade`"),
    event("unsecured", "turn on acl and enforce tls, as docs/operate/security.md describes"),
    event("certificate", "renew or correct the certificate that this line names"),
    event("tls-refused", "configure the client with TLS and the right certificates, as this line says"),
    event("acl-key-differs", "give all nodes the same acl_key_file, or set this user's secret again"),
    event("no-users", "remove the cause that this line names, or add users with RAFTMQ_CLIENT_ACL_KEY_FILE"),
    event("host-setup", "run `raftmq doctor` on this host"),
    event("internal-error", "report a bug, with the file from `raftmq doctor --report`"),
];

impl OperatorEvent {
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        EVENTS.iter().find(|event| event.name == name)
    }

    /// Returns the place in the documentation that describes the event.
    pub(super) fn entry(&self) -> String {
        format!("docs/operate/monitoring.md#{}", self.name)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Adds the events that the Rust files below `path` log.
    fn find_logged_events(path: &Path, events: &mut BTreeSet<String>) {
        if path.is_dir() {
            return path
                .read_dir()
                .unwrap()
                .for_each(|entry| find_logged_events(&entry.unwrap().path(), events));
        }
        if path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("logging/events.rs")
        {
            let text = std::fs::read_to_string(path).unwrap();
            events.extend(
                text.split("event = \"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()),
            );
        }
    }

    #[test]
    fn every_event_is_logged_and_documented() {
        let (root, mut logged) = (Path::new(env!("CARGO_MANIFEST_DIR")), BTreeSet::new());
        for folder in ["src", "crates", "raft/src", "store/src"] {
            find_logged_events(&root.join(folder), &mut logged);
        }
        assert_eq!(logged, EVENTS.iter().map(|event| event.name.to_owned()).collect());
        let page = std::fs::read_to_string(root.join("docs/operate/monitoring.md")).unwrap();
        for event in EVENTS {
            assert!(page.contains(&format!("\n### {}\n", event.name)), "{} has no section", event.name);
        }
    }
}
