//! One member's part of each operation. Queries read the member's own state, and actions need it to lead.
//!
//! | module | content |
//! |---|---|
//! | `events`, `validation` | recent events; the check of a form before its confirmation |
//! | `local` | the member, and the errors that all parts share |
//! | `actions` | passes each action to its part |
//! | `topics`, `groups`, `clients`, `users` | lists, details and changes |
//! | `backlog`, `offsets` | unconsumed messages; resets |
//! | `messages`, `message_details`, `dead_letters`, `timeline`, `traces` | stored messages |
//! | `interventions` | skips one message for a consumer group, or delivers one to it again |
//! | `leases` | popped messages in flight, and request modes |
//! | `lite_topics` | lite topics and light queues |
//! | `pending`, `content`, `waiting` | delayed messages and transactions; their tags, keys and bodies; whether they still wait |
//! | `timer_filter` | picks the timer messages of one topic |
//! | `retention` | the consequences of a retention time |
//! | `archive` | the state of the archive; its predecessors |
//! | `layout` | the stored layout of the cluster, and the facts that its changes need |
//! | `port` | the member as `raftmq-cluster` uses it |
//! | `level9` | the journal of a cluster whose upgrade from 0.4.0 is not finished |
//! | `reshaping`, `handover` | changes of the queues of topics; the emptying of a broker group |
//! | `broadcasters` | the broadcasting consumers for which these changes wait |
//! | `report` | the member's state |
//! | `settings`, `membership` | replicated settings; changes of members and leadership |

mod actions;
mod archive;
mod backlog;
mod broadcasters;
mod clients;
mod content;
mod dead_letters;
mod deploying;
mod events;
mod groups;
mod handover;
mod interventions;
mod layout;
mod leases;
mod level9;
mod lite_topics;
mod local;
mod membership;
mod message_details;
mod messages;
mod offsets;
mod pending;
mod port;
mod report;
mod reshaping;
mod retention;
mod settings;
mod timeline;
mod timer_filter;
mod topics;
mod traces;
mod transactions;
mod users;
mod validation;
mod waiting;

use std::sync::Arc;

use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_broker::consume::owed::StrayPair;
use raftmq_cluster::call::{Answer, Call};
use raftmq_cluster::{Member, page_of};
use raftmq_message::kv::KvChange;
use raftmq_remoting::Command;
use serde_json::{Value, json};

use actions::{json_of, not_of_member};
pub(crate) use local::{LocalMember, Members};
pub(crate) use messages::direction_of;
pub(crate) use timeline::traced_event;

impl LocalMember {
    pub(crate) async fn execute(self, call: Call) -> Answer {
        let result = match call {
            Call::StoreLayout { expected, layout } => {
                json_of(Box::pin(self.store_layout(expected, &layout)).await)
            }
            Call::ChangeAtFirstGroup { request, brokers } => {
                json_of(Box::pin(self.change_at_first_group(*request, brokers)).await)
            }
            Call::Follow { step, order } => Box::pin(self.follow(step, order)).await,
            Call::AddQueues(added) => json_of(Box::pin(self.add_queues(*added)).await),
            Call::PrepareSpreads(spreads) => json_of(Box::pin(self.prepare_spreads(spreads)).await),
            Call::SentQueues(topic) => json_of(self.sent_queues(&topic)),
            Call::PrepareBarriers(reshapings) => json_of(Box::pin(self.prepare_barriers(reshapings)).await),
            Call::SwitchTopics(id) => json_of(Box::pin(self.switch_topics(id)).await),
            Call::AdvanceBarriers { id, stage } => json_of(Box::pin(self.advance_barriers(id, stage)).await),
            Call::TrimTopic(topic) => json_of(Box::pin(self.trim_topic(topic)).await),
            Call::BeginHandover(id) => json_of(Box::pin(self.begin_handover(id)).await),
            Call::Adopt { source, definitions, items } => {
                json_of(Box::pin(self.adopt(&source, definitions, &items)).await)
            }
            Call::ConfirmHandoverBatch(copied) => {
                json_of(Box::pin(self.confirm_handover_batch(&copied)).await)
            }
            Call::TakeStrays { group, topic, records } => {
                json_of(Box::pin(self.take_strays(StrayPair { group, topic }, &records)).await)
            }
            Call::Inherit(definitions) => json_of(Box::pin(self.inherit(definitions)).await),
            Call::ChangeKv { namespace, key, value } => {
                json_of(Box::pin(self.change_kv(KvChange { namespace, key, value })).await)
            }
            // A report reads only memory, and must not wait for slow queries.
            Call::Report => Ok(json!(self.report())),
            Call::ReportOf(node) if node == self.node.node_id => Ok(json!(self.report())),
            Call::ReportOf(node) => {
                Box::pin(self.ask(node, Call::Report.to_command())).await.and_then(|answer| answer.result)
            }
            Call::Demands if self.is_leader() => Ok(json!(self.broker().pace().demands())),
            query => match self.broker().replica().other_leader().filter(|_| query.needs_leader()) {
                Some(leader) => {
                    Box::pin(self.ask(leader, query.to_command())).await.and_then(|answer| answer.result)
                }
                None if matches!(query, Call::Remains) => json_of(Box::pin(self.remains()).await),
                None if let Call::CheckLaneDeletion(name) = &query => {
                    json_of(Box::pin(self.check_lane_deletion(name)).await)
                }
                // Logins must not wait for slow queries either.
                None if matches!(query, Call::Records(_)) => self.query(query),
                None => self.on_thread(move |member| member.query(query)).await,
            },
        };
        Answer { result, applied_index: self.broker().replica().group().applied_index() }
    }

