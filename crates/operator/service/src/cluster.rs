//! Executes each operation on the brokers that it concerns, and merges their parts.

mod differences;
mod lanes;
mod spread;
mod stray_copies;
mod users;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use futures_util::future::join;
use raftmq_api::*;
use raftmq_cluster::call::{Call, Found, ResentPart};
use raftmq_cluster::fan_out::FanOut;
use raftmq_cluster::layout::Intention;
use raftmq_cluster::{Cluster, FirstGroup, act_everywhere, forget_separate_group};
use raftmq_front::{AdminHandler, Refusal};
use raftmq_message::child::is_light_queue;
use raftmq_message::properties::names;
use raftmq_message::topic::WAITING_TOPICS;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::archive::check_take_over;
use crate::cursor::{Cursor, Direction, compare_brokers};
use crate::history::SAMPLE_INTERVAL;
use crate::member::{Members, direction_of, traced_event};
use crate::merge::{Listed, Merge, Pending, combined, merge_pages, message_key};
use crate::node::NodeParts;
use crate::overview::Reports;
use crate::permissions::Caller;
use crate::sender::Sender;
use crate::turns::Turns;
use crate::vanished::{KnownBrokers, LOOKUP_INTERVAL};
use crate::{awaited, consumption, findings};
use users::UserComparison;

/// Executes operations for the operators who talk to this node, and for other nodes.
pub struct Admin {
    pub cluster: Cluster,
    pub(crate) members: Arc<Members>,
    reports: Reports,
    sender: Sender,
    known: KnownBrokers,
    user_comparison: UserComparison,
    pub(crate) turns: Turns,
}

impl Admin {
    pub fn new(node: NodeParts) -> Arc<Self> {
        let members = Arc::new(Members::new(node));
        Arc::new(Self {
            cluster: Cluster::new(members.node.node.clone(), members.clone()),
            members,
            reports: Reports::new(),
            sender: Sender::default(),
            known: KnownBrokers::default(),
            user_comparison: UserComparison::new(),
            turns: Turns::default(),
        })
    }

    pub(crate) fn node(&self) -> &NodeParts {
        &self.members.node
    }

    /// Records lag, throughput and the cluster's brokers until the future is dropped.
    pub async fn record_history(self: Arc<Self>) {
        tokio::join!(biased; self.sample_members(), Box::pin(self.remember_brokers()));
    }

    /// Returns a finding for each broker group that name servers have listed before, unless it was taken out of service.
    fn vanished_brokers(&self, listed: &[&str]) -> Vec<Finding> {
        self.cluster.ended_brokers().iter().for_each(|name| self.known.forget(name));
        self.known.vanished(listed, self.node().world.clock.now_ms())
    }

    async fn change_layout(&self, intention: Intention, request: &Request) -> Result<Value, Problem> {
        Ok(json!(FirstGroup::find(&self.cluster.brokers).await.begin(&intention, request).await?))
    }

    async fn remember_brokers(&self) {
        loop {
            tokio::time::sleep(LOOKUP_INTERVAL).await;
            let directory = self.cluster.brokers.directory(false).await;
            self.vanished_brokers(&directory.select(None).unwrap_or_default());
        }
    }

    async fn sample_members(&self) {
        loop {
            tokio::time::sleep(self.node().world.clock.until_next_tick(SAMPLE_INTERVAL)).await;
            self.members.forget_departed();
            for member in self.node().members() {
                if let Some(member) = self.members.running(member.broker_name()) {
                    member.sample().await;
                }
            }
        }
    }

    /// Returns the handler for the calls of other nodes. The members own it, so it must not keep them alive.
    pub fn handler(self: &Arc<Self>) -> AdminHandler {
        let admin = Arc::downgrade(self);
        Box::new(move |broker, command| {
            let admin = Weak::upgrade(&admin)?;
            let member = admin.cluster.brokers.running(broker)?;
            Some(Box::pin(async move {
                if let Some(other) = Call::addressee_of(&command).filter(|name| name != member.name()) {
                    let own = member.name();
                    return Err(Refusal::error(format!(
                        "an address of {other} now belongs to {own}: try again"
                    )));
                }
                let call = Call::from_command(&command).ok_or(Refusal::invalid_parameter(
                    "this release of RaftMQ does not support the requested operation",
                ))?;
                let answer = Call::language_of(&command).scope(admin.cluster.answer(&member, call)).await;
                Ok(json!(answer).to_string().into_bytes())
            }))
        })
    }

