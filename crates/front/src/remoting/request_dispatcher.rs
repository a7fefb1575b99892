//! Executes the requests of one client according to the table in `requests.rs`.

use std::sync::Arc;

use raftmq_access::{AccessControl, Denial, FAILED_AUTHENTICATION_PAUSE, Principal};
use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::SendBackHeader;
use raftmq_remoting::{Command, signature};

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::network::shares::{Budget, Holder};
use crate::remoting::answers::{claim_body, write_answer};
use crate::remoting::authorization::{Authorization, Rejection};
use crate::remoting::hand_backs;
use crate::remoting::handlers::send_batch::SendBatch;
use crate::remoting::handlers::subscription_refresh;
use crate::remoting::requests::{self, Handler, RequestSpec, ServedBy, is_pop};
use crate::remoting::send_dispatcher::SendDispatcher;
use crate::reply::{HandlerResult, Refusal, may_be_refused};

/// Callback that forwards a single request to the new leader, if this member loses leadership while serving it.
pub(crate) type ForwardAlone = fn(&Arc<GroupContext>, &Arc<Channel>, &Command);

/// Executes the requests of one client.
pub(crate) struct RequestDispatcher {
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    forward_alone: ForwardAlone,
    send_dispatcher: SendDispatcher,
    /// True if the dispatcher pauses while the client has too many unanswered requests. False when it executes requests from the
    /// forwarding queue: those already count as unanswered, so it would be waiting for itself.
    waits_for_capacity: bool,
}

impl RequestDispatcher {
    pub(crate) fn new(
        context: Arc<GroupContext>,
        channel: Arc<Channel>,
        forward_alone: ForwardAlone,
    ) -> Self {
        let send_dispatcher = SendDispatcher::new(context.clone(), channel.clone());
        Self { context, channel, forward_alone, send_dispatcher, waits_for_capacity: true }
    }

    /// Disables the pause at the limit of unanswered requests. Used for requests from the forwarding queue, which already count
    /// towards that limit.
    pub(crate) fn without_capacity_wait(self) -> Self {
        Self { waits_for_capacity: false, ..self }
    }

    /// Runs the handler that the request table lists for the request, and answers the client.
    ///
    /// # Errors
    /// The request needs the leader, and this member is not the leader; or the request is held (see [`hand_backs`]) and was
    /// refused. It was neither executed nor answered, so the caller can forward it or try it again.
    pub(crate) async fn handle(&mut self, command: &Command, sends: &mut SendBatch) -> Result<(), Refusal> {
        let spec =
            requests::find_spec(command.code).and_then(|spec| check_body_size(spec, command).map(|()| spec));
        if spec.is_err() {
            log_question_for_name_server(command, self.channel.peer);
        }
        if self.context.replica.is_returning() && spec.as_ref().is_ok_and(|spec| spec.waits_for_return()) {
            self.finish(sends);
            Box::pin(self.context.replica.wait_for_return()).await;
        }
        let mut caller = None;
        if let Some(access) = self.context.enforced_access() {
            match self.authorize(access, &spec, command, sends).await {
                Ok(principal) => caller = Some(principal),
                Err(refused) => return refused,
            }
        }
        let spec = match spec {
            Ok(spec) => spec,
            Err(refusal) => return self.refuse(command, refusal),
        };
        match spec.handler {
            Handler::Send => self.send(spec, command, sends).await,
            Handler::SendBack => match self.prepare_send_back(command, sends).await {
                Ok(()) => self.send(spec, command, sends).await,
                Err(refusal) => self.refuse(command, refusal),
            },
            Handler::Pull => {
                let before_waiting = || self.finish(sends);
                let result =
                    subscription_refresh::pull(&self.context, &self.channel, command, before_waiting);
                result.await.or_else(|refusal| self.refuse(command, refusal))
            }
            Handler::Background(handle) => {
                self.finish(sends);
                let admitted = self.check_role(spec).and_then(|()| self.admit_body(command));
                match admitted.and_then(|()| handle(&self.context, &self.channel, command)) {
                    // Later requests of the connection do not wait for this answer.
                    Ok(result) => self.reply_in_background(spec, command, result),
                    Err(refusal) => self.refuse(command, refusal),
                }
            }
            Handler::Immediate(handle) => {
                self.finish(sends);
                let handle =
                    |context, channel, command| std::future::ready(handle(context, channel, command));
                self.handle_ordered(spec, command, caller, handle).await
            }
            Handler::Ordered(handle) => {
                // The handler may take a while, so earlier sends are submitted first.
                self.finish(sends);
                self.handle_ordered(spec, command, caller, handle).await
            }
            Handler::Unsupported(why) => self.refuse(command, Refusal::unsupported(why)),
        }
    }

