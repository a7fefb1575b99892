//! The connections of a sequence to the cluster, and its record of events.
//!
//! A request that is refused gives `None` or false, and one without an answer gives an error.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raftmq_api::{HttpRequest, Operation, Request};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Method, ProtoMessage};
use raftmq_remoting::codes::response;
use raftmq_remoting::{Command, Connection, Ext};
use raftmq_world::World;
use tokio::time::timeout;

use super::event::Event;
use super::step::Names;
use crate::cluster::BROKER_NAMES;
use crate::group_view::exchange;
use crate::network::{HostId, host_ip};

pub(super) const BROKER: &str = BROKER_NAMES[0];
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The client id of producers and operators.
pub(super) const TOOL: &str = "tool";

pub(super) struct Session {
    world: World,
    pub(super) names: Names,
    members: usize,
    /// The node that gets HTTP requests.
    pub(super) api_node: HostId,
    /// A member that is down, and gets no requests.
    pub(super) absent: Option<HostId>,
    /// True if pull consumers send messages back as Go's do.
    pub(super) imitates_go: bool,
    /// Bodies are padded to this length.
    pub(super) body_bytes: usize,
    /// The connections by client id.
    remoting: BTreeMap<String, Connection>,
    grpc: BTreeMap<String, raftmq_grpc::Connection>,
    /// The id of each message, by its number.
    pub(super) ids: Vec<String>,
    /// The events that the model has not seen yet, with their times.
    pub(super) events: Vec<(i64, Event)>,
    /// The operations, request codes, settings and attributes that the broker has accepted.
    pub(super) used: BTreeSet<String>,
}

pub(super) fn command(code: i32, fields: &[(&str, &(dyn Display + Sync))]) -> Command {
    let mut ext = Ext::new();
    for (name, value) in fields {
        ext.set(name, &value.to_string());
    }
    Command::request(code, ext)
}

pub(super) fn resource(name: &str) -> Option<pb::Resource> {
    Some(pb::Resource::named(name))
}

/// Returns the number of the message with this body.
pub(super) fn number_in(body: &[u8]) -> Result<usize> {
    std::str::from_utf8(body)?.trim_ascii_end().parse().context("a body is not a number")
}

impl Session {
    pub(super) fn new(world: World, names: Names, members: usize) -> Self {
        Self {
            world,
            names,
            members,
            api_node: 0,
            absent: None,
            imitates_go: false,
            body_bytes: 0,
            remoting: BTreeMap::new(),
            grpc: BTreeMap::new(),
            ids: Vec::new(),
            events: Vec::new(),
            used: BTreeSet::new(),
        }
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.world.clock.now_ms()
    }

    pub(super) fn record(&mut self, event: Event) {
        tracing::info!("{event:?}");
        self.events.push((self.now_ms(), event));
    }

    pub(super) fn number_of(&self, id: &str) -> Result<usize> {
        self.ids.iter().position(|own| own == id).with_context(|| format!("no message has the id {id:?}"))
    }

    pub(super) fn disconnect(&mut self, client: &str) {
        self.remoting.remove(client).inspect(|connection| connection.close());
        self.grpc.remove(client);
    }

    pub(super) fn any_member(&self) -> HostId {
        let member = self.world.random.below(self.members as u64) as HostId;
        if self.absent == Some(member) { (member + 1) % self.members } else { member }
    }

    fn any_address(&self) -> String {
        format!("{}:10911", host_ip(self.any_member()))
    }

    pub(super) async fn call(&mut self, client: &str, request: Command) -> Result<Command> {
        if self.remoting.get(client).is_none_or(Connection::is_closed) {
            let address = self.any_address();
            let connection = Connection::connect(&*self.world.network, &address, ANSWER_TIMEOUT, 8).await?;
            self.remoting.insert(client.to_owned(), connection);
        }
        let code = request.code;
        let answer = self.remoting[client].call(request, ANSWER_TIMEOUT).await?;
        tracing::debug!("request {code}: {} {:?}", answer.code, answer.remark);
        if answer.code == response::SUCCESS {
            self.used.insert(code.to_string());
        }
        Ok(answer)
    }

    pub(super) async fn ask(&mut self, client: &str, request: Command) -> Result<Option<Command>> {
        Ok(Some(self.call(client, request).await?).filter(|answer| answer.code == response::SUCCESS))
    }

    pub(super) async fn tell(&mut self, client: &str, request: Command) -> Result<bool> {
        Ok(self.ask(client, request).await?.is_some())
    }

    pub(super) async fn call_grpc<R: ProtoMessage + Default>(
        &mut self,
        client: &str,
        method: Method,
        request: &impl ProtoMessage,
    ) -> Result<Vec<R>> {
        if !self.grpc.contains_key(client) {
            let address = self.any_address();
            let connecting = raftmq_grpc::Connection::connect(&*self.world.network, &address, client);
            self.grpc.insert(client.to_owned(), timeout(ANSWER_TIMEOUT, Box::pin(connecting)).await??);
        }
        Ok(timeout(ANSWER_TIMEOUT, Box::pin(self.grpc[client].call_for_all(method, request))).await??)
    }

    pub(super) async fn tell_grpc(
        &mut self,
        client: &str,
        method: Method,
        request: &impl ProtoMessage,
    ) -> Result<bool> {
        let mut responses = self.call_grpc::<pb::StatusResponse>(client, method, request).await?;
        let status = responses.pop().and_then(|response| response.status).context("a call has no status")?;
        tracing::debug!("{method:?}: {status:?}");
        Ok(status.code() == Code::Ok)
    }

    pub(super) async fn http(&self, request: &str, json: &str) -> Result<Option<String>> {
        let answer = exchange(&self.world, self.api_node, request, json, ANSWER_TIMEOUT).await;
        let (status, body) = answer.with_context(|| format!("{request} has no answer"))?;
        tracing::trace!("{request} {json}: {status} {body}");
        ensure!(status < 500 || status == 503, "{request}: {body}");
        Ok((status == 200).then_some(body))
    }

    async fn execute(&mut self, request: Request) -> Result<Option<String>> {
        let HttpRequest { method, target, body } = request.to_http();
        let answer = self.http(&format!("{method} {target}"), &body).await?;
        self.used.extend(answer.is_some().then(|| request.spec().name.to_owned()));
        Ok(answer)
    }

    pub(super) async fn api<O: Operation>(&mut self, operation: O) -> Result<Option<O::Output>> {
        let answer = Box::pin(self.execute(operation.into())).await?;
        Ok(answer.map(|body| serde_json::from_str(&body)).transpose()?)
    }

    pub(super) async fn act(&mut self, action: impl Into<Request>) -> Result<bool> {
        Ok(Box::pin(self.execute(action.into())).await?.is_some())
    }
}
