//! Says what an action does. People read this before they confirm it, and the audit log records it, so it has no secret and no body.

use crate::cluster::{MemberRole, SetMember};
use crate::groups::Reset;
use crate::layout::{AddBroker, DecommissionNode, Rebalance, ResizeTopic, RetireBroker, SpreadTopic};
use crate::leases::{EndLease, LeaseEnd};
use crate::messages::Resent;
use crate::operations::Request;
use crate::pending::TransactionEnd;
use crate::settings::{
    ChangeSetting, PreviewSetting, REMOVED_ATTRIBUTE, TOPIC_RESERVE_TIME, TOPIC_RETENTION,
};
use crate::text::{counted, name_of};
use crate::topics::ChangeTopic;
use crate::users::PutUser;

impl Request {
    /// Returns the effect of an action, or `None` for a query.
    pub fn effect(&self) -> Option<String> {
        Some(match self {
            Self::SetMember(change) => member_effect(change),
            Self::TransferLeadership(to) => format!(
                "Make node {} the leader of {}. Requests wait for a moment, and none fails. If the present leader is the \
                 preferred one, it stops being so until it restarts.",
                to.node, to.broker
            ),
            Self::StepDown(from) => format!(
                "Move the leadership of {} off node {}. Requests wait for a moment, and none fails. The node stays a voter, and can \
                 be elected if another leader fails. After a restart, it takes back the brokers whose preferred leader it is.",
                from.broker.as_deref().unwrap_or("all brokers"),
                from.node
            ),
            Self::AddBroker(new) if !new.preview => format!(
                "Add the broker group {} to the cluster. It gets the users, the settings and the consumer groups of the \
                 cluster, but none of the existing topics.",
                new.broker
            ),
            Self::RetireBroker(old) if !old.preview => format!(
                "Empty the broker group {}, stop it, and delete its data on all nodes. The deletion cannot be undone.",
                old.broker
            ),
            Self::ResizeTopic(resize) if !resize.preview => format!(
                "Give the topic {} {} on each of its broker groups. Clients keep working.",
                resize.topic,
                counted(resize.queues.into(), "queue")
            ),
            Self::SpreadTopic(spread) if !spread.preview => {
                format!(
                    "Give the topic {} queues on further broker groups. Clients keep working.",
                    spread.topic
                )
            }
            Self::Rebalance(rebalance) if !rebalance.preview => {
                "Spread the replicas and the leaders evenly over the nodes. Clients keep working.".to_owned()
            }
            Self::DecommissionNode(old) if !old.preview => format!(
                "Move all replicas off node {}, and remove that node from the cluster. Clients keep working.",
                old.node
            ),
            Self::CancelLayoutChange(_) => {
                "Cancel the running change of the layout. The steps that are done stay done.".to_owned()
            }
            Self::CreateTopic(new) => format!(
                "Create the topic {} with {} on {}{}.",
                new.topic,
                counted(new.queues.unwrap_or(crate::topics::DEFAULT_QUEUES).into(), "queue"),
                new.broker.as_deref().unwrap_or("each broker"),
                changes([
                    new.permission.map(|permission| format!("permission {}", name_of(&permission))),
                    new.ordered.then(|| "ordered".to_owned()),
                    list("attributes", &new.attributes),
                ]),
            ),
            Self::ChangeTopic(change) => topic_effect(change),
            Self::DeleteTopic(old) if raftmq_message::child::is_light_queue(&old.topic) => format!(
                "Delete {}{} with the offsets of its consumer groups. If it is a light queue, its messages stay in \
                 their topics. If it is a topic, its messages are deleted. This cannot be undone.",
                old.topic,
                on(&old.broker)
            ),
            Self::DeleteTopic(old) if old.keep_settings => format!(
                "Delete all messages of the topic {}{}. The empty topic stays with its settings. This cannot be undone.",
                old.topic,
                on(&old.broker)
            ),
            Self::DeleteTopic(old) => format!(
                "Delete the topic {}{} with all its messages and the offsets of its consumer groups. \
                 This cannot be undone.{}",
                old.topic,
                on(&old.broker),
                match old.topic.starts_with(raftmq_message::topic::DLQ_PREFIX) {
                    true => "",
                    false => " Its open transactions and delayed messages stay: see `raftmq delay cancel`.",
                }
            ),
            Self::SendMessage(new) => format!(
                "Send a message to the topic {}{}. Its consumer groups get it like any other.",
                new.topic,
                new.delay.as_ref().map(|delay| format!(" with a delay of {delay}")).unwrap_or_default()
            ),
            Self::CreateGroup(new) => format!(
                "Create the consumer group {}{}{}.",
                new.group,
                on(&new.broker),
                changes([
                    list("attributes", &new.attributes),
                    new.lane_of.as_ref().map(|base| format!("it is a lane of {base}")),
                    new.lane_rule.as_ref().map(|rule| format!("its rule is {rule}")),
                ])
            ),
            Self::ChangeGroup(change) => format!(
                "Change the consumer group {}{}{}.",
                change.group,
                on(&change.broker),
                changes([
                    change.enabled.map(|on| format!("it gets {}messages", if on { "" } else { "no " })),
                    change
                        .may_broadcast
                        .map(|on| format!("it may {}broadcast", if on { "" } else { "not " })),
                    change.max_retries.map(|retries| format!("at most {retries} retries")),
                    change.priority_factor.map(|percent| format!("priority factor {percent}")),
                    list("attributes", &change.attributes),
                    change.orderly.map(|on| format!(
                        "gRPC consumers get its messages in {}order",
                        if on { "" } else { "any " }
                    )),
                    change.rate_limit.map(|limit| match limit {
                        0 => "no rate limit".to_owned(),
                        _ => format!("at most {limit} messages a second"),
                    }),
                    change.paused.map(|on| format!("it is {}paused", if on { "" } else { "not " })),
                    list("drain", &change.drain),
                    list("stop draining", &change.undrain),
                    change.lane_rule.as_ref().map(|rule| format!("its rule is {rule}")),
                    change.lane_idle_time.as_ref().map(|time| format!("its idle time is {time}")),
                    change.end_lane.then(|| "the lane ends for good".to_owned()),
                ])
            ),
            Self::DeleteGroup(old) => format!(
                "Delete the consumer group {}{} with its offsets and retries. Running consumers may create \
                 it again, and then skip or repeat messages.",
                old.group,
                on(&old.broker)
            ),
            Self::ResetOffsets(reset) if !reset.preview => format!(
                "Move the offsets of the consumer group {} in {}the topic {}{} to {}. Running consumers continue there.",
                reset.group,
                match &reset.lite_topic {
                    Some(name) => format!("the lite topic {name} of "),
                    None => reset.queue.map(|queue| format!("queue {queue} of ")).unwrap_or_default(),
                },
                reset.topic,
                on(&reset.broker),
                match reset.to.as_str() {
                    "first" => "the first message",
                    "last" if reset.queue.is_some() || reset.lite_topic.is_some() => "the end",
                    "last" => "the end, and drop its retries of that topic",
                    position => position,
                }
            ),
            Self::CopyOffsets(copy) => format!(
                "Replace the offsets of the consumer group {} by those of {}{}. It also gets the unconsumed retries.",
                copy.group,
                copy.source,
                copy.topic.as_ref().map(|topic| format!(" in the topic {topic}")).unwrap_or_default()
            ),
            Self::DeleteOffsets(old) => format!(
                "Delete the offsets of the consumer group {} in the topic {}. It never gets the messages and retries of that \
                 topic which it has not consumed.",
                old.group, old.topic
            ),
            Self::ForgetStopped(old) => format!(
                "Forget the stopped broadcasting consumers of the consumer group {}. The cluster then removes queues and broker \
                 groups without waiting for them. A forgotten consumer that returns counts as a new one.",
                old.group
            ),
            Self::DiscardDeferred(old) => format!(
                "Discard the deferred messages of the consumer group {}{}. It never gets them.",
                old.group,
                old.topic.as_ref().map(|topic| format!(" in the topic {topic}")).unwrap_or_default()
            ),
            Self::SetRequestMode(set) => format!(
                "Let the consumer group {} {} the topic {}. Consumers that assign their queues themselves keep pulling. Messages \
                 in flight may be delivered twice.",
                set.group,
                name_of(&set.mode),
                set.topic
            ),
            Self::CancelDelayed(cancel) => format!(
                "Cancel the delayed messages of the topic {}, except those with a delay level. \
                 This cannot be undone.{}",
                cancel.topic,
                only_on(&cancel.broker)
            ),
            Self::EndLease(end) => lease_effect(end),
            Self::ResendDeadLetters(resend) => format!(
                "Deliver {} to the consumer group {} again, with a new count of retries. \
                 Other consumer groups get nothing.",
                match &resend.positions[..] {
                    [] if resend.all => "all dead letters that were not resent yet".to_owned(),
                    [only] => format!("the dead letter {only}"),
                    several => counted(several.len() as u64, "dead letter"),
                },
                resend.group
            ),
            Self::EndTransaction(end) => {
                let (verb, result) = match end.end {
                    TransactionEnd::Commit => ("Commit", "Consumers get its message"),
                    TransactionEnd::Rollback => ("Roll back", "Consumers never get its message"),
                };
                format!(
                    "{verb} the transaction {}/{}. {result}, whatever its producer says later.",
                    end.broker, end.offset
                )
            }
            Self::ChangeSetting(change) => format!(
                "Set {} to {} on {}. The value applies at once, and stays after restarts.{}",
                change.key,
                change.value,
                change.broker.as_deref().unwrap_or("all brokers"),
                if gives_up_unarchived(change) {
                    " While the archive is behind, all topics can then lose messages before their time."
                } else if self.is_risky() {
                    " It decides when data is deleted for good."
                } else {
                    ""
                }
            ),
            Self::FinishUpgrade(of) => format!("Finish the upgrade of {}. This cannot be undone.", of.broker),
            Self::TakeOverArchive(of) => format!(
                "Let {} delete the expired objects that earlier groups have archived. Those groups and their \
                 other copies then lose messages, so they must never run again. A folder without an owner \
                 becomes its archive. This cannot be undone.",
                of.broker.as_deref().unwrap_or("all brokers")
            ),
            Self::PutUser(user) => user_effect(user) + &only_on(&user.broker),
            Self::DeleteUser(old) => {
                format!("Delete the user {}, and close its connections.{}", old.name, only_on(&old.broker))
            }
            Self::CopyUsers(copy) => format!(
                "Copy the users of {} with their secrets and rights, and delete all other users.{}",
                copy.from,
                only_on(&copy.broker)
            ),
            Self::ImportUsers(import) => {
                format!("Import users, and replace all rules of those that exist.{}", only_on(&import.broker))
            }
            _ => return None,
        })
    }

