//! Executes an operation for a command, and prints its result in the requested form.

use std::io::{IsTerminal, Write};

use clap::Args;
use raftmq_api::table::Table;
use raftmq_api::text::{counted, many_lines, one_line, safe_json, shortened};
use raftmq_api::*;
use raftmq_message::child::is_light_queue;
use raftmq_message::matched_texts::EARLIER_RELEASE;
use raftmq_message::topic::dlq_topic;
use raftmq_world::World;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::terminal::{
    confirm, is_watched, list_status, local_to_utc_ms, note, note_times, print_table, with_progress,
};
use super::{details, earlier_nodes, spelling};
use crate::cli::target::{Target, TargetArgs};
use crate::http_client::group::{AdminClient, ELECTION_TIMEOUT, POLL_INTERVAL};
use crate::http_client::remote::RemoteService;
use crate::http_client::remote_error::RemoteError;
use crate::output::print_line;

/// A list of messages has this many items unless `--limit` says otherwise. Other lists are complete.
const MESSAGES_DEFAULT: usize = 20;
/// The terminal shows this while an answer takes long.
const WAITING: &str = "Waiting for the cluster";

/// The exit status for each class of error, with its meaning. Any other failure has the status 1.
pub(crate) const EXIT_STATUSES: [(u8, &[ProblemKind], &str); 6] = [
    (2, &[ProblemKind::Invalid], "a flag or a value is invalid, or `--yes` is missing"),
    (3, &[ProblemKind::NotFound], "the topic, consumer group, message or other object does not exist"),
    (
        4,
        &[ProblemKind::LoginRequired, ProblemKind::Forbidden, ProblemKind::TooManyRequests],
        "the login or a permission is missing, or the user's rate limit is reached",
    ),
    (
        5,
        &[ProblemKind::Unavailable],
        "no node answers, or a broker group has no leader. Nothing was changed, so you can try again",
    ),
    (6, &[ProblemKind::Exists, ProblemKind::Refused], "the change is refused, or the object exists already"),
    (
        7,
        &[ProblemKind::OutcomeUnknown],
        "the change may have been made, perhaps only on some broker groups. Check the state before you repeat the command",
    ),
];

pub(crate) fn exit_status(kind: ProblemKind) -> u8 {
    EXIT_STATUSES.iter().find(|(_, kinds, _)| kinds.contains(&kind)).map_or(1, |(status, ..)| *status)
}

// The flags that all these commands share.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Common options")]
pub(crate) struct CommonArgs {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Print the result in the JSON format of the HTTP API
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print a list as CSV
    #[arg(long, global = true, conflicts_with = "json")]
    pub(crate) csv: bool,
    /// Do not ask for confirmation before an action that can lose or repeat messages
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
}

pub(crate) struct Operator {
    service: RemoteService,
    target: Target,
    args: CommonArgs,
    now_ms: i64,
}

pub(crate) fn print_json(value: &Value) -> anyhow::Result<()> {
    Ok(print_line(safe_json(&format!("{value:#}")))?)
}

/// The messages that an action lets expire.
struct ExpiryRisk {
    text: String,
    /// True if a script has to confirm the loss too, because the retention of a topic promises otherwise.
    needs_yes: bool,
}

fn report_warnings(answer: &Value) -> Result<(), Problem> {
    split_answer::<Value>(answer)?.1.iter().for_each(|warning| note(&format!("warning: {warning}")));
    Ok(())
}

impl Operator {
    pub(crate) fn new(args: &CommonArgs, world: &World) -> anyhow::Result<Self> {
        Ok(Self::of_target(args.target.resolve(world)?, args))
    }

    pub(crate) fn of_target(target: Target, args: &CommonArgs) -> Self {
        let service = RemoteService::new(target.world.network.clone(), target.addresses.clone());
        Self { service, now_ms: target.world.clock.now_ms(), target, args: args.clone() }
    }

    pub(crate) fn is_logged_in_as(&self, user: &str) -> bool {
        self.target.world.network.credentials().is_some_and(|login| login.access_key == user)
    }