    /// Executes a query on the member of this broker group that runs on another node.
    pub(crate) async fn ask(&self, node: u64, query: Command) -> Result<Answer, Problem> {
        let answer = self.server.query_member(node, query).await;
        let answer = answer.map_err(|refusal| ProblemKind::Unavailable.with(refusal.remark))?;
        Answer::from_command(&format!("node {node}"), answer)
    }

    /// May block on disk reads.
    fn query(&self, call: Call) -> Result<Value, Problem> {
        let find: local::GroupLookup = match call {
            Call::OfAwaitedGroups(_) => Self::awaited_group,
            _ => Self::existing_group,
        };
        let request = match call {
            Call::Report => return Ok(json!(self.report())),
            Call::TroubledGroups => return json_of(self.troubled_groups()),
            Call::Definitions => return Ok(json!(self.definitions())),
            Call::Traces { id } => return json_of(self.traced_consumptions(&id)),
            Call::Layout { needs_leader, known_kv } => {
                return json_of(self.layout_answer(needs_leader, known_kv));
            }
            Call::Demands => return Err(ProblemKind::Unavailable.with("there is no leader")),
            Call::CommittedEnd => {
                return json_of(self.leadership().map(|_| self.broker().replica().store().committed_end()));
            }
            Call::Membership => return json_of(self.membership()),
            Call::NodeRecord => return Ok(json!((self.node.node_id, &self.node.record))),
            Call::Records(query) => return json_of(page_of(&Member(Arc::new(self.clone())), &query)),
            Call::Consumers(query) => {
                return json_of(self.broker().consumer_report(&query).map_err(local::problem_of));
            }
            Call::UsedLanes => return json_of(self.used_lanes()),
            Call::LaneConflicts(lanes) => return json_of(self.lane_conflicts(&lanes)),
            Call::LanesAmong(mut names) => {
                names.retain(|name| self.state().groups.is_lane(name));
                return Ok(json!(names));
            }
            Call::Followed => return json_of(self.followed_revision()),
            Call::UserChanges { after, needs_leader } => {
                return json_of(self.user_changes_after(after, needs_leader));
            }
            Call::MissedUsers { after, needs_leader } => {
                return json_of(self.report_missed_users(after, needs_leader));
            }
            Call::Behind => return json_of(self.leadership().map(|_| self.lasting.behind.lock().clone())),
            Call::TopicNames { after } => return json_of(self.topic_names_after(&after)),
            Call::Shapes(topics) => return json_of(self.shapes(&topics)),
            Call::Phases(queries) => return json_of(self.phases(&queries)),
            Call::NextHandoverBatch => return json_of(self.next_handover_batch()),
            Call::Operation(request) | Call::OfAwaitedGroups(request) => *request,
            _ => {
                return Err(ProblemKind::Invalid
                    .with("this operation changes something, so it cannot be sent as a read-only query"));
            }
        };
        match request {
            Request::ListTopics(list) => json_of(self.list_topics(&list)),
            Request::GetTopic(get) => json_of(self.topic(&get.topic)),
            Request::ListLiteTopics(list) => json_of(self.list_lite_topics(&list)),
            Request::ListMessages(list) => json_of(self.list_messages(&list)),
            Request::SearchMessages(search) => json_of(self.search_messages(&search)),
            Request::GetMessage(get) => json_of(self.message(&get)),
            Request::ListGroups(list) => json_of(self.list_groups(&list, find)),
            Request::GetGroup(get) => json_of(self.group(&get.group, find)),
            Request::ResetOffsets(reset) => json_of(self.preview_reset(&reset, find)),
            Request::SkipMessage(skip) => json_of(self.preview_skip(&skip)),
            Request::RedeliverMessage(again) => json_of(self.preview_redelivery(&again)),
            Request::ListDeadLetters(list) => json_of(self.list_dead_letters(&list)),
            Request::ListInFlight(list) => json_of(self.list_in_flight(&list)),
            Request::ListRetries(list) => json_of(self.list_retries(list)),
            Request::ListDelayed(list) => json_of(self.list_delayed(&list)),
            Request::ListTransactions(list) => json_of(self.list_transactions(&list)),
            Request::ListClients(list) => json_of(self.list_clients(&list)),
            Request::ListSettings(_) => Ok(json!(self.settings())),
            Request::PreviewSetting(change) => json_of(self.preview_setting(&change)),
            Request::ListUsers(list) => json_of(self.list_users(&list)),
            Request::GetBrokerUsers(_) => Ok(json!(self.all_users())),
            Request::GetUser(get) => json_of(self.user(&get.name)),
            Request::ListEvents(_) => json_of(self.events()),
            Request::ListAudit(list) => json_of(self.audit_entries(&list)),
            other => Err(not_of_member(&other)),
        }
    }
}
