//! Says what an action does. People read this before they confirm it, and the audit log records it, so it has no secret and no body.

use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};

use crate::cluster::{MemberRole, SetMember};
use crate::groups::{ChangeGroup, Reset, ResetOffsets};
use crate::interventions::{RedeliverMessage, SkipMessage};
use crate::layout::{AddBroker, DecommissionNode, Rebalance, ResizeTopic, RetireBroker, SpreadTopic};
use crate::leases::{EndLease, LeaseEnd, RequestMode};
use crate::messages::{GetMessage, Message, MessageDetails, ResendMessage, Resent, SearchMessages};
use crate::operations::Request;
use crate::page::Done;
use crate::pending::{CancelDelayed, EndTransaction, TransactionEnd};
use crate::settings::{
    ChangeSetting, PreviewSetting, REMOVED_ATTRIBUTE, TOPIC_RESERVE_TIME, TOPIC_RETENTION,
};
use crate::text::{counted, visible_value, word_of};
use crate::topics::ChangeTopic;
use crate::tr;
use crate::users::PutUser;

impl Request {
    /// Returns the effect of an action, or `None` for a query.
    pub fn effect(&self) -> Option<String> {
        Some(match self {
            Self::SetMember(change) => member_effect(change),
            Self::TransferLeadership(to) => {
                tr!("effect-transfer-leader", node = to.node, broker = to.broker)
            }
            Self::StepDown(from) => {
                tr!("effect-step-down", brokers = or_all(&from.broker), node = from.node)
            }
            Self::AddBroker(new) if !new.preview => {
                tr!("effect-add-broker", broker = new.broker)
            }
            Self::RetireBroker(old) if !old.preview => {
                tr!("effect-retire-broker", broker = old.broker)
            }
            Self::ResizeTopic(resize) if !resize.preview => tr!(
                "effect-resize-topic",
                topic = resize.topic,
                queues = counted(resize.queues.into(), "queue")
            ),
            Self::SpreadTopic(spread) if !spread.preview => {
                tr!("effect-spread-topic", topic = spread.topic)
            }
            Self::Rebalance(rebalance) if !rebalance.preview => {
                tr!("effect-rebalance")
            }
            Self::DecommissionNode(old) if !old.preview => {
                tr!("effect-decommission", node = old.node)
            }
            Self::CancelLayoutChange(_) => {
                tr!("effect-cancel-change")
            }
            Self::CreateTopic(new) => tr!(
                "effect-create-topic",
                topic = new.topic,
                queues = counted(new.queues.unwrap_or(crate::topics::DEFAULT_QUEUES).into(), "queue"),
                brokers = new.broker.clone().unwrap_or_else(|| tr!("effect-each-broker")),
                changes = changes([
                    new.permission
                        .map(|permission| tr!("effect-permission", permission = word_of(&permission))),
                    new.ordered.then(|| tr!("effect-ordered")),
                    list(&tr!("effect-attributes"), &new.attributes),
                ])
            ),
            Self::ChangeTopic(change) => topic_effect(change),
            Self::DeleteTopic(old) if raftmq_message::child::is_light_queue(&old.topic) => {
                tr!("effect-delete-light-queue", topic = old.topic, on_broker = on(&old.broker))
            }
            Self::DeleteTopic(old) if old.keep_settings => {
                tr!("effect-empty-topic", topic = old.topic, on_broker = on(&old.broker))
            }
            Self::DeleteTopic(old) => tr!(
                "effect-delete-topic",
                topic = old.topic,
                on_broker = on(&old.broker),
                remains = match raftmq_message::topic::is_dead_letter_queue(&old.topic) {
                    true => String::new(),
                    false => tr!("effect-delete-topic-remains"),
                }
            ),
            Self::SendMessage(new) => tr!(
                "effect-send-message",
                topic = new.topic,
                delay = new
                    .delay
                    .as_ref()
                    .map(|delay| tr!("effect-send-message-delay", delay))
                    .unwrap_or_default()
            ),
            Self::CreateGroup(new) => tr!(
                "effect-create-group",
                group = new.group,
                on_broker = on(&new.broker),
                changes = changes([
                    list(&tr!("effect-attributes"), &new.attributes),
                    new.lane_of.as_ref().map(|base| tr!("effect-lane-base", base)),
                    new.lane_rule.as_ref().map(|rule| tr!("effect-lane-rule", rule)),
                ])
            ),
            Self::ChangeGroup(change) => tr!(
                "effect-change-group",
                group = change.group,
                on_broker = on(&change.broker),
                changes = changes([
                    change.enabled.map(|on| if on {
                        tr!("effect-group-enabled-on")
                    } else {
                        tr!("effect-group-enabled-off")
                    }),
                    change.may_broadcast.map(|on| if on {
                        tr!("effect-group-broadcast-on")
                    } else {
                        tr!("effect-group-broadcast-off")
                    }),
                    change.max_retries.map(|retries| tr!("effect-group-max-retries", retries)),
                    change.priority_factor.map(|percent| tr!("effect-priority-factor", percent)),
                    list(&tr!("effect-attributes"), &change.attributes),
                    change.orderly.map(|on| if on {
                        tr!("effect-group-orderly-on")
                    } else {
                        tr!("effect-group-orderly-off")
                    }),
                    change.rate_limit.map(|limit| match limit {
                        0 => tr!("effect-group-rate-limit-off"),
                        _ => tr!("effect-group-rate-limit", limit),
                    }),
                    change.paused.map(|on| if on {
                        tr!("effect-group-paused-on")
                    } else {
                        tr!("effect-group-paused-off")
                    }),
                    list(&tr!("effect-drain"), &change.drain),
                    list(&tr!("effect-stop-draining"), &change.undrain),
                    change.lane_rule.as_ref().map(|rule| tr!("effect-lane-rule", rule)),
                    change.lane_idle_time.as_ref().map(|time| tr!("effect-lane-idle-time", time)),
                    change.end_lane.then(|| tr!("effect-lane-end")),
                ])
            ),
            Self::DeleteGroup(old) => {
                tr!("effect-delete-group", group = old.group, on_broker = on(&old.broker))
            }
            Self::ResetOffsets(reset) if !reset.preview => reset_effect(reset),
            Self::CopyOffsets(copy) => tr!(
                "effect-copy-offsets",
                group = copy.group,
                source = copy.source,
                in_topic = in_topic(&copy.topic)
            ),
            Self::DeleteOffsets(old) => {
                tr!("effect-delete-offsets", group = old.group, topic = old.topic)
            }
            Self::ForgetStopped(old) => {
                tr!("effect-forget-stopped", group = old.group)
            }
            Self::DiscardDeferred(old) => {
                tr!("effect-discard-deferred", group = old.group, in_topic = in_topic(&old.topic))
            }
            Self::SetRequestMode(set) => {
                tr!("effect-set-mode", group = set.group, mode = word_of(&set.mode), topic = set.topic)
            }
            Self::ResendMessage(ResendMessage { topic, broker, queue, offset })
                if topic == TRANS_CHECK_MAX_TIME_TOPIC =>
            {
                tr!("effect-resend-given-up", broker, queue, offset)
            }
            Self::ResendMessage(ResendMessage { topic, broker, queue, offset }) => {
                tr!("effect-resend-message", broker, queue, offset, topic)
            }
            Self::RedeliverMessage(again) if !again.preview => redelivery_effect(again),
            Self::SkipMessage(skip) if !skip.preview => skip_effect(skip),
            Self::CancelDelayed(CancelDelayed { topic, id: Some(id), .. }) => {
                tr!("effect-cancel-delayed-one", id, topic)
            }
            Self::CancelDelayed(cancel) => {
                tr!("effect-cancel-delayed-all", topic = cancel.topic, only_on = only_on(&cancel.broker))
            }
            Self::EndLease(end) => lease_effect(end),
            Self::ResendDeadLetters(resend) => tr!(
                "effect-resend-dead-letters",
                dead_letters = match &resend.positions[..] {
                    [] if let Some(text) = &resend.containing =>
                        tr!("effect-dead-letters-filtered", text = crate::text::quoted(text)),
                    [] if resend.all => tr!("effect-dead-letters-all"),
                    [only] => tr!("effect-dead-letters-one", only),
                    several => counted(several.len() as u64, "dead letter"),
                },
                group = resend.group
            ),
            Self::EndTransaction(end) => {
                let position = format!("{}/{}", end.broker, end.offset);
                match end.end {
                    TransactionEnd::Commit => tr!("effect-commit-transaction", position),
                    TransactionEnd::Rollback => tr!("effect-roll-back-transaction", position),
                }
            }
            Self::ChangeSetting(change) => tr!(
                "effect-set-setting",
                key = change.key,
                value = visible_value(&change.value),
                brokers = or_all(&change.broker),
                risk = if gives_up_unarchived(change) {
                    tr!("effect-caution-unarchived")
                } else if self.is_risky() {
                    tr!("effect-caution-deletion-setting")
                } else {
                    String::new()
                }
            ),
            Self::FinishUpgrade(of) => tr!("effect-finish-upgrade", broker = of.broker),
            Self::TakeOverArchive(of) => {
                tr!("effect-take-over-archive", brokers = or_all(&of.broker))
            }
            Self::PutUser(user) => user_effect(user) + &only_on(&user.broker),
            Self::DeleteUser(old) => {
                tr!("effect-delete-user", name = old.name, only_on = only_on(&old.broker))
            }
            Self::CopyUsers(copy) => {
                tr!("effect-copy-users", from = copy.from, only_on = only_on(&copy.broker))
            }
            Self::ImportUsers(import) => {
                tr!("effect-import-users", only_on = only_on(&import.broker))
            }
            _ => return None,
        })
    }