    /// Says what has happened after `brokers` have executed an action.
    pub fn outcome(&self, brokers: &str) -> String {
        match self {
            Self::SetMember(change) => format!("{brokers} has accepted the change of node {}.", change.node),
            Self::TransferLeadership(to) => format!("Node {} leads {brokers}.", to.node),
            Self::StepDown(from) => format!("Node {} no longer leads {brokers}.", from.node),
            Self::CreateTopic(new) => format!("The topic {} is created on {brokers}.", new.topic),
            Self::ChangeTopic(change) => format!("The topic {} is changed on {brokers}.", change.topic),
            Self::DeleteTopic(old) if old.keep_settings => {
                format!("The messages of the topic {} are deleted on {brokers}.", old.topic)
            }
            Self::DeleteTopic(old) => format!("The topic {} is deleted on {brokers}.", old.topic),
            Self::CreateGroup(new) => format!("The consumer group {} is created on {brokers}.", new.group),
            Self::ChangeGroup(change) => {
                format!("The consumer group {} is changed on {brokers}.", change.group)
            }
            Self::DeleteGroup(old) => format!("The consumer group {} is deleted on {brokers}.", old.group),
            Self::CopyOffsets(copy) => {
                format!("{} has the offsets of {} on {brokers}.", copy.group, copy.source)
            }
            Self::DeleteOffsets(old) => {
                format!("The offsets of {} in {} are deleted on {brokers}.", old.group, old.topic)
            }
            Self::ForgetStopped(old) => {
                format!("The stopped broadcasting consumers of {} are forgotten on {brokers}.", old.group)
            }
            Self::DiscardDeferred(old) => {
                format!("The deferred messages of {} are discarded on {brokers}.", old.group)
            }
            Self::SetRequestMode(set) => {
                format!("{} {}s {} on {brokers}.", set.group, name_of(&set.mode), set.topic)
            }
            Self::EndLease(end) => {
                format!("The message {brokers}/{}/{} is {}d.", end.queue, end.offset, name_of(&end.end))
            }
            Self::EndTransaction(end) => {
                let result = if end.end == TransactionEnd::Commit { "committed" } else { "rolled back" };
                format!("The transaction {brokers}/{} is {result}.", end.offset)
            }
            Self::ChangeSetting(change) => format!("{} is {} on {brokers}.", change.key, change.value),
            Self::PutUser(user) => format!("The user {} is stored on {brokers}.", user.name),
            Self::DeleteUser(old) => format!("The user {} is deleted on {brokers}.", old.name),
            Self::ImportUsers(_) => format!("The users are imported on {brokers}."),
            Self::CopyUsers(copy) => format!("The users of {} are stored on {brokers}.", copy.from),
            Self::FinishUpgrade(_) => format!("The upgrade of {brokers} is finished."),
            Self::TakeOverArchive(_) => format!("The archive is taken over on {brokers}."),
            Self::AddBroker(_)
            | Self::RetireBroker(_)
            | Self::ResizeTopic(_)
            | Self::SpreadTopic(_)
            | Self::Rebalance(_)
            | Self::DecommissionNode(_) => "The change has begun, and runs inside the cluster.".to_owned(),
            Self::CancelLayoutChange(_) => "The change is being cancelled.".to_owned(),
            _ => format!("Done on {brokers}."),
        }
    }