    /// Returns the physical offset up to which the leader of one of this node's broker groups has committed its log, or
    /// `None` if no leader answers.
    pub async fn committed_end_of_leader(&self, broker: &str) -> Option<u64> {
        let member = self.members.running(broker)?;
        Box::pin(member.execute(Call::CommittedEnd)).await.result.ok()?.as_u64()
    }

    /// Has this node's member of a broker execute its part of an operation. The caller checks permissions.
    ///
    /// # Errors
    /// The operation fails, as an action does unless the member leads.
    pub async fn execute_here(&self, broker: &str, request: Request) -> Result<Value, Problem> {
        let member = self.cluster.brokers.running(broker);
        let member = member.ok_or_else(|| ProblemKind::Unavailable.with("the member has stopped"))?;
        self.cluster.answer(&member, Call::of(request)).await.result
    }

    pub(crate) async fn execute(&self, mut request: Request, caller: &Caller) -> Result<Value, Problem> {
        let fan_out = FanOut::new(&self.cluster.brokers, request.effect().is_some()).await;
        let broker = request.parameters().get("broker").and_then(Value::as_str).map(str::to_owned);
        let vanished = self.vanished_brokers(&fan_out.directory.select(None)?);
        if broker.is_none() && !matches!(request, Request::GetOverview(_)) {
            vanished.iter().for_each(|finding| fan_out.warn(finding.text.clone()));
        }
        // A queue needs no broker if there is only one.
        if let Request::ResetOffsets(ResetOffsets { queue: Some(_), broker: named @ None, .. }) = &mut request
            && let [only] = fan_out.directory.select(None)?[..]
            && vanished.is_empty()
        {
            *named = Some(only.to_owned());
        }
        let operation = Execution { fan_out: &fan_out, broker: broker.as_deref(), request: &request };
        let mut result = match &request {
            Request::GetOverview(_) => {
                let users = Box::pin(self.user_comparison.findings(&fan_out, self.node(), caller));
                let (overview, of_users) =
                    join(Box::pin(self.reports.overview(&fan_out, self.node())), users).await;
                let differences = Box::pin(differences::findings(&fan_out, &overview.brokers)).await;
                let mut findings = [vanished, of_users, overview.findings, differences].concat();
                findings.sort_by_key(|finding| finding.severity);
                json!(Overview { findings, ..overview })
            }
            Request::GetLayout(_) => {
                json!(Box::pin(FirstGroup::find(&self.cluster.brokers).await.show(&fan_out)).await?)
            }
            Request::AddBroker(AddBroker { broker, replicas, port, .. }) => {
                let replicas = replicas.unwrap_or(DEFAULT_REPLICAS);
                self.change_layout(
                    Intention::AddBroker { broker: broker.clone(), replicas, port: *port },
                    &request,
                )
                .await?
            }
            Request::RetireBroker(old) => match Box::pin(forget_separate_group(&fan_out, old)).await? {
                Some(plan) => json!(plan),
                None => self.change_layout(Intention::RetireBroker(old.broker.clone()), &request).await?,
            },
            Request::ResizeTopic(ResizeTopic { topic, .. }) => {
                self.change_layout(Intention::Topics(tr_all!("answer-resize-topic", topic)), &request).await?
            }
            Request::SpreadTopic(SpreadTopic { topic, .. }) => {
                self.change_layout(Intention::Topics(tr_all!("answer-spread-topic", topic)), &request).await?
            }
            Request::Rebalance(Rebalance { replicas, .. }) => {
                self.change_layout(Intention::Rebalance { replicas_min: replicas.unwrap_or(0) }, &request)
                    .await?
            }
            Request::DecommissionNode(old) => {
                self.change_layout(
                    Intention::Decommission { node: old.node, may_lose_replicas: old.fewer_replicas },
                    &request,
                )
                .await?
            }
            Request::CancelLayoutChange(_) => {
                json!(FirstGroup::find(&self.cluster.brokers).await.cancel(&request).await?)
            }
            Request::ListBrokers(_) => json!(Page::whole(self.reports.brokers(&fan_out, None).await?)),
            Request::GetBroker(get) => json!(self.reports.brokers(&fan_out, Some(&get.broker)).await?.pop()),
            Request::ListArchives(_) => {
                json!(Page::whole(self.reports.archives(&fan_out, broker.as_deref()).await?))
            }
            Request::ListEvents(list) => {
                let size = page_size(list.limit)?;
                let mut events = operation.parts::<Vec<ClusterEvent>>().await?.concat();
                events.sort_by_key(|event| event.time_ms);
                json!(Page::whole(events.into_iter().rev().take(size).collect()))
            }
            Request::ListAudit(list) => json!(self.reports.audit_log(&fan_out, list).await?),
            Request::ListTopics(list) => operation.page(list.limit, TopicSummary::key, Merge::absorb).await?,
            Request::ListGroups(list) if broker.is_none() && fan_out.directory.addresses.len() > 1 => {
                let size = page_size(list.limit)?;
                let pages = Box::pin(awaited::pages(&fan_out, list)).await?;
                json!(merge_pages(pages, size, GroupSummary::key, Merge::absorb))
            }
            Request::ListGroups(list) => operation.page(list.limit, GroupSummary::key, Merge::absorb).await?,
            Request::ListClients(list) => operation.page(list.limit, Client::key, Merge::absorb).await?,
            Request::ListUsers(list) => operation.page(list.limit, User::key, Merge::absorb).await?,
            Request::ListLiteTopics(list) => operation.page(list.limit, LiteTopic::key, |_, _| {}).await?,
            Request::ListInFlight(list) => operation.pending::<InFlightMessage>(list.limit, caller).await?,
            Request::ListTransactions(list) => operation.pending::<Transaction>(list.limit, caller).await?,
            Request::ListDelayed(ListDelayed { limit, .. })
            | Request::ListRetries(ListRetries { limit, .. }) => {
                operation.pending::<DelayedMessage>(*limit, caller).await?
            }
            Request::ListMessages(list) => {
                let size = page_size(list.limit)?;
                operation.check_light_queue_reader(&list.topic, caller).await?;
                let key = |one: &Message| message_key(one, direction_of(list));
                let mut page = merge_pages(operation.parts().await?, size, key, |_, _| {});
                page.items.retain(|message| caller.may_see(message));
                with_reached_time(json!(page), direction_of(list))
            }
            Request::ListDeadLetters(list) => {
                let key = |one: &Message| message_key(one, Direction::NewestFirst);
                let size = page_size(list.limit)?;
                let mut page = merge_pages(operation.parts().await?, size, key, |_, _| {});
                page.items.retain(|message| caller.may_see(message));
                with_reached_time(json!(page), Direction::NewestFirst)
            }
            Request::SearchMessages(search) => json!(operation.search(search, caller).await?),
            Request::ListSettings(list) => json!(operation.settings(list, self.node()).await?),
            Request::PreviewSetting(_) => {
                let parts = operation.parts::<Expiry>().await?;
                json!(Expiry::sum(&parts))
            }
            Request::GetTopic(_) => json!(operation.merged::<Topic>().await?),
            Request::GetBrokerUsers(_) => json!(operation.parts::<BrokerUsers>().await?.pop()),
            Request::GetUser(_) => json!(operation.merged::<User>().await?),
            Request::GetGroup(get) => {
                let now_ms = self.node().world.clock.now_ms();
                let group = Box::pin(consumption::group(&fan_out, get, now_ms)).await?;
                json!(findings::diagnosed(group, now_ms))
            }
            Request::GetMessage(_) => match Box::pin(operation.message(caller)).await? {
                Some(details) if !caller.may_see(&details.message) => {
                    return Err(ProblemKind::Forbidden.with(
                        match WAITING_TOPICS.contains(&&*details.message.topic) {
                            true => {
                                "to see this waiting message, you need the right to read the topic that \
                                 will get it"
                            }
                            false => "to see this retry, you need rights to its consumer group and topic",
                        },
                    ));
                }
                details => json!(details),
            },
            Request::ResetOffsets(reset) => {
                let parts =
                    Box::pin(awaited::reset(&fan_out, reset)).await?.into_iter().map(|(_, part)| part);
                json!(combined(parts, |_| (), Reset::absorb).pop().unwrap_or_default())
            }
            Request::CopyOffsets(copy) => {
                Box::pin(operation.check_implied_creation(&copy.group, caller)).await?;
                Box::pin(lanes::check_copy(&fan_out, copy, caller)).await?;
                Box::pin(awaited::add_group(&fan_out, None, &copy.source)).await?;
                json!(operation.change().await?)
            }
            Request::DeleteOffsets(old) if fan_out.directory.addresses.len() > 1 => {
                Box::pin(lanes::check_deletion(&fan_out, old)).await?;
                json!(operation.change().await?)
            }
            Request::CancelDelayed(_) => {
                let parts = operation.parts::<Cancelled>().await?;
                let cancelled = parts.iter().map(|part| part.cancelled).sum();
                // A broker that has got further skips the messages that it has cancelled.
                json!(Cancelled { cancelled, after: parts.into_iter().filter_map(|part| part.after).min() })
            }
            Request::SendMessage(send) => json!(Box::pin(self.sender.send(&fan_out, send)).await?),
            Request::ResendMessage(resend) => {
                json!(Box::pin(self.sender.resend(&fan_out, resend, self.node(), caller)).await?)
            }
            Request::ResendDeadLetters(resend) => json!(operation.resend(resend, caller).await?),
            Request::TakeOverArchive(_) => {
                for broker in self.reports.brokers(&fan_out, broker.as_deref()).await? {
                    check_take_over(&broker.archives())?;
                }
                json!(operation.change().await?)
            }
            Request::CreateTopic(creation) if fan_out.directory.addresses.len() > 1 => {
                json!(Box::pin(operation.create_topic(creation)).await?)
            }
            Request::ChangeTopic(change @ ChangeTopic { broker: None, .. }) => {
                Box::pin(spread::check_topic_change(&fan_out, change)).await?;
                json!(operation.change().await?)
            }
            Request::CreateGroup(new) => {
                Box::pin(lanes::check_creation(&fan_out, new)).await?;
                let request = &Box::pin(spread::group_with_existing_settings(&fan_out, new)).await.into();
                json!(Execution { request, ..operation }.change().await?)
            }
            Request::ChangeGroup(change) => {
                Box::pin(lanes::check_end(&fan_out, change)).await?;
                Box::pin(lanes::check_isolation(&fan_out, change)).await?;
                Box::pin(lanes::check_drain(&fan_out, change)).await?;
                json!(operation.change().await?)
            }
            Request::DeleteGroup(old) => {
                Box::pin(lanes::check_lane_deletion(&fan_out, old)).await?;
                json!(operation.change().await?)
            }
            Request::CopyUsers(copy) => {
                fan_out.directory.select(Some(&copy.from))?;
                Box::pin(users::check_copy(&fan_out, copy)).await?;
                json!(operation.change().await?)
            }
            _ => json!(operation.change().await?),
        };
        let warnings = fan_out.into_warnings();
        if !warnings.is_empty() {
            result["warnings"] = json!(warnings);
        }
        Ok(result)
    }
}