    /// Says what has happened after `brokers` have executed an action.
    pub fn outcome(&self, brokers: &str) -> String {
        match self {
            _ if self.is_empty_change() => tr!("effect-nothing-given"),
            Self::SetMember(change) => tr!("effect-change-member-done", brokers, node = change.node),
            Self::TransferLeadership(to) => tr!("effect-transfer-leader-done", node = to.node, brokers),
            Self::StepDown(from) => tr!("effect-step-down-done", node = from.node, brokers),
            Self::CreateTopic(new) => tr!("effect-create-topic-done", topic = new.topic, brokers),
            Self::ChangeTopic(change) => tr!("effect-change-topic-done", topic = change.topic, brokers),
            Self::DeleteTopic(old) if old.keep_settings => {
                tr!("effect-empty-topic-done", topic = old.topic, brokers)
            }
            Self::DeleteTopic(old) => tr!("effect-delete-topic-done", topic = old.topic, brokers),
            Self::CreateGroup(new) => tr!("effect-create-group-done", group = new.group, brokers),
            Self::ChangeGroup(change) => {
                tr!("effect-change-group-done", group = change.group, brokers)
            }
            Self::DeleteGroup(old) => tr!("effect-delete-group-done", group = old.group, brokers),
            Self::CopyOffsets(copy) => {
                tr!("effect-copy-offsets-done", group = copy.group, source = copy.source, brokers)
            }
            Self::DeleteOffsets(old) => {
                tr!("effect-delete-offsets-done", group = old.group, topic = old.topic, brokers)
            }
            Self::ForgetStopped(old) => {
                tr!("effect-forget-stopped-done", group = old.group, brokers)
            }
            Self::DiscardDeferred(old) => {
                tr!("effect-discard-deferred-done", group = old.group, brokers)
            }
            Self::SetRequestMode(set) => match set.mode {
                RequestMode::Pull => {
                    tr!("effect-set-mode-pull-done", group = set.group, topic = set.topic, brokers)
                }
                RequestMode::Pop => {
                    tr!("effect-set-mode-pop-done", group = set.group, topic = set.topic, brokers)
                }
            },
            Self::EndLease(end) => {
                let position = format!("{brokers}/{}/{}", end.queue, end.offset);
                match end.end {
                    LeaseEnd::Release => tr!("effect-release-done", position),
                    LeaseEnd::Acknowledge => tr!("effect-acknowledge-done", position),
                }
            }
            Self::RedeliverMessage(again) if again.preview => {
                tr!("effect-preview", effect = redelivery_effect(again))
            }
            Self::SkipMessage(skip) if skip.preview => tr!("effect-preview", effect = skip_effect(skip)),
            Self::RedeliverMessage(RedeliverMessage { group, queue, offset, .. }) => {
                let position = format!("{brokers}/{queue}/{offset}");
                tr!("effect-redeliver-done", position, group)
            }
            Self::SkipMessage(SkipMessage { group, queue, offset, .. }) => {
                let position = format!("{brokers}/{queue}/{offset}");
                tr!("effect-skip-done", position, group)
            }
            Self::EndTransaction(end) => {
                let position = format!("{brokers}/{}", end.offset);
                match end.end {
                    TransactionEnd::Commit => tr!("effect-commit-transaction-done", position),
                    TransactionEnd::Rollback => tr!("effect-roll-back-transaction-done", position),
                }
            }
            Self::ChangeSetting(change) => {
                tr!(
                    "effect-set-setting-done",
                    key = change.key,
                    value = visible_value(&change.value),
                    brokers
                )
            }
            Self::PutUser(user) => tr!("effect-store-user-done", name = user.name, brokers),
            Self::DeleteUser(old) => tr!("effect-delete-user-done", name = old.name, brokers),
            Self::ImportUsers(_) => tr!("effect-import-users-done", brokers),
            Self::CopyUsers(copy) => tr!("effect-copy-users-done", from = copy.from, brokers),
            Self::FinishUpgrade(_) => tr!("effect-finish-upgrade-done", brokers),
            Self::TakeOverArchive(_) => tr!("effect-take-over-archive-done", brokers),
            Self::AddBroker(_)
            | Self::RetireBroker(_)
            | Self::ResizeTopic(_)
            | Self::SpreadTopic(_)
            | Self::Rebalance(_)
            | Self::DecommissionNode(_) => tr!("effect-layout-change-started"),
            Self::CancelLayoutChange(_) => tr!("effect-cancel-change-done"),
            _ => tr!("effect-generic-done", brokers),
        }
    }