    /// Returns the query for the messages that an action lets expire, if it changes their retention.
    pub fn expiry_preview(&self) -> Option<PreviewSetting> {
        match self.clone() {
            Self::ChangeSetting(ChangeSetting { key, value, broker }) => {
                let words = ["retention", "expiry", "filereservedtime", "retain", "local", "delete"];
                let concerns_retention =
                    words.iter().any(|word| key.to_lowercase().trim_start_matches('-').starts_with(word));
                concerns_retention.then_some(PreviewSetting { key, value, broker, ..Default::default() })
            }
            Self::ChangeTopic(ChangeTopic { topic, attributes, broker, .. }) => {
                let new_value = |wanted: &str| {
                    let mut given = attributes.iter().filter_map(|text| text.split_once('='));
                    let value = given.rfind(|(name, _)| name.trim() == wanted)?.1.trim();
                    Some(if value.is_empty() { REMOVED_ATTRIBUTE } else { value }.to_owned())
                };
                let mut reserve_time = new_value(TOPIC_RESERVE_TIME);
                let (key, value) = match new_value(TOPIC_RETENTION) {
                    Some(value) => (TOPIC_RETENTION, value),
                    None => (TOPIC_RESERVE_TIME, reserve_time.take()?),
                };
                Some(PreviewSetting { key: key.to_owned(), value, broker, topic: Some(topic), reserve_time })
            }
            _ => None,
        }
    }

