//! The examples in the help. `docs/reference/cli.md` lists each one beside the command of `mqadmin`
//! for the same task.

use clap::Command;

/// A task, its command without `raftmq`, and the command of `mqadmin` without name server and cluster, which is empty if it has none.
pub(crate) const TASKS: &[(&str, &str, &str)] = &[
    ("See the state of the cluster", "status", "clusterList"),
    ("Fail if something is critical", "status --check", ""),
    ("See recent elections and other events", "cluster events", ""),
    ("List the broker groups", "cluster brokers", "clusterList"),
    ("Move all leaders off a node", "cluster step-down 2", ""),
    ("List a broker group's members", "member list", "getSyncStateSet -a CONTROLLER -b broker-a"),
    ("Choose a broker group's leader", "member transfer 2", "electMaster -a CONTROLLER -bn broker-a -b 2"),
    ("Add a member", "member add 4", ""),
    ("Let a learner vote", "member promote 4", ""),
    ("Stop a member from voting", "member demote 4", ""),
    ("Replace a member", "member replace 2 4", ""),
    ("Remove a member", "member remove 4", "cleanBrokerMetadata -a CONTROLLER -bn broker-a -b 4"),
    ("List topics", "topic list --search order", "topicList"),
    ("Find the busiest topics", "topic list --sort -stored-s --limit 10", "statsAll"),
    ("Show a topic", "topic show Orders", "topicStatus -t Orders"),
    ("Create a topic", "topic create Orders --queues 16", "updateTopic -t Orders -r 16 -w 16"),
    (
        "Create a topic for ordered messages",
        "topic create Payments --type fifo --retention 7d",
        "updateTopic -t Payments -a +message.type=FIFO",
    ),
    ("Add queues", "topic resize Orders --queues 32", "updateTopic -t Orders -r 32 -w 32"),
    (
        "Extend a topic to another broker group",
        "topic spread Orders --to broker-b",
        "updateTopic -t Orders -b ADDRESS",
    ),
    ("Make a topic read-only", "topic change Orders --permission read", "updateTopicPerm -t Orders -p 4"),
    ("Keep a topic's messages for an hour", "topic change Orders --retention 1h", ""),
    (
        "Keep messages for a year, with an archive",
        "topic change Orders --attribute reserve.time=8760",
        "updateTopic -t Orders -a +reserve.time=8760",
    ),
    ("List lite topics", "topic children Chats --group agents", "getLiteGroupInfo -p Chats -g agents"),
    ("Delete a topic", "topic delete Orders", "deleteTopic -t Orders"),
    (
        "Send a message",
        "message send Orders 'two coffees' --tag new --key order-17",
        "sendMessage -t Orders -p 'two coffees' -c new -k order-17",
    ),
    ("Send each line of a file", "message send Orders --file orders.txt", ""),
    ("Send JSON lines from a program", "message send Orders --file - --format json", ""),
    ("Follow a topic", "message receive Orders --from last --follow", ""),
    (
        "Print the messages of the last hour",
        "message receive Orders --from 1h --sql 'amount > 10'",
        "printMsg -t Orders -b TIME",
    ),
    ("List the newest messages", "message list Orders", ""),
    (
        "Browse a queue",
        "message list Orders --queue broker-a/0 --from 17",
        "printMsgByQueue -t Orders -a broker-a -i 0 -p true -d true",
    ),
    ("Find messages by key", "message search --key order-17", "queryMsgByKey -t Orders -k order-17"),
    ("Search the bodies of a topic", "message list Orders --containing 4711", ""),
    ("See what became of a message", "message timeline --key order-17", "queryMsgTraceById -i ID"),
    ("Find a message by id", "message search --id ID", "queryMsgByUniqueKey -t Orders -i ID"),
    (
        "Show a message and who has consumed it",
        "message show Orders broker-a/0/17",
        "queryMsgByOffset -t Orders -b broker-a -i 0 -o 17",
    ),
    ("Send a stored message again", "message resend Orders broker-a/0/17", ""),
    (
        "Deliver a message to one consumer group again",
        "message resend Orders broker-a/0/17 --group billing",
        "",
    ),
    ("Skip a message, and keep it as a dead letter", "message skip Orders broker-a/0/17 --group billing", ""),
    ("Cancel one delayed message", "delay cancel Orders --id ID", ""),
    ("List the consumer groups that lag", "group list --lagging", "consumerProgress"),
    ("Find out why a consumer group lags", "group show billing", "consumerStatus -g billing"),
    ("List waiting retries", "group retries billing", ""),
    (
        "Let a consumer group pop a topic",
        "group mode billing Orders pop",
        "setConsumeMode -g billing -t Orders -m POP",
    ),
    ("List popped messages in flight", "group in-flight billing", ""),
    ("Deliver a popped message again", "group release billing Orders broker-a/0/17", ""),
    ("Acknowledge a popped message", "group acknowledge billing Orders broker-a/0/17", ""),
    ("Create a consumer group", "group create billing --max-retries 5", "updateSubGroup -g billing -r 5"),
    ("Send 5 % of the keys to a canary", "group create billing-canary --lane-of billing --lane-rule 5%", ""),
    ("End a lane", "group change billing-canary --end-lane", ""),
    ("Limit the rate of a consumer group", "group change billing --rate-limit 200", ""),
    ("Pause a consumer group", "group pause billing", ""),
    ("Resume a consumer group", "group resume billing", ""),
    ("Drain one consumer", "group change billing --drain 10.0.0.7@4711", ""),
    ("Discard deferred messages after an application's rollback", "group discard-deferred billing", ""),
    ("Stop waiting for broadcasting consumers that have stopped", "group forget-stopped caches", ""),
    (
        "Disable a consumer group",
        "group change billing --enabled false",
        "updateSubGroup -g billing -s false",
    ),
    ("Delete a consumer group", "group delete billing", "deleteSubGroup -g billing -r true"),
    ("Show a consumer group's offsets", "offset show billing", "consumerProgress -g billing"),
    ("Preview a reset", "offset reset billing Orders --to 2h --preview", ""),
    (
        "Consume again from a time",
        "offset reset billing Orders --to 2026-03-01T14:30",
        "resetOffsetByTime -g billing -t Orders -s TIME",
    ),
    (
        "Go back to a time, and skip nothing",
        "offset reset billing Orders --to 2h --rewind-only",
        "resetOffsetByTime -g billing -t Orders -s TIME -f false",
    ),
    (
        "Skip the backlog",
        "offset reset billing Orders --to last",
        "skipAccumulatedMessage -g billing -t Orders",
    ),
    (
        "Copy a consumer group's offsets",
        "offset copy billing billing-v2",
        "cloneGroupOffset -s billing -d billing-v2 -t Orders",
    ),
    ("Delete the offsets of a topic that is no longer read", "offset delete billing Coupons", ""),
    ("List dead letters", "dlq list billing", "printMsg -t %DLQ%billing"),
    (
        "Resend a dead letter",
        "dlq resend billing broker-a/0/17",
        "queryMsgById -t %DLQ%billing -i ID -g billing -d CLIENT",
    ),
    ("Resend all dead letters", "dlq resend billing --all", ""),
    ("Delete dead letters", "dlq delete billing", "deleteTopic -t %DLQ%billing"),
    ("List delayed messages", "delay list --topic Orders", ""),
    ("Cancel delayed messages, except those with a level", "delay cancel Orders", ""),
    ("List open transactions", "transaction list", ""),
    ("Commit a transaction", "transaction commit broker-a/17", ""),
    ("Roll a transaction back", "transaction rollback broker-a/17", ""),
    ("List clients", "client list --search billing", "producerConnection -g GROUP -t Orders"),
    ("List changed settings", "settings list --changed", "getBrokerConfig"),
    ("Change a setting", "settings set retention_hours 24", "updateBrokerConfig -k fileReservedTime -v 24"),
    ("See the size and the lag of the archive", "archive show", ""),
    ("Let a restored broker group delete old objects", "archive take-over --broker broker-a", ""),
    ("List users", "user list", "listUser"),
    ("Show a user", "user show shop", "getAcl -s User:shop"),
    (
        "Create a user",
        "user add shop --allow Topic:orders=Pub,Sub --allow 'Group:shop-*=Sub'",
        "createUser -u shop -p SECRET; createAcl -s User:shop ...",
    ),
    ("Let a program read metrics", "user add prometheus --role view", ""),
    ("Replace a user's secret", "user set shop --new-secret", "updateUser -u shop -p SECRET"),
    ("Delete a user", "user remove shop", "deleteUser -u shop"),
    ("Give all broker groups the same users", "user copy --from broker-a", ""),
    ("Read the audit log", "user audit --search denied", ""),
    ("Plan a migration from RocketMQ", "migrate plan --from old-namesrv:9876", ""),
    ("Migrate one topic first", "migrate start --from old-namesrv:9876 --topic Orders", ""),
    ("See what a migration is waiting for", "migrate status --from old-namesrv:9876", ""),
    ("Undo a migration", "migrate undo --from old-namesrv:9876", ""),
    ("Finish a migration", "migrate finish --from old-namesrv:9876", ""),
    (
        "Take a broker group out of service",
        "cluster drain broker-b --to broker-a",
        "wipeWritePerm -b broker-b",
    ),
    ("Back up a node's broker groups", "backup /var/backups/raftmq", ""),
    ("Restore a broker group", "restore s3://backups/raftmq --dir /var/lib/raftmq --id 1", ""),
    ("Verify a backup", "log verify --backup /var/backups/raftmq", ""),
    ("Read a deleted topic from the archive", "log archived /mnt/archive --topic Orders --json", ""),
    ("List the entries of a member's log", "log entries --from 1000 --limit 20", ""),
    ("Save the messages of a stopped member", "log messages --dir /var/lib/raftmq --topic Orders --json", ""),
    ("Save a cluster under a name", "context add prod --addr mq1:8081,mq2:8081,mq3:8081", ""),
    ("Use a named cluster for all commands", "context select prod", ""),
    ("See which cluster commands use", "context show", ""),
    ("List the named clusters", "context list", ""),
    ("Use no named cluster", "context unselect", ""),
    ("Forget a named cluster", "context remove prod", ""),
    ("Complete commands in Bash", "completion bash", ""),
];

/// Adds its examples to the help of each subcommand. `path` holds the words that lead to `command`.
pub(crate) fn with_examples(command: Command, path: &str) -> Command {
    let own = TASKS.iter().filter(|(_, line, _)| !path.is_empty() && format!("{line} ").starts_with(path));
    let examples: String = own.map(|(_, line, _)| format!("\n  raftmq {line}")).collect();
    let earlier = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    let command = if examples.is_empty() {
        command
    } else {
        command.after_help(format!("{earlier}Examples:{examples}"))
    };
    command.mut_subcommands(|subcommand| {
        let path = format!("{path}{} ", subcommand.get_name());
        with_examples(subcommand, &path)
    })
}