    fn is_empty_change(&self) -> bool {
        let empty: Self = match self.clone() {
            Self::ChangeTopic(ChangeTopic { topic, broker, .. }) => {
                ChangeTopic { topic, broker, ..Default::default() }.into()
            }
            Self::ChangeGroup(ChangeGroup { group, broker, .. }) => {
                ChangeGroup { group, broker, ..Default::default() }.into()
            }
            _ => return false,
        };
        empty.parameters() == self.parameters()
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

    /// Returns the query for the message that an action concerns, if it concerns a single one. [`Self::messages_in`] reads
    /// the answer.
    pub fn message_preview(&self) -> Option<Self> {
        Some(match self.clone() {
            Self::ResendMessage(ResendMessage { topic, broker, queue, offset })
            | Self::RedeliverMessage(RedeliverMessage { topic, broker, queue, offset, .. })
            | Self::SkipMessage(SkipMessage { topic, broker, queue, offset, .. })
            | Self::EndLease(EndLease { topic, broker, queue, offset, .. }) => {
                GetMessage { topic, broker, queue, offset }.into()
            }
            Self::EndTransaction(EndTransaction { broker, offset, .. }) => {
                GetMessage { topic: TRANS_HALF_TOPIC.to_owned(), broker, queue: 0, offset }.into()
            }
            Self::CancelDelayed(CancelDelayed { topic, id: id @ Some(_), .. }) => {
                SearchMessages { id, topic: Some(topic), ..Default::default() }.into()
            }
            _ => return None,
        })
    }

    /// Returns the messages in the answer to [`Self::message_preview`]. A search by id also finds keys, which an action ignores.
    pub fn messages_in(&self, answer: &serde_json::Value) -> Vec<Message> {
        let Self::CancelDelayed(cancel) = self else {
            let details = serde_json::from_value(answer.clone());
            return Vec::from_iter(details.map(|details: MessageDetails| details.message));
        };
        let mut found: Vec<Message> = serde_json::from_value(answer["items"].clone()).unwrap_or_default();
        found.retain(|message| message.is_waiting && Some(&message.id) == cancel.id.as_ref());
        found
    }

    /// Returns the query that checks an action on one message, and that fails as the action would.
    pub fn dry_run(&self) -> Option<Self> {
        Some(match self.clone() {
            Self::RedeliverMessage(again) => RedeliverMessage { preview: true, ..again }.into(),
            Self::SkipMessage(skip) => SkipMessage { preview: true, ..skip }.into(),
            _ => return None,
        })
    }

    /// Returns the sentences that an answer has besides [`Self::outcome`].
    pub fn consequences<'a>(&self, done: &'a Done) -> Option<&'a str> {
        let rest = done.message.strip_prefix(&self.outcome(&done.brokers.join(", ")))?;
        Some(rest.trim_start()).filter(|rest| !rest.is_empty())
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
            Self::CancelDelayed(_)
            | Self::TakeOverArchive(_)
            | Self::RetireBroker(_)
            | Self::RedeliverMessage(_)
            | Self::SkipMessage(_)
            | Self::ResendMessage(_) => true,
            Self::ChangeSetting(change) => gives_up_unarchived(change),
            Self::ResendDeadLetters(resend) => resend.all,
            Self::ChangeTopic(change) => change.read_queues.is_some(),
            _ => self.spec().method == "DELETE",
        }
    }
}

