//! Checks each request against the permission in its row of the request table. The member that executes a request checks it, so a
//! forwarded one is checked by the leader, with the client's own signature and address.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raftmq_access::{AccessControl, Action, Actions, Denial, Need, Principal};
use raftmq_broker::queue::light_queues::named_light_queues;
use raftmq_broker::queue::retry_queues::{GroupTopic, popped_topic, require_topic};
use raftmq_broker::state::State;
use raftmq_broker::state::delivery_attributes::{base_need, bases_of_change};
use raftmq_broker::state::lite_attributes::binding_need;
use raftmq_message::batch::BatchIter;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names::GUARDED_TOPIC;
use raftmq_message::record::RecordView;
use raftmq_message::topic::reply_topic;
use raftmq_remoting::body::{
    AssignmentQuery, BatchAckRequest, GroupDeletionList, HeartbeatData, LiteSubscriptionRequest,
    LockBatchRequest, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfigList, TopicList,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::SendHeader;
use raftmq_remoting::{Command, fastjson, signature};
use serde::de::DeserializeOwned;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::remoting::requests::{Handler, ProtectedResource, RequestSpec, is_pop};
use crate::reply::{Refusal, RefusalReason};

/// The header fields in which requests name consumer groups. All that a request has are checked.
const GROUP_FIELDS: [&str; 5] = ["consumerGroup", "group", "groupName", "srcGroup", "destGroup"];

/// The reason why a request is not executed.
pub(crate) enum Rejection {
    Denied(Denial),
    /// The request is invalid, is over a rate limit, or cannot be checked now.
    Refused(Refusal),
}

impl From<Denial> for Rejection {
    fn from(denial: Denial) -> Self {
        Self::Denied(denial)
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// One request that is being checked.
pub(crate) struct Authorization<'a> {
    pub(crate) context: &'a Arc<GroupContext>,
    pub(crate) access: &'a AccessControl,
    pub(crate) channel: &'a Channel,
    pub(crate) command: &'a Command,
}

impl Authorization<'_> {
    /// Authenticates the caller, checks the resources that the request names, and counts it towards the caller's rate limits.
    /// `spec` is an error for a request that cannot be served, which only an authenticated caller is told.
    pub(crate) fn check(&self, spec: &Result<&RequestSpec, Refusal>) -> Result<Principal, Rejection> {
        let Self { context, access, channel, command } = *self;
        let mut grants = channel.grants.lock();
        let source = channel.peer.ip();
        let directory = context.login_users();
        let is_signed_with = |secret: &str| signature::is_signed_with(command, secret.as_bytes());
        let principal = match access.authenticate(
            &directory,
            source,
            signature::access_key(command).as_deref(),
            is_signed_with,
        ) {
            Err(_) if directory.version() == 0 => {
                return Err(Refusal::unavailable(
                    "this broker cannot check logins, because it has no users yet, or no leader has confirmed its users",
                )
                .into());
            }
            authenticated => authenticated?,
        };
        grants.record(&principal, None);
        channel.is_authenticated.store(true, Ordering::Relaxed);
        let spec = spec.clone()?;
        self.for_each_need(spec, &mut |need| {
            principal.require(need, source)?;
            grants.record(&principal, Some(need));
            Ok(())
        })?;
        grants.has_pulled |= spec.is_long_poll();
        drop(grants);
        self.check_rate(spec, &principal)?;
        Ok(principal)
    }

    /// Calls `require` with each right that the request needs. A name that is missing stands for all topics or groups.
    fn for_each_need(
        &self,
        spec: &RequestSpec,
        require: &mut dyn FnMut(Need<'_>) -> Result<(), Denial>,
    ) -> Result<(), Rejection> {
        let command = self.command;
        let (resource, actions) = spec.permission;
        let ext = &command.ext;
        let actions = Actions::of(actions);
        let state = &self.context.state;
        match resource {
            ProtectedResource::Nothing | ProtectedResource::MessageTopic => {}
            ProtectedResource::Users => require(Need::SuperUser)?,
            ProtectedResource::Cluster => require(Need::cluster(&self.context.config.cluster, actions))?,
            ProtectedResource::AllTopics => require(Need::topic("", actions))?,
            ProtectedResource::AllGroups => require(Need::group("", actions))?,
            ProtectedResource::Topic => {
                require_topic(state, &ext.get("topic").unwrap_or_default(), None, actions, require)?
            }
            ProtectedResource::SentTopic => {
                let topic = SendHeader::topic(command).unwrap_or_default();
                let is_reply = !matches!(spec.handler, Handler::Send);
                if is_reply && topic == reply_topic(&self.context.config.cluster) {
                    require(Need::Reply(&topic))?;
                } else {
                    require_topic(state, &topic, None, actions, &mut *require)?;
                }
                for_each_light_queue(command, |name| require(Need::topic(name, actions)))?;
            }
            ProtectedResource::Group
            | ProtectedResource::GroupAndTopic
            | ProtectedResource::GroupAndMessageTopic => {
                let mut groups = GROUP_FIELDS.into_iter().filter_map(|field| ext.get(field));
                let reader = groups.next().unwrap_or_default();
                require(Need::group(&reader, actions))?;
                groups.try_for_each(|group| require(Need::group(&group, actions)))?;
                if command.code == request::CLONE_GROUP_OFFSET
                    && let Some((source, destination)) = ext.get("srcGroup").zip(ext.get("destGroup"))
                {
                    require_copy(state, &source, &destination, &mut *require)?;
                }
                if resource == ProtectedResource::GroupAndTopic {
                    let lists = ["topic", "topicList"].map(|field| ext.get(field).unwrap_or_default());
                    let topics = [&*lists[0]].into_iter().chain(lists[1].split(';'));
                    topics.filter(|topic| !topic.is_empty()).try_for_each(|topic| {
                        require_topic(state, topic, Some(&reader), actions, &mut *require)
                    })?;
                }
            }
            ProtectedResource::GroupAndPoppedTopic => {
                let [group, topic] =
                    ["consumerGroup", "topic"].map(|field| ext.get(field).unwrap_or_default());
                require(Need::group(&group, actions))?;
                require(Need::topic(popped_topic(&group, &topic), actions))?;
            }
            ProtectedResource::ParentTopic => {
                require(Need::topic(&ext.get("parentTopic").unwrap_or_default(), actions))?
            }
            ProtectedResource::GroupAndParent => {
                let group = ext.get("group").unwrap_or_default();
                require(Need::group(&group, actions))?;
                let settings = state.groups.get(&group);
                if let Some(lite) = settings.as_ref().and_then(|group| group.lite()) {
                    require(Need::topic(lite.parent, actions))?;
                }
            }
            ProtectedResource::NamedInBody => for_each_need_of_body(state, command, actions, require)?,
        }
        Ok(())
    }

    /// Only requests that carry messages are limited. A consumer that could not commit or send a heartbeat would get messages twice.
    fn check_rate(&self, spec: &RequestSpec, principal: &Principal) -> Result<(), Refusal> {
        let code = match spec.handler {
            // Consumers pause after this code, and producers try again after the other.
            Handler::Pull => response::FLOW_CONTROL,
            _ if is_pop(spec.code) || spec.code == request::PEEK_MESSAGE => response::FLOW_CONTROL,
            _ if spec.stores_messages() || spec.looks_up_messages() => response::SERVICE_NOT_AVAILABLE,
            _ => return Ok(()),
        };
        let admitted = self.access.admit(principal, || self.command.body.len() as u64);
        admitted.map_err(|limit| {
            Refusal::new(code, format!("[RATE_LIMIT]{limit}")).because(RefusalReason::Busy)
        })?;
        if let Principal::User(user) = principal {
            self.context.charge_output(self.channel);
            self.channel.grants.lock().payer = Some(user.clone());
        }
        Ok(())
    }

    /// Checks the topic of the stored message that the request names by its offset. Offsets are easy to guess, and the topic in the
    /// header proves nothing.
    pub(crate) async fn check_stored_message(
        &self,
        spec: &RequestSpec,
        principal: &Principal,
    ) -> Result<(), Rejection> {
        let Self { context, command, .. } = *self;
        let offset = match command.code {
            request::CONSUME_MESSAGE_DIRECTLY => command
                .ext
                .get("msgId")
                .and_then(|id| OffsetMessageId::parse(&id).ok()?.physical_offset.try_into().ok()),
            request::END_TRANSACTION => command.ext.get_i64("commitLogOffset").map_err(Refusal::from)?,
            _ => command.ext.get_i64("offset").map_err(Refusal::from)?,
        };
        let offset = offset.ok_or_else(|| Refusal::error("the request does not specify a message"))?;
        if context.broker.send_encoder().is_undispatched(offset) {
            context.replica.wait_until_visible().await;
        }
        let principal = principal.clone();
        let actions = Actions::of(spec.permission.1);
        let source = self.channel.peer.ip();
        let lookup = context.run_lookup(move |context| {
            let stored = context.broker.queues().record_at(offset)?;
            let record = RecordView::parse(&stored).ok()?;
            let require = |need| principal.require(need, source);
            if let Some(topic) =
                record.property(GUARDED_TOPIC).filter(|topic| principal.is_denied(topic, source))
            {
                return Some(require(Need::topic(topic, Actions::of(&[Action::Sub]))));
            }
            Some(match GroupTopic::of_retry(&record) {
                Some(pair) => pair.needs(actions).into_iter().try_for_each(require),
                None => require(Need::topic(record.real_topic(), actions)),
            })
        });
        let missing = || Refusal::error(format!("can not find message by the offset, {offset}"));
        Ok(lookup.await?.ok_or_else(missing)??)
    }

    /// Records a denial in the audit log, and returns the answer for the client.
    pub(crate) fn deny(&self, denial: &Denial) -> Refusal {
        let user = signature::access_key(self.command).unwrap_or_default();
        self.access.audit.record_denial(
            &user,
            self.channel.peer,
            &signature::request_name(self.command.code),
            denial,
        );
        Refusal::new(response::NO_PERMISSION, denial.to_string())
    }
}

/// Calls `require` for each light queue that a send names. Its handler refuses one that cannot be decoded.
fn for_each_light_queue(
    command: &Command,
    mut require: impl FnMut(&str) -> Result<(), Denial>,
) -> Result<(), Denial> {
    let Ok(header) = SendHeader::decode(command) else { return Ok(()) };
    if header.batch {
        for message in BatchIter::new(&command.body).flatten() {
            named_light_queues(&header.topic, &message.properties).try_for_each(&mut require)?;
        }
    }
    named_light_queues(&header.topic, &header.properties).try_for_each(require)
}

/// Calls `require` with each right that the creation or the change of a consumer group needs.
fn require_group(
    state: &State,
    group: &SubscriptionGroupConfig,
    actions: Actions,
    require: &mut dyn FnMut(Need<'_>) -> Result<(), Denial>,
) -> Result<(), Denial> {
    require(Need::group(&group.group_name, actions))?;
    let bases = bases_of_change(&state.groups, &group.group_name, &group.attributes);
    bases.iter().map(|base| base_need(base)).chain(binding_need(&group.attributes)).try_for_each(require)
}

/// Calls `require` with each further right that a copy of offsets needs. The copy creates a missing destination, and gives it the
/// retries of the source and of its lanes.
fn require_copy(
    state: &State,
    source: &str,
    destination: &str,
    require: &mut dyn FnMut(Need<'_>) -> Result<(), Denial>,
) -> Result<(), Denial> {
    if !state.groups.has(destination) {
        require(Need::group(destination, Actions::of(&[Action::Create])))?;
    }
    let reading = Actions::of(&[Action::Sub, Action::Get]);
    if require(Need::group(destination, reading)).is_err() {
        return Ok(());
    }
    require(Need::group(source, reading))?;
    state.groups.lanes_of(source).iter().try_for_each(|lane| require(Need::group(&lane.name, reading)))
}

/// Calls `require` for each topic and group in a request's body, which is parsed as its handler parses it.
fn for_each_need_of_body(
    state: &State,
    command: &Command,
    actions: Actions,
    require: &mut dyn FnMut(Need<'_>) -> Result<(), Denial>,
) -> Result<(), Rejection> {
    fn parse<T: DeserializeOwned>(command: &Command) -> Result<T, Refusal> {
        fastjson::parse(&command.body).map_err(|error| Refusal::error(error.to_string()))
    }
    match command.code {
        request::HEART_BEAT => {
            for consumer in parse::<HeartbeatData>(command)?.consumer_data_set {
                require(Need::group(&consumer.group_name, actions))?;
                consumer.subscription_data_set.iter().try_for_each(|data| {
                    require(Need::topic(popped_topic(&consumer.group_name, &data.topic), actions))
                })?;
            }
        }
        request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => {
            let batch: LockBatchRequest = parse(command)?;
            require(Need::group(&batch.consumer_group, actions))?;
            batch.mq_set.iter().try_for_each(|queue| require(Need::topic(&queue.topic, actions)))?;
        }
        request::BATCH_ACK_MESSAGE => {
            for ack in parse::<BatchAckRequest>(command)?.acks {
                require(Need::group(&ack.consumer_group, actions))?;
                require(Need::topic(popped_topic(&ack.consumer_group, &ack.topic), actions))?;
            }
        }
        request::LITE_SUBSCRIPTION_CTL => {
            for entry in parse::<LiteSubscriptionRequest>(command)?.subscription_set {
                require(Need::group(&entry.group, actions))?;
                require(Need::topic(&entry.topic, actions))?;
            }
        }
        request::QUERY_ASSIGNMENT => {
            let query: AssignmentQuery = parse(command)?;
            require(Need::group(&query.consumer_group, actions))?;
            require(Need::topic(popped_topic(&query.consumer_group, &query.topic), actions))?;
        }
        request::UPDATE_AND_CREATE_TOPIC_LIST => {
            let topics = parse::<TopicConfigList>(command)?.topic_config_list;
            topics.iter().try_for_each(|topic| {
                require_topic(state, &topic.topic_name, None, actions, &mut *require)
            })?;
        }
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => {
            require_group(state, &parse(command)?, actions, require)?;
        }
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
            let groups = parse::<SubscriptionGroupList>(command)?.group_config_list;
            groups.iter().try_for_each(|group| require_group(state, group, actions, require))?;
        }
        request::DELETE_TOPIC_IN_BROKER_LIST => {
            let topics = parse::<TopicList>(command)?.topic_list;
            topics.iter().try_for_each(|topic| require_topic(state, topic, None, actions, &mut *require))?;
        }
        request::DELETE_SUBSCRIPTION_GROUP_LIST => {
            let groups = parse::<GroupDeletionList>(command)?.group_name_list;
            groups.iter().try_for_each(|group| require(Need::group(group, actions)))?;
        }
        _ => require(Need::SuperUser)?,
    }
    Ok(())
}