    /// Returns the sender of a request that may be executed. Otherwise it refuses the request, and returns the result of that.
    async fn authorize(
        &self,
        access: &AccessControl,
        spec: &Result<&RequestSpec, Refusal>,
        command: &Command,
        sends: &mut SendBatch,
    ) -> Result<Principal, Result<(), Refusal>> {
        let authorization = Authorization { context: &self.context, access, channel: &self.channel, command };
        let mut checked = authorization.check(spec);
        if let Ok(principal) = &checked {
            let shares = &self.context.process.shares;
            self.channel.set_user_account(|| shares.account(Holder::of(principal, self.channel.peer.ip())));
        }
        if let (Ok(spec), Ok(principal)) = (spec, &checked)
            && spec.names_stored_message()
            && principal.restricted_user().is_some()
        {
            self.finish(sends);
            // A follower may not have the message yet, so it leaves the request to the leader.
            self.check_role(spec).map_err(Err)?;
            checked = Box::pin(authorization.check_stored_message(spec, principal)).await.and(checked);
        }
        let denial = match checked {
            Ok(principal) => return Ok(principal),
            Err(Rejection::Refused(refusal)) => return Err(self.refuse(command, refusal)),
            Err(Rejection::Denied(denial)) => denial,
        };
        let refused = self.refuse(command, authorization.deny(&denial));
        if matches!(denial, Denial::Unauthenticated { .. }) {
            self.finish(sends);
            Box::pin(tokio::time::sleep(FAILED_AUTHENTICATION_PAUSE)).await;
        }
        Err(refused)
    }

    /// Submits the batched sends to the log, and flushes the buffered answers to the client.
    pub(crate) fn finish(&self, sends: &mut SendBatch) {
        self.send_dispatcher.finish(sends);
    }

    /// Returns an error if the request needs the leader and this member is not the leader. For [`ServedBy::Reader`] requests
    /// (pulls), the handler itself checks whether this member is allowed to serve them.
    fn check_role(&self, spec: &RequestSpec) -> Result<(), Refusal> {
        match spec.served_by {
            ServedBy::Leader => self.context.leader_term().map(drop).map_err(Refusal::from),
            ServedBy::Reader | ServedBy::Any => Ok(()),
        }
    }

    /// Refuses a request whose body would stay in memory, if its holder has too many bytes in flight.
    fn admit_body(&self, command: &Command) -> Result<(), Refusal> {
        match command.body.len() {
            0 => Ok(()),
            bytes => self.channel.account().admit(Budget::InFlight, bytes).map_err(Refusal::busy),
        }
    }

    /// Waits until the message that a consumer sends back is readable. Also applies the connection's flow control before each
    /// send-back, not just once per socket read, because a request of a few bytes can make the broker copy a large message.
    async fn prepare_send_back(&self, command: &Command, sends: &mut SendBatch) -> Result<(), Refusal> {
        if self.channel.is_over_limit() {
            self.finish(sends);
            if self.waits_for_capacity {
                self.channel.wait_to_read().await;
            }
        }
        let Ok(SendBackHeader { offset, .. }) = SendBackHeader::decode(command) else { return Ok(()) };
        let replica = &self.context.replica;
        if self.context.broker.send_encoder().is_undispatched(offset) {
            self.finish(sends);
            replica.wait_until_visible().await;
        } else if replica.archive().is_expected() && offset.cast_unsigned() < replica.store().expired_end() {
            self.finish(sends);
            self.context.leader_term()?;
            self.context.run_lookup(move |context| context.broker.queues().record_at(offset)).await?;
        }
        Ok(())
    }