impl Reset {
    /// Says how many messages a reset repeats and skips, and names the retries among them.
    pub fn summary(&self) -> String {
        let retries = self.skipped_retries.filter(|count| *count > 0);
        let retries =
            retries.map(|count| tr!("effect-reset-offsets-retries", messages = counted(count, "message")));
        tr!(
            "effect-reset-offsets-summary",
            repeated = counted(self.repeated, "message"),
            skipped = counted(self.skipped, "message"),
            retries = retries.unwrap_or_default()
        )
    }
}

impl Resent {
    pub fn summary(&self) -> String {
        let skipped =
            (self.skipped > 0).then(|| tr!("effect-resend-dead-letters-skipped", skipped = self.skipped));
        let failure = self
            .first_failure
            .as_ref()
            .map(|first| tr!("effect-resend-dead-letters-failed", failed = self.failed, first));
        tr!(
            "effect-resend-dead-letters-done",
            dead_letters = counted(self.resent, "dead letter"),
            skipped = skipped.unwrap_or_default(),
            failure = failure.unwrap_or_default()
        )
    }
}

fn on(broker: &Option<String>) -> String {
    broker.as_ref().map(|broker| tr!("effect-scope-broker", broker)).unwrap_or_default()
}

fn only_on(broker: &Option<String>) -> String {
    broker.as_ref().map(|broker| tr!("effect-scope-single-broker", broker)).unwrap_or_default()
}

