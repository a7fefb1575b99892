//! One member's part of each operation. Queries read the member's own state, and actions need it to lead.
//!
//! | module | content |
//! |---|---|
//! | `local` | the member, and the errors that all parts share |
//! | `topics`, `groups`, `clients`, `users` | lists, details and changes |
//! | `backlog`, `offsets` | unconsumed messages; resets |
//! | `messages`, `message_details`, `dead_letters`, `timeline`, `traces` | stored messages |
//! | `leases` | popped messages in flight, and request modes |
//! | `lite_topics` | lite topics and light queues |
//! | `pending` | delayed messages and transactions |
//! | `retention` | the consequences of a retention time |
//! | `archive` | the state of the archive; its predecessors |
//! | `layout` | the stored layout of the cluster, and the facts that its changes need |
//! | `report` | the member's state |
//! | `settings`, `membership` | replicated settings; changes of members and leadership |

mod archive;
mod backlog;
mod clients;
mod dead_letters;
mod groups;
mod layout;
mod leases;
mod lite_topics;
mod local;
mod membership;
mod message_details;
mod messages;
mod offsets;
mod pending;
mod report;
mod retention;
mod settings;
mod timeline;
mod topics;
mod traces;
mod users;

use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_message::kv::KvChange;
use raftmq_remoting::Command;
use serde::Serialize;
use serde_json::{Value, json};

use crate::call::{Answer, Call};
pub(crate) use local::{LocalMember, Members};
pub(crate) use messages::direction_of;
pub(crate) use timeline::traced_event;
use users::edit_user;

fn json_of(result: Result<impl Serialize, Problem>) -> Result<Value, Problem> {
    result.map(|output| json!(output))
}

impl LocalMember {
    pub(crate) async fn execute(self, call: Call) -> Answer {
        let result = match call {
            Call::Operation(request) if request.effect().is_some() => Box::pin(self.act(*request)).await,
            Call::StoreLayout { expected, layout } => {
                json_of(Box::pin(self.store_layout(expected, &layout)).await)
            }
            Call::CatchUp(value) => json_of(Box::pin(self.catch_up(value)).await),
            Call::Inherit(definitions) => json_of(Box::pin(self.inherit(definitions)).await),
            Call::ChangeKv { namespace, key, value } => {
                json_of(Box::pin(self.change_kv(KvChange { namespace, key, value })).await)
            }
            // A report reads only memory, and must not wait for slow queries.
            Call::Report => Ok(json!(self.report())),
            query => match self.broker().replica().other_leader().filter(|_| query.needs_leader()) {
                Some(leader) => {
                    Box::pin(self.ask(leader, query.to_command())).await.and_then(|answer| answer.result)
                }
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
        let request = match call {
            Call::Report => return Ok(json!(self.report())),
            Call::TroubledGroups => return json_of(self.troubled_groups()),
            Call::Definitions => return Ok(json!(self.definitions())),
            Call::Traces { id } => return json_of(self.traced_consumptions(&id)),
            Call::Layout { needs_leader, known_kv } => {
                return json_of(self.layout_answer(needs_leader, known_kv));
            }
            Call::Membership => return json_of(self.membership()),
            Call::NodeRecord => return Ok(json!((self.node.node_id, &self.node.record))),
            Call::Remains => return json_of(self.remains()),
            Call::StoreLayout { .. } | Call::CatchUp(_) | Call::Inherit(_) | Call::ChangeKv { .. } => {
                return Err(ProblemKind::Invalid.with("an action is no query"));
            }
            Call::Operation(request) => *request,
        };
        match request {
            Request::ListTopics(list) => json_of(self.list_topics(&list)),
            Request::GetTopic(get) => json_of(self.topic(&get.topic)),
            Request::ListLiteTopics(list) => json_of(self.list_lite_topics(&list)),
            Request::ListMessages(list) => json_of(self.list_messages(&list)),
            Request::SearchMessages(search) => json_of(self.search_messages(&search)),
            Request::GetMessage(get) => json_of(self.message(&get)),
            Request::ListGroups(list) => json_of(self.list_groups(&list)),
            Request::GetGroup(get) => json_of(self.group(&get.group)),
            Request::ResetOffsets(reset) => json_of(self.preview_reset(&reset)),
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
            Request::ListAudit(list) => json_of(self.audit_entries(&list)),
            other => Err(not_of_member(&other)),
        }
    }

    async fn act(&self, request: Request) -> Result<Value, Problem> {
        // Only the leader knows for sure whether something exists. Any member knows that it lacks a key.
        if !matches!(request, Request::PutUser(_) | Request::DeleteUser(_) | Request::ImportUsers(_)) {
            self.leadership()?;
        }
        match request {
            Request::SetMember(change) => json_of(self.set_member(&change).await),
            Request::TransferLeadership(to) => json_of(self.transfer_leadership(to.node).await),
            Request::FinishUpgrade(_) => json_of(self.finish_upgrade().await),
            Request::TakeOverArchive(_) => json_of(self.take_over_archive().await),
            Request::StepDown(from) => json_of(self.step_down(from.node).await),
            Request::CreateTopic(new) => json_of(self.create_topic(new).await),
            Request::ChangeTopic(change) => json_of(self.change_topic(change).await),
            Request::DeleteTopic(old) => json_of(self.delete_topic(&old).await),
            Request::CreateGroup(new) => json_of(self.create_group(&new).await),
            Request::ChangeGroup(change) => json_of(self.change_group(&change).await),
            Request::DeleteGroup(old) => json_of(self.delete_group(&old.group).await),
            Request::ResetOffsets(reset) => json_of(self.reset_offsets(reset).await),
            Request::CopyOffsets(copy) => json_of(self.copy_offsets(&copy).await),
            Request::ResendDeadLetters(resend) => json_of(self.resend_dead_letters(resend).await),
            Request::SetRequestMode(set) => json_of(self.set_request_mode(&set).await),
            Request::CancelDelayed(cancel) => json_of(self.cancel_delayed(cancel).await),
            Request::EndLease(end) => json_of(self.end_lease(end).await),
            Request::EndTransaction(end) => json_of(self.end_transaction(&end).await),
            Request::ChangeSetting(change) => json_of(self.change_setting(&change).await),
            Request::ImportUsers(import) => json_of(self.import_users(&import.plain_acl).await),
            Request::CopyUsers(copy) => json_of(self.copy_users(&copy.from).await),
            Request::PutUser(user) => {
                json_of(self.change_users(|editor| Ok(vec![edit_user(&user, editor)?])).await)
            }
            Request::DeleteUser(old) => {
                json_of(self.change_users(|editor| Ok(vec![editor.delete_user(&old.name)?])).await)
            }
            other => Err(not_of_member(&other)),
        }
    }
}

fn not_of_member(request: &Request) -> Problem {
    ProblemKind::Invalid.with(format!("a single member does not execute {}", request.spec().name))
}