    /// Returns a client for the paths of the node that executes the operations.
    pub(crate) async fn node(&self, broker: Option<String>) -> Result<AdminClient<'_>, Problem> {
        let addr = self.service.address().await?.clone();
        Ok(AdminClient { network: &*self.target.world.network, addr, broker })
    }

    pub(crate) async fn name_cluster(&self) -> anyhow::Result<()> {
        let node = self.node(None).await?;
        let cluster = node.fetch_cluster(&node.addr).await?.cluster;
        note(&format!("This changes the cluster {cluster} at {}, from {}.", node.addr, self.target.origin));
        Ok(())
    }

    /// Names the cluster and the effect. It asks only a person, as scripts run these without `--yes`.
    pub(crate) async fn confirm_at_terminal(&self, effect: &str) -> anyhow::Result<()> {
        if !self.args.yes {
            self.name_cluster().await?;
            if is_watched() {
                return confirm(effect);
            }
        }
        note(effect);
        Ok(())
    }

    /// Executes an action, and waits for a leader if there is none. Returns the brokers that have made it.
    pub(crate) async fn change(&self, request: &Request) -> anyhow::Result<Vec<String>> {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        let done: Done = loop {
            match self.send(request.clone()).await {
                Ok(answer) => break split_answer(&answer)?.0,
                Err(error) if error.may_pass() && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(RemoteError::EarlierRelease { made_on, .. }) => {
                    return self.change_earlier_nodes(request, made_on).await;
                }
                Err(error) => return Err(Problem::from(error).into()),
            }
        };
        request.consequences(&done).inspect(|text| note(&format!("warning: {text}")));
        Ok(done.brokers)
    }

    /// Completes an action on the node's groups if its only failures come from earlier releases, or from
    /// RocketMQ's brokers during a migration. `done` names the brokers that have made it already.
    async fn change_earlier_nodes(
        &self,
        request: &Request,
        mut done: Vec<String>,
    ) -> anyhow::Result<Vec<String>> {
        let only = request.parameters().get("broker").and_then(Value::as_str).map(str::to_owned);
        // The node's first group comes last, as its users decide about the login.
        for (name, group) in self.node(only.clone()).await?.groups().await?.into_iter().rev() {
            if !done.contains(&name) {
                earlier_nodes::change(&name, &group, request.clone()).await?;
                done.insert(0, name);
            }
        }
        if only.is_none() {
            let done = done.join(", ");
            note(&format!(
                "warning: some brokers run RocketMQ or {EARLIER_RELEASE}, so this command changes only \
                 {done}"
            ));
        }
        Ok(done)
    }

    /// Executes an operation that has no pages, and reports its warnings. Its error says more than that of
    /// [`Self::fetch`].
    pub(crate) async fn send(&self, request: impl Into<Request>) -> Result<Value, RemoteError> {
        let answer =
            with_progress(Box::pin(self.service.send(request.into())), || WAITING.to_owned()).await?;
        report_warnings(&answer).map_err(RemoteError::Other)?;
        Ok(answer)
    }

    /// Executes a query that is repeated, without a sign of progress and without its warnings.
    pub(crate) async fn fetch_quietly(&self, request: impl Into<Request>) -> Result<Value, Problem> {
        self.service.execute(request.into()).await
    }

    /// Executes an operation with all its pages, and reports its warnings.
    pub(crate) async fn fetch(&self, request: impl Into<Request>) -> Result<Value, Problem> {
        let request = request.into();
        let is_endless = matches!(
            request,
            Request::ListMessages(_)
                | Request::ListDeadLetters(_)
                | Request::ListDelayed(_)
                | Request::ListRetries(_)
                | Request::ListInFlight(_)
                | Request::ListLiteTopics(_)
        );
        let limit = request.parameters().get("limit").and_then(Value::as_u64).map(|limit| limit as usize);
        let items_max = limit.unwrap_or(if is_endless { MESSAGES_DEFAULT } else { usize::MAX });
        let status = parking_lot::Mutex::new(WAITING.to_owned());
        let progress = |items, reached_ms| *status.lock() = list_status(items, reached_ms);
        let fetched = Box::pin(request.fetch_with_progress(&self.service, items_max, usize::MAX, &progress));
        let answer = with_progress(fetched, || status.lock().clone()).await?;
        report_warnings(&answer)?;
        Ok(answer)
    }

    pub(crate) async fn run(&self, request: impl Into<Request>) -> anyhow::Result<()> {
        let request = request.into().with_absolute_times(self.now_ms, local_to_utc_ms);
        let mut result = Box::pin(self.confirm_and_run(request.clone())).await;
        if let Err(error) = &mut result
            && let Some(Problem { kind: ProblemKind::NotFound, detail }) = error.downcast_mut()
        {
            detail.extend(Box::pin(spelling::of_request(&self.service, &request)).await);
        }
        result
    }

    async fn confirm_and_run(&self, request: Request) -> anyhow::Result<()> {
        if self.args.csv && request.effect().is_some() {
            return Err(no_list());
        }
        note_times(&request);
        if let Some(effect) = request.effect().filter(|_| request.is_destructive() && !self.args.yes) {
            if let (Request::ResetOffsets(reset), false) = (&request, self.args.json) {
                let preview = self.fetch(ResetOffsets { preview: true, ..reset.clone() }).await?;
                details::print_reset(&split_answer(&preview)?.0, true)?;
            }
            if let Some(dry_run) = request.dry_run() {
                let done: Done = split_answer(&self.fetch(dry_run.clone()).await?)?.0;
                dry_run.consequences(&done).inspect(|text| note(text));
            }
            self.name_cluster().await?;
            self.extent(&request).await?.inspect(|extent| note(extent));
            self.expiry(&request).await.inspect(|expiry| note(&expiry.text));
            confirm(&effect)?;
        } else {
            self.confirm_risk(&request).await?;
        }
        let answer = match &request {
            Request::ResendDeadLetters(resend) => json!(self.resend(resend).await?),
            Request::CancelDelayed(cancel) => json!(self.cancel(cancel.clone()).await?),
            _ => self.fetch(request.clone()).await?,
        };
        match request.table_of(&answer)? {
            Some(table) if matches!(request, Request::ListGroups(_)) && !self.args.csv => {
                let groups = split_answer::<Page<GroupSummary>>(&answer)?.0.items;
                self.print_list(&table.with_column("State", groups.iter().map(GroupSummary::health)), &answer)
            }
            Some(table) => self.print_list(&table, &answer),
            None if self.args.json => print_json(&answer),
            None if self.args.csv => Err(no_list()),
            None => details::print(&request, &answer),
        }?;
        anyhow::ensure!(answer["first_failure"].is_null(), "some dead letters were not resent");
        Ok(())
    }

    /// Returns the messages that an action lets expire, unless there are none.
    async fn expiry(&self, request: &Request) -> Option<ExpiryRisk> {
        match self.fetch(request.expiry_preview()?).await.and_then(|answer| split_answer::<Expiry>(&answer)) {
            Ok((expiry, warnings)) if warnings.is_empty() => expiry
                .is_loss()
                .then(|| ExpiryRisk { text: expiry.summary(), needs_yes: expiry.breaks_topic_retention() }),
            // The action itself reports these.
            Err(Problem { kind: ProblemKind::Invalid | ProblemKind::NotFound, .. }) => None,
            _ => Some(ExpiryRisk { text: Expiry::unknown(), needs_yes: false }),
        }
    }

    pub(crate) async fn confirm_risk(&self, request: &Request) -> anyhow::Result<()> {
        let effect = request.effect().filter(|_| request.is_risky() && !self.args.yes);
        let expiry = self.expiry(request).await;
        let needs_yes = expiry.as_ref().is_some_and(|expiry| expiry.needs_yes) && !self.args.yes;
        let mut risks: Vec<_> = effect.into_iter().chain(expiry.map(|expiry| expiry.text)).collect();
        // A script gets this warning with the result.
        if let Request::CreateTopic(creation) = request
            && !self.args.yes
            && is_watched()
            && self.spreads_topic(creation).await == Some(true)
        {
            risks.push(spread_warning());
        }
        if let Request::ResendDeadLetters(resend) = request {
            risks.extend(Box::pin(self.earlier_resend(resend)).await);
        }
        if needs_yes {
            self.name_cluster().await?;
            return confirm(&risks.join(" "));
        }
        if risks.is_empty() { Ok(()) } else { self.confirm_at_terminal(&risks.join(" ")).await }
    }

    /// Names the first of the chosen dead letters that has been resent already, if the user may read it.
    async fn earlier_resend(&self, resend: &ResendDeadLetters) -> Option<String> {
        for position in &resend.positions {
            let (broker, queue, offset) = parse_position(position).ok()?;
            let get =
                GetMessage { topic: dlq_topic(&resend.group), broker: broker.to_owned(), queue, offset };
            if self.fetch_quietly(get).await.ok()?["resent_ms"].is_i64() {
                return Some(format!(
                    "The dead letter {position} has been resent before, so its consumer gets it once more."
                ));
            }
        }
        None
    }

    /// Returns true if a creation adds an existing topic to further broker groups, and `None` if no topic is found.
    async fn spreads_topic(&self, creation: &CreateTopic) -> Option<bool> {
        let topic = self.fetch(GetTopic { topic: creation.topic.clone() }).await.ok()?;
        let holders = split_answer::<Topic>(&topic).ok()?.0.summary.brokers;
        let brokers: Page<Broker> = split_answer(&self.fetch(ListBrokers::default()).await.ok()?).ok()?.0;
        let is_target = |name: &String| creation.broker.as_ref().is_none_or(|only| only == name);
        Some(brokers.items.iter().any(|broker| is_target(&broker.name) && !holders.contains(&broker.name)))
    }

    /// Deletes a consumer group's dead letters. Their topic stays if an operator has given it attributes, such as
    /// a retention time.
    pub(crate) async fn delete_dead_letters(&self, topic: String) -> anyhow::Result<()> {
        let stored = split_answer::<Topic>(&self.fetch(GetTopic { topic: topic.clone() }).await?)?.0;
        let keep_settings = stored.configs.iter().any(|config| !config.attributes.is_empty());
        self.run(DeleteTopic { topic, broker: None, keep_settings }).await
    }

    /// Says how much a destructive action concerns, and fails if its object does not exist.
    async fn extent(&self, request: &Request) -> Result<Option<String>, Problem> {
        Ok(Some(match request.clone() {
            Request::DeleteTopic(DeleteTopic { topic, .. }) if is_light_queue(&topic) => return Ok(None),
            Request::DeleteTopic(DeleteTopic { topic, .. })
            | Request::ChangeTopic(ChangeTopic { topic, .. }) => {
                let Topic { summary, configs, .. } = split_answer(&self.fetch(GetTopic { topic }).await?)?.0;
                if configs.iter().all(|config| config.is_light_queue) {
                    return Err(ProblemKind::Invalid.with(LIGHT_QUEUE_HAS_NO_SETTINGS));
                }
                format!(
                    "The topic has {} on {}.",
                    counted(summary.messages, "message"),
                    summary.brokers.join(", ")
                )
            }
            Request::DeleteGroup(DeleteGroup { group, .. }) => {
                let own = split_answer::<Group>(&self.fetch(GetGroup { group }).await?)?.0.summary;
                format!("It has {} and a lag of {}.", counted(own.consumers, "consumer"), own.lag)
            }
            Request::TakeOverArchive(TakeOverArchive { broker }) => {
                let page: Page<Archive> = split_answer(&self.fetch(ListArchives { broker }).await?)?.0;
                let mut archives = page.items;
                archives.dedup_by(|one, other| one.broker == other.broker);
                archives.retain(|own| !own.predecessors.is_empty());
                let describe = |own: &Archive| {
                    format!(
                        "{} has objects of the broker groups {}.",
                        own.broker,
                        own.predecessors.join(", ")
                    )
                };
                return Ok(archives.iter().map(describe).reduce(|all, one| format!("{all} {one}")));
            }
            Request::CancelDelayed(cancel) if cancel.id.is_none() => {
                let list = ListDelayed {
                    topic: Some(cancel.topic),
                    limit: Some(PAGE_ITEMS_MAX),
                    ..Default::default()
                };
                let page: Page<DelayedMessage> = split_answer(&self.fetch(list).await?)?.0;
                let all = counted(page.items.len() as u64, "delayed message");
                let levels = page.items.iter().filter(|message| message.level.is_some()).count();
                let bound = if page.after.is_some() { "at least " } else { "" };
                format!("The topic has {bound}{all}, {levels} of these with a delay level.")
            }
            _ if let Some(query) = request.message_preview() => {
                // The action itself reports a missing message, and needs no right to read it.
                let found = self.fetch_quietly(query).await.map(|answer| request.messages_in(&answer));
                return Ok(found
                    .unwrap_or_default()
                    .iter()
                    .map(describe_message)
                    .reduce(|all, one| format!("{all} {one}")));
            }
            _ => return Ok(None),
        }))
    }

    pub(crate) fn print_list(&self, table: &Table, answer: &Value) -> anyhow::Result<()> {
        if self.args.json {
            return print_json(answer);
        }
        if self.args.csv {
            print_line(table.to_csv().trim_end())?;
        } else {
            print_table(&table.clone().without(&["Meaning"]))?;
        }
        if let Some(after) = answer["after"].as_str() {
            note(&format!("There is more: raise --limit, or go on with --after {after}"));
        }
        Ok(())
    }

    async fn resend(&self, resend: &ResendDeadLetters) -> Result<Resent, Problem> {
        let total = parking_lot::Mutex::new(Resent::default());
        let batches = async {
            let mut resend = resend.clone();
            loop {
                let batch: Resent = split_answer(&self.service.execute(resend.clone().into()).await?)?.0;
                resend.after.clone_from(&batch.after);
                let mut total = total.lock();
                total.add(batch);
                if resend.after.is_none() {
                    return Ok(total.clone());
                }
            }
        };
        with_progress(batches, || total.lock().summary()).await.map_err(|problem: Problem| {
            match total.lock().resent {
                0 => problem,
                resent => problem.kind.with(format!(
                    "{problem}; {resent} were resent before this error. To resend the remaining dead \
                     letters, use --all"
                )),
            }
        })
    }

    async fn cancel(&self, mut cancel: CancelDelayed) -> Result<Cancelled, Problem> {
        let total = parking_lot::Mutex::new(Cancelled::default());
        let batches = async {
            loop {
                let (batch, warnings) =
                    split_answer::<Cancelled>(&self.service.execute(cancel.clone().into()).await?)?;
                total.lock().cancelled += batch.cancelled;
                cancel.after = batch.after;
                if cancel.after.is_none() {
                    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
                    return Ok(total.lock().clone());
                }
            }
        };
        with_progress(batches, || total.lock().summary()).await.map_err(|problem| {
            match total.lock().cancelled {
                0 => problem,
                done => ProblemKind::OutcomeUnknown.with(format!(
                    "{problem}; {done} were cancelled before this error. To cancel the remaining \
                         messages, run this command again"
                )),
            }
        })
    }

    /// Prints a message's body: byte for byte into a file or a pipe, and with escapes on a terminal.
    pub(crate) async fn print_body(&self, get: GetMessage) -> anyhow::Result<()> {
        let body = split_answer::<MessageDetails>(&self.fetch(get).await?)?.0.message.body;
        anyhow::ensure!(
            !body.is_truncated,
            "the body is too large for this command: use `raftmq message receive --json`"
        );
        let mut out = std::io::stdout();
        Ok(if out.is_terminal() {
            print_line(many_lines(body.bytes()))
        } else {
            out.write_all(&body.bytes()).and_then(|()| out.flush())
        }?)
    }
}

fn describe_message(message: &Message) -> String {
    const SHOWN_CHARS_MAX: usize = 120;
    let shown = |text: &str| one_line(shortened(text, SHOWN_CHARS_MAX));
    let keys = match &message.keys[..] {
        [] => "no key".to_owned(),
        keys => format!("the keys [{}]", shown(&keys.join(", "))),
    };
    format!(
        "The message is for the topic {}, and has {keys} and the body: {}",
        message.target_topic(),
        shown(&message.body.body)
    )
}

fn no_list() -> anyhow::Error {
    ProblemKind::Invalid.with("only lists can be printed as CSV: use --json").into()
}