fn or_all(broker: &Option<String>) -> String {
    broker.clone().unwrap_or_else(|| tr!("effect-all-brokers"))
}

fn in_topic(topic: &Option<String>) -> String {
    topic.as_ref().map(|topic| tr!("effect-scope-topic", topic)).unwrap_or_default()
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
            tr!("effect-remove-member", node, broker)
        }
        (MemberRole::Learner, _) => {
            tr!("effect-make-learner", node, broker)
        }
        (MemberRole::Voter, None) => {
            tr!("effect-make-voter", node, broker)
        }
        (MemberRole::Voter, Some(old)) => {
            tr!("effect-replace-member", old, broker, node)
        }
    };
    if *force { effect + &tr!("effect-caution-quorum") } else { effect }
}

fn lease_effect(EndLease { group, topic, broker, queue, offset, end }: &EndLease) -> String {
    let position = format!("{broker}/{queue}/{offset}");
    match end {
        LeaseEnd::Release => tr!("effect-release", position, topic, group),
        LeaseEnd::Acknowledge => tr!("effect-acknowledge", position, topic, group),
    }
}

fn skip_effect(SkipMessage { topic, broker, queue, offset, group, .. }: &SkipMessage) -> String {
    let position = format!("{broker}/{queue}/{offset}");
    tr!("effect-skip", position, topic, group)
}