    /// Returns the query for the plan of an action, if the action changes the layout.
    pub fn plan_preview(&self) -> Option<Self> {
        Some(match self.clone() {
            Self::AddBroker(new) => AddBroker { preview: true, ..new }.into(),
            Self::RetireBroker(old) => RetireBroker { preview: true, ..old }.into(),
            Self::ResizeTopic(resize) => ResizeTopic { preview: true, ..resize }.into(),
            Self::SpreadTopic(spread) => SpreadTopic { preview: true, ..spread }.into(),
            Self::Rebalance(rebalance) => Rebalance { preview: true, ..rebalance }.into(),
            Self::DecommissionNode(old) => DecommissionNode { preview: true, ..old }.into(),
            _ => return None,
        })
    }

    /// Returns true if a person should confirm the action, although scripts need not.
    pub fn is_risky(&self) -> bool {
        match self {
            Self::ChangeTopic(change) => change.write_queues.is_some() || may_end_lite_topics(change),
            Self::ChangeSetting(change) if gives_up_unarchived(change) => true,
            Self::ChangeSetting(change) => matches!(
                &*change.key.trim_start_matches("--").replace('-', "_"),
                "disk_clean_forcibly"
                    | "no_forced_cleaning"
                    | "retain_unconsumed_hours"
                    | "unused_group_hours"
                    | "transaction_check_max"
            ),
            _ => false,
        }
    }

    /// Returns true if the action can lose messages or repeat them.
    pub fn is_destructive(&self) -> bool {
        match self {
            Self::ResetOffsets(_) | Self::CopyOffsets(_) | Self::EndTransaction(_) | Self::EndLease(_) => {
                true
            }
            Self::CancelDelayed(_) | Self::TakeOverArchive(_) | Self::RetireBroker(_) => true,
            Self::ChangeSetting(change) => gives_up_unarchived(change),
            Self::ResendDeadLetters(resend) => resend.all,
            Self::ChangeTopic(change) => change.read_queues.is_some(),
            _ => self.spec().method == "DELETE",
        }
    }
}

impl Reset {
    /// Says how many messages a reset repeats and skips.
    pub fn summary(&self) -> String {
        format!(
            "The consumer group gets {} again and skips {}.",
            counted(self.repeated, "message"),
            counted(self.skipped, "message")
        )
    }
}