fn with_reached_time(mut page: Value, direction: Direction) -> Value {
    if let Some(cursor) = page["after"].as_str().and_then(|after| Cursor::parse(after, direction).ok()) {
        page["reached_ms"] = json!(cursor.time_ms);
    }
    page
}

/// An operation that is being executed.
struct Execution<'a> {
    fan_out: &'a FanOut<'a>,
    /// The only broker that the operation concerns.
    broker: Option<&'a str>,
    request: &'a Request,
}

impl Execution<'_> {
    async fn parts<T: DeserializeOwned>(&self) -> Result<Vec<T>, Problem> {
        let parts = self.fan_out.execute(self.broker, Call::of(self.request.clone())).await?;
        Ok(parts.into_iter().map(|(_, part)| part).collect())
    }

    async fn merged<T: DeserializeOwned + Default + Merge>(&self) -> Result<T, Problem> {
        Ok(combined(self.parts().await?, |_| (), T::absorb).pop().unwrap_or_default())
    }

    async fn page<T: DeserializeOwned + Serialize>(
        &self,
        limit: Option<u32>,
        key: impl Fn(&T) -> String,
        absorb: impl Fn(&mut T, T),
    ) -> Result<Value, Problem> {
        let size = page_size(limit)?;
        let merge = |pages: Vec<Page<T>>| json!(merge_pages(pages, size, key, absorb));
        Box::pin(self.fan_out.query_merged(self.broker, Call::of(self.request.clone()), merge)).await
    }

    /// Returns a page of pending messages, without the content that the caller may not read.
    async fn pending<T: Pending + DeserializeOwned + Serialize>(
        &self,
        limit: Option<u32>,
        caller: &Caller,
    ) -> Result<Value, Problem> {
        let size = page_size(limit)?;
        let mut page = merge_pages(self.parts().await?, size, T::key, |_, _| {});
        for item in &mut page.items {
            item.content().take_if(|content| !caller.may_read(&content.topic));
        }
        // A hit would tell the key of a message that the caller may not read.
        if self.request.parameters().get("key").is_some_and(Value::is_string) {
            page.items.retain_mut(|item| item.content().is_some());
        }
        Ok(json!(page))
    }

    async fn change(&self) -> Result<Done, Problem> {
        let done = match self.broker {
            Some(_) => self.fan_out.execute::<Value>(self.broker, Call::of(self.request.clone())).await?,
            None => Box::pin(act_everywhere(self.fan_out, self.request)).await?,
        };
        // A broker's part may be a list of sentences about further consequences.
        let notes = done.iter().filter_map(|(_, part)| part.as_array()).flatten().filter_map(Value::as_str);
        let notes: BTreeSet<_> = notes.collect();
        let brokers: Vec<_> = done.iter().map(|(name, _)| name.clone()).collect();
        let outcome = self.request.outcome(&brokers.join(", "));
        Ok(Done { message: notes.into_iter().fold(outcome, |text, note| text + " " + note), brokers })
    }

    /// Refuses an action that would create a consumer group, unless the caller may do that.
    async fn check_implied_creation(&self, group: &str, caller: &Caller) -> Result<(), Problem> {
        let Err(denial) = caller.check_group_creation(group) else { return Ok(()) };
        match self.fan_out.execute::<Value>(None, Call::of(GetGroup { group: group.to_owned() })).await {
            Err(Problem { kind: ProblemKind::NotFound, .. }) => Err(ProblemKind::Forbidden
                .with(format!("the consumer group {group} would have to be created first: {denial}"))),
            found => found.map(drop),
        }
    }

    async fn create_topic(&self, creation: &CreateTopic) -> Result<Done, Problem> {
        let Some(spread) = spread::with_existing_settings(self.fan_out, creation).await else {
            return self.change().await;
        };
        Box::pin(lanes::check_readers(self.fan_out, creation)).await?;
        let mut done = Execution { request: &spread.into(), ..*self }.change().await?;
        if let Err(problem) =
            Box::pin(spread::add_readers(self.fan_out, &creation.topic, &done.brokers)).await
        {
            self.fan_out.warn(tr!("answer-readers-not-added", problem = problem.to_string()));
        }
        done.message += &format!(" {}", spread_warning());
        Ok(done)
    }

    /// Refuses the list of a light queue unless the caller may read all topics. A filter and the end of a page would
    /// tell about a message, even if the page leaves that message out.
    async fn check_light_queue_reader(&self, name: &str, caller: &Caller) -> Result<(), Problem> {
        if !is_light_queue(name) || caller.may_read_all() {
            return Ok(());
        }
        let parts =
            self.fan_out.execute::<Topic>(self.broker, Call::of(GetTopic { topic: name.to_owned() })).await?;
        if parts.iter().flat_map(|(_, topic)| &topic.configs).any(|config| config.is_light_queue) {
            return Err(ProblemKind::Forbidden.with(
                "a light queue can contain messages of any topic, so to list its messages you need \
                     the right to read all topics",
            ));
        }
        Ok(())
    }

    async fn search(&self, search: &SearchMessages, caller: &Caller) -> Result<Page<Message>, Problem> {
        let size = page_size(search.limit)?;
        // Messages that the caller may not read must not take the places of the others.
        let has_many_topics = search.topic.as_deref().is_none_or(is_light_queue);
        let limit =
            if has_many_topics && !caller.may_read_all() { Some(PAGE_ITEMS_MAX) } else { search.limit };
        let parts =
            self.fan_out.execute::<Found>(None, Call::of(SearchMessages { limit, ..search.clone() })).await?;
        let is_complete = parts.iter().all(|(_, part)| part.is_complete);
        for failure in parts.iter().filter_map(|(_, part)| part.archive_failure.as_ref()) {
            self.fan_out.warn(tr!("answer-search-archive-failed", failure));
        }
        let readable =
            parts.into_iter().flat_map(|(_, part)| part.messages).filter(|message| caller.may_see(message));
        let mut sorted =
            combined(readable, |message| message_key(message, Direction::NewestFirst), |_, _| {});
        if !is_complete || sorted.len() > size {
            self.fan_out.warn(tr!("answer-search-truncated"));
        }
        sorted.truncate(size);
        Ok(Page::whole(sorted))
    }

    /// Adds what traces and stray copies tell to a message's consumptions. Both can be on any broker.
    async fn message(&self, caller: &Caller) -> Result<Option<MessageDetails>, Problem> {
        let Some(mut details) = self.parts::<MessageDetails>().await?.pop() else { return Ok(None) };
        if let Some(original) = self.original_of(&details.message, caller).await {
            details.timeline = original.timeline;
        }
        let traces =
            self.fan_out.execute::<Vec<Consumption>>(None, Call::Traces { id: details.message.id.clone() });
        let (traces, copies) = join(traces, Box::pin(stray_copies::find(self.fan_out, &details))).await;
        stray_copies::merge(&mut details, &copies);
        let mut traced: Vec<_> =
            traces.unwrap_or_default().into_iter().flat_map(|(_, traced)| traced).collect();
        traced.sort_by_key(|trace| trace.consumed_ms);
        for mut trace in traced {
            // Clients leave the namespace out of a trace. A consumer group has the namespace of its topic.
            let namespace = details.message.topic.split_once('%').map(|(namespace, _)| namespace);
            let whole = namespace.map(|namespace| format!("{namespace}%{}", trace.group));
            if let Some(whole) =
                whole.filter(|whole| details.consumption.iter().any(|known| known.group == *whole))
            {
                trace.group = whole;
            }
            if details.timeline.iter().any(|event| event.group.as_ref() == Some(&trace.group)) {
                details.timeline.push(traced_event(&trace));
            }
            if let Some(known) = details.consumption.iter_mut().find(|known| known.group == trace.group) {
                let is_guess = matches!(known.state, ConsumptionState::Filtered | ConsumptionState::Unknown);
                let state =
                    if is_guess && trace.succeeded != Some(false) { trace.state } else { known.state };
                let skipped = known.skipped.filter(|_| trace.succeeded != Some(true));
                *known = Consumption {
                    state: if skipped.is_some() { known.state } else { state },
                    skipped,
                    ..trace
                };
            }
        }
        details.timeline.sort_by_key(|event| event.time_ms.unwrap_or(i64::MAX));
        Ok(Some(details))
    }

    /// Returns the message of which a retry or dead letter is a copy, if the caller may read it.
    async fn original_of(&self, copy: &Message, caller: &Caller) -> Option<MessageDetails> {
        let property = |name| copy.properties.get(name).filter(|_| copy.is_copy()).cloned();
        let search = SearchMessages {
            id: Some(property(names::ORIGIN_MESSAGE_ID)?),
            topic: Some(property(names::RETRY_TOPIC)?),
            ..Default::default()
        };
        let found = self.fan_out.execute::<Found>(self.broker, Call::of(search)).await.ok()?.pop()?.1;
        let query = found.messages.iter().find(|message| caller.may_see(message))?.query();
        let original: MessageDetails =
            self.fan_out.execute(self.broker, Call::of(query)).await.ok()?.pop()?.1;
        // A client can name any origin, and a deleted consumer group has no events.
        let is_this = |named: &GetMessage| {
            (&named.topic, named.queue, named.offset) == (&copy.topic, copy.queue, copy.offset)
        };
        original.timeline.iter().flat_map(|event| &event.message).any(is_this).then_some(original)
    }

    async fn settings(&self, list: &ListSettings, node: &NodeParts) -> Result<Page<Setting>, Problem> {
        let of_brokers = self.parts::<Page<Setting>>().await?.into_iter().flat_map(|page| page.items);
        let key = |setting: &Setting| {
            (setting.brokers.is_empty(), setting.key.clone(), setting.value.clone(), setting.origin.clone())
        };
        let mut settings = combined(of_brokers.chain(node.settings.of_node()), key, |all, one| {
            all.brokers.extend(one.brokers)
        });
        let search = list.search.as_deref().unwrap_or_default().to_lowercase();
        settings.retain(|setting| {
            let names = format!("{} {}", setting.key, setting.rocketmq_name.as_deref().unwrap_or_default());
            names.to_lowercase().contains(&search) && !(list.changed && setting.value == setting.default)
        });
        Ok(Page::whole(settings))
    }

    /// Resends on one broker after the other, so that one position says where to go on.
    async fn resend(&self, resend: &ResendDeadLetters, caller: &Caller) -> Result<Resent, Problem> {
        if resend.all != resend.positions.is_empty() || resend.positions.len() > PAGE_ITEMS_MAX as usize {
            return Err(ProblemKind::Invalid.with(format!(
                "cannot tell which dead letters to resend: choose 1 to {PAGE_ITEMS_MAX} dead letters \
                     by their positions, or choose all of them with `all`"
            )));
        }
        if resend.containing.is_some() && !resend.all {
            return Err(ProblemKind::Invalid
                .with("the filter `containing` works only together with `all`: set `all` too"));
        }
        let named = resend
            .positions
            .iter()
            .map(|position| Ok(self.fan_out.directory.select(Some(parse_position(position)?.0))?[0]));
        let named = named.collect::<Result<BTreeSet<_>, Problem>>()?;
        let mut brokers =
            if resend.all { self.fan_out.directory.select(None)? } else { named.into_iter().collect() };
        brokers.sort_by(|one, other| compare_brokers(one, other));
        let mut total = Resent::default();
        let mut missing = Vec::new();
        let count = brokers.len();
        for broker in brokers {
            match self
                .fan_out
                .execute::<ResentPart>(Some(broker), Call::of(resend.clone()))
                .await
                .map(|mut parts| parts.remove(0).1)
            {
                Ok(ResentPart { report, bytes }) => {
                    caller.charge(self.fan_out.brokers.node.access.as_deref(), bytes);
                    total.add(report);
                }
                Err(problem) if resend.all && problem.kind == ProblemKind::NotFound => missing.push(problem),
                Err(problem) if total.resent == 0 => return Err(problem),
                Err(problem) => {
                    return Err(ProblemKind::OutcomeUnknown.with(format!(
                        "{problem}. Despite this error, the other broker groups have resent {} of the \
                             dead letters",
                        total.resent
                    )));
                }
            }
            if total.after.is_some() {
                break;
            }
        }
        if missing.len() == count { Err(missing.remove(0)) } else { Ok(total) }
    }
}