fn redelivery_effect(
    RedeliverMessage { topic, broker, queue, offset, group, .. }: &RedeliverMessage,
) -> String {
    let position = format!("{broker}/{queue}/{offset}");
    tr!("effect-redeliver", position, topic, group)
}

fn reset_effect(reset: &ResetOffsets) -> String {
    let ResetOffsets { group, topic, to, broker, queue, lite_topic, rewind_only, .. } = reset;
    let place = match (lite_topic, queue) {
        (Some(name), _) => tr!("effect-place-lite-topic", name, topic),
        (None, Some(queue)) => tr!("effect-place-queue", queue, topic),
        (None, None) => tr!("effect-place-topic", topic),
    };
    let position = match to.as_str() {
        "first" => tr!("effect-position-start"),
        "last" | "now" if queue.is_some() || lite_topic.is_some() || *rewind_only => {
            tr!("effect-position-end")
        }
        "last" | "now" => tr!("effect-position-end-without-retries"),
        position => position.to_owned(),
    };
    let limit = rewind_only.then(|| tr!("effect-reset-offsets-rewind-only")).unwrap_or_default();
    tr!("effect-reset-offsets", group, place, on_broker = on(broker), position, limit)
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
        change.permission.map(|permission| tr!("effect-permission", permission = word_of(&permission))),
        change.ordered.map(|on| if on { tr!("effect-ordered") } else { tr!("effect-not-ordered") }),
        list(&tr!("effect-attributes"), &change.attributes),
    ]);
    let caution = change.read_queues.map(|_| tr!("effect-caution-unread-queues"));
    let moved = change.write_queues.map(|_| tr!("effect-caution-key-order"));
    let retyped = may_end_lite_topics(change).then(|| tr!("effect-caution-lite-topics"));
    let cautions: String = caution.into_iter().chain(moved).chain(retyped).collect();
    tr!("effect-change-topic", topic = change.topic, on_broker = on(&change.broker), given, cautions)
}

fn user_effect(user: &PutUser) -> String {
    let given = changes([
        user.secret.as_ref().map(|_| tr!("effect-new-secret")),
        user.role.map(|role| tr!("effect-role", role = word_of(&role))),
        user.enabled.map(|on| if on { tr!("effect-enabled") } else { tr!("effect-disabled") }),
        list(&tr!("effect-allow"), &user.allow),
        list(&tr!("effect-deny"), &user.deny),
        list(&tr!("effect-user-clear-rules"), &user.revoke),
        user.requests_per_second.map(|rate| tr!("effect-user-request-rate", rate)),
        user.bytes_per_second.map(|rate| tr!("effect-user-byte-rate", rate)),
    ]);
    match user.create {
        true => tr!("effect-create-user", name = user.name, given),
        false => tr!("effect-change-user", name = user.name, given),
    }
}