    /// Runs a handler to completion and writes its answer. The connection's next request waits until then.
    async fn handle_ordered<'a, F: Future<Output = HandlerResult>>(
        &'a self,
        spec: &RequestSpec,
        command: &'a Command,
        caller: Option<Principal>,
        handle: impl FnOnce(&'a Arc<GroupContext>, &'a Arc<Channel>, &'a Command) -> F,
    ) -> Result<(), Refusal> {
        if self.channel.is_congested() {
            return self.refuse(command, Refusal::busy("too many bytes are waiting to be sent"));
        }
        let result = match self.check_role(spec) {
            Ok(()) => claim_body(&self.channel, handle(&self.context, &self.channel, command).await),
            Err(refusal) => Err(refusal),
        };
        if let Err(refusal) = &result
            && refusal.needs_leader
        {
            return Err(refusal.clone());
        }
        self.context.stats.count_failed_result(&result);
        if let Some((access, caller)) =
            self.context.enforced_access().zip(caller).filter(|_| spec.is_change())
        {
            let failure = result.as_ref().err().map(|refusal| &*refusal.remark);
            access.audit.record_change(
                caller.name(),
                self.channel.peer,
                &signature::describe(command),
                failure,
            );
        }
        if !command.is_oneway() {
            write_answer(&self.channel, command, result);
        }
        // Most of these handlers never suspend, so yield here to let other connections run.
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Spawns a task that answers once `result` is ready, so that the connection can go on to its next request. For a one-way
    /// request, `result` is dropped without being run.
    fn reply_in_background(
        &self,
        spec: &RequestSpec,
        command: &Command,
        result: impl Future<Output = HandlerResult> + Send + 'static,
    ) -> Result<(), Refusal> {
        let may_be_refused = may_be_refused(command.code);
        if self.channel.is_congested() && may_be_refused {
            return self.refuse(command, Refusal::busy("too many bytes are waiting to be sent"));
        }
        if command.is_oneway() {
            return Ok(());
        }
        let bytes = command.body.len();
        self.channel.begin_requests(1, bytes);
        // `may_be_refused` is false for consumer offset queries, as clients misread a temporary error as "no offset". If this
        // member loses leadership, such a query is forwarded instead of refused, which needs a full copy of the request.
        let follows_the_leader = spec.follows_the_leader();
        let request = if may_be_refused && !follows_the_leader {
            command.without_content()
        } else {
            command.with_own_memory()
        };
        let context = self.context.clone();
        let channel = self.channel.clone();
        let forward_alone = self.forward_alone;
        let is_local = self.is_local_client();
        raftmq_world::spawn(async move {
            let result = match request.code {
                request::QUERY_MESSAGE | request::VIEW_MESSAGE_BY_ID => {
                    Box::pin(channel.account().run_job(result)).await
                }
                _ => result.await,
            };
            let result = claim_body(&channel, result);
            // A pop writes its messages itself, as they are slices of the log.
            let is_answered = is_pop(request.code) && result.is_ok();
            if let Err(refusal) = &result
                && is_local
                && (refusal.is_withheld(request.code) || (follows_the_leader && refusal.needs_leader))
            {
                if refusal.needs_leader {
                    forward_alone(&context, &channel, &request);
                }
            } else if !is_answered {
                // This code makes the member that has forwarded the request try the next leader.
                let result = result.map_err(|refusal| match follows_the_leader && refusal.needs_leader {
                    true => Refusal::new(response::NOT_LEADER_FOR_QUEUE, refusal.remark),
                    false => refusal,
                });
                context.stats.count_failed_result(&result);
                channel.wait_to_write().await;
                write_answer(&channel, &request, result);
            }
            channel.end_requests(1, bytes);
        });
        Ok(())
    }

    /// Handles a request to store messages. Returns an error only if the request has to be forwarded to the leader.
    async fn send(
        &mut self,
        spec: &RequestSpec,
        command: &Command,
        sends: &mut SendBatch,
    ) -> Result<(), Refusal> {
        let outcome = match self.channel.account().admit(Budget::InFlight, command.body.len()) {
            Ok(()) => self.send_dispatcher.send(spec, command, sends).await,
            Err(exceeded) => Err(self.context.explain_overload(Refusal::busy(exceeded))),
        };
        let Err(refusal) = outcome else { return Ok(()) };
        if !refusal.needs_leader {
            if Box::pin(self.send_dispatcher.defer_instead(command)).await {
                return Ok(());
            }
            self.context.stats.count_put_failed(1);
        }
        self.refuse(command, refusal)
    }

    /// Returns when the client's socket was last read, on the clock used for message timestamps.
    pub(crate) fn last_read_ms(&self) -> i64 {
        self.send_dispatcher.last_read_ms()
    }

    /// Sends a refusal to the client. If its cause is that this member is not the leader, or if the request is held,
    /// returns it as an error instead.
    fn refuse(&self, command: &Command, refusal: Refusal) -> Result<(), Refusal> {
        if refusal.needs_leader || hand_backs::is_held(&self.channel, command) {
            return Err(refusal);
        }
        self.context.stats.count_refusals(requests::is_send(command.code), &refusal, 1);
        let is_withheld = self.is_local_client() && refusal.is_withheld(command.code);
        if !command.is_oneway() && !is_withheld {
            self.channel.append(|out| refusal.write(out, command.serialization, command.opaque));
        }
        Ok(())
    }

    /// Returns true if the client is connected directly to this member, and false if another member forwards its requests.
    /// Refusals that clients would misread are withheld only from direct clients; a forwarding member filters them itself.
    fn is_local_client(&self) -> bool {
        accepting_broker(self.channel.id) == 0
    }
}

/// Returns an error if the request's body is larger than `spec.body_max`.
fn check_body_size(spec: &RequestSpec, command: &Command) -> Result<(), Refusal> {
    match spec.body_max {
        Some(max) if command.body.len() > max => {
            let name = spec.name();
            let len = command.body.len();
            Err(Refusal::invalid_parameter(format!(
                "the request {name} has a body of {len} bytes, but at most {max} are allowed"
            )))
        }
        _ => Ok(()),
    }
}

/// A client with a wrong address of its name server only reports that its topic has no route, so the log names the cause.
#[cold]
fn log_question_for_name_server(command: &Command, peer: std::net::SocketAddr) {
    use raftmq_remoting::codes::request::{GET_BROKER_CLUSTER_INFO, GET_ROUTEINFO_BY_TOPIC};
    if matches!(command.code, GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO) {
        tracing::warn!(
            event = "client-refused",
            %peer,
            "a client uses the broker's port as its name server address: give the client the address of a \
             name server, whose port is 9876 by default"
        );
    }
}