impl Resent {
    pub fn summary(&self) -> String {
        let skipped =
            (self.skipped > 0).then(|| format!(", and skipped {} that had been resent before", self.skipped));
        let failure = self
            .first_failure
            .as_ref()
            .map(|first| format!(" {} could not be resent, such as {first}", self.failed));
        format!(
            "Resent {}{}.{}",
            counted(self.resent, "dead letter"),
            skipped.unwrap_or_default(),
            failure.unwrap_or_default()
        )
    }
}

fn on(broker: &Option<String>) -> String {
    broker.as_ref().map(|broker| format!(" on {broker}")).unwrap_or_default()
}

fn only_on(broker: &Option<String>) -> String {
    broker.as_ref().map(|broker| format!(" Only {broker} is changed.")).unwrap_or_default()
}

fn list(name: &str, items: &[String]) -> Option<String> {
    (!items.is_empty()).then(|| format!("{name} {}", items.join(" ")))
}

fn changes<const N: usize>(given: [Option<String>; N]) -> String {
    let given: Vec<_> = given.into_iter().flatten().collect();
    if given.is_empty() { String::new() } else { format!(": {}", given.join("; ")) }
}

fn member_effect(SetMember { broker, node, role, replaces, force }: &SetMember) -> String {
    let effect = match (role, replaces) {
        (MemberRole::Removed, _) => {
            format!(
                "Remove node {node} from {broker}. It can be stopped once no other broker has it as a member."
            )
        }
        (MemberRole::Learner, _) => {
            format!("Make node {node} a learner of {broker}. It copies the log, but does not vote.")
        }
        (MemberRole::Voter, None) => {
            format!("Make node {node} a voter of {broker}. It votes once it has copied the log.")
        }
        (MemberRole::Voter, Some(old)) => {
            format!(
                "Replace node {old} of {broker} by node {node}. Node {old} leaves once node {node} has copied the log."
            )
        }
    };
    effect + if *force { " The broker may stop serving if too few voters remain." } else { "" }
}

fn lease_effect(EndLease { group, topic, broker, queue, offset, end }: &EndLease) -> String {
    let (verb, result) = match end {
        LeaseEnd::Release => ("Release", "gets it again, although its consumer may still work on it"),
        LeaseEnd::Acknowledge => ("Acknowledge", "never gets it again, even if its consumer fails"),
    };
    format!("{verb} the message {broker}/{queue}/{offset} of {topic}. The consumer group {group} {result}.")
}

fn gives_up_unarchived(change: &ChangeSetting) -> bool {
    change.key.trim_start_matches("--").replace('-', "_") == "delete_unarchived" && change.value != "false"
}

fn may_end_lite_topics(change: &ChangeTopic) -> bool {
    change.attributes.iter().any(|own| own.strip_prefix("message.type=").is_some_and(|kind| kind != "LITE"))
}

fn topic_effect(change: &ChangeTopic) -> String {
    let given = changes([
        change.read_queues.map(|queues| counted(queues.into(), "read queue")),
        change.write_queues.map(|queues| counted(queues.into(), "write queue")),
        change.permission.map(|permission| format!("permission {}", name_of(&permission))),
        change.ordered.map(|on| if on { "ordered" } else { "not ordered" }.to_owned()),
        list("attributes", &change.attributes),
    ]);
    let caution =
        change.read_queues.map(|_| " Consumers do not get the messages of queues beyond the read queues.");
    let moved = change
        .write_queues
        .map(|_| " Keys may move to other queues, so let orderly consumers catch up first. `raftmq topic resize` does that for you.");
    let retyped = may_end_lite_topics(change)
        .then_some(" If it has lite topics, their consumers get no more messages.");
    let cautions: String = caution.into_iter().chain(moved).chain(retyped).collect();
    format!("Change the topic {}{}{given}.{cautions}", change.topic, on(&change.broker))
}

fn user_effect(user: &PutUser) -> String {
    let given = changes([
        user.secret.as_ref().map(|_| "a new secret".to_owned()),
        user.role.map(|role| format!("role {}", name_of(&role))),
        user.enabled.map(|on| if on { "enabled" } else { "disabled" }.to_owned()),
        list("allow", &user.allow),
        list("deny", &user.deny),
        list("neither permissions nor denials for", &user.revoke),
        user.requests_per_second.map(|rate| format!("{rate} requests a second")),
        user.bytes_per_second.map(|rate| format!("{rate} bytes a second")),
    ]);
    match user.create {
        true => format!("Create the user {}{given}.", user.name),
        false => format!(
            "Change the user {}{given}. Its connections end if they lose a right that they use.",
            user.name
        ),
    }
}
