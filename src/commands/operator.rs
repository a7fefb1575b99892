//! Executes an operation for a command, and prints its result in the requested form.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use raftmq_api::table::Table;
use raftmq_api::text::{many_lines, safe_json};
use raftmq_api::*;
use raftmq_world::World;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::details;
use super::remote::{EARLIER_RELEASE, RemoteService};
use super::terminal::{confirm, list_status, local_to_utc_ms, note, print_table, with_progress};
use crate::admin::group_client::AdminClient;
use crate::output::print_line;
use crate::target::{Target, TargetArgs};

/// A patient change is repeated for this long while it finds no leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A list of messages has this many items unless `--limit` says otherwise. Other lists are complete.
const MESSAGES_DEFAULT: usize = 20;

/// The exit status for each class of error, with its meaning. Any other failure has the status 1.
pub(crate) const EXIT_STATUSES: [(u8, &[ProblemKind], &str); 6] = [
    (2, &[ProblemKind::Invalid], "a flag or a value is invalid, or `--yes` is missing"),
    (3, &[ProblemKind::NotFound], "the topic, group, message or other object does not exist"),
    (
        4,
        &[ProblemKind::LoginRequired, ProblemKind::Forbidden, ProblemKind::TooManyRequests],
        "the login or a permission is missing, or the user's rate limit is reached",
    ),
    (
        5,
        &[ProblemKind::Unavailable],
        "no node answers, or a broker has no leader; nothing is changed, so try again",
    ),
    (6, &[ProblemKind::Exists, ProblemKind::Refused], "the change is refused, or the object exists already"),
    (
        7,
        &[ProblemKind::OutcomeUnknown],
        "the change may have been made, or only on some brokers; look before you repeat it",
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
    /// Print JSON, as the HTTP API answers
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// Print a list as CSV
    #[arg(long, global = true, conflicts_with = "json")]
    pub(crate) csv: bool,
    /// Do not ask before an action that can lose or repeat messages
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

impl Operator {
    pub(crate) fn new(args: &CommonArgs, world: &World) -> anyhow::Result<Self> {
        let target = args.target.resolve(world)?;
        let service = RemoteService::new(target.world.network.clone(), target.addresses.clone());
        Ok(Self { service, target, args: args.clone(), now_ms: world.clock.now_ms() })
    }

    /// Returns a client for the paths of the node that executes the operations.
    pub(crate) async fn node(&self, broker: Option<String>) -> Result<AdminClient<'_>, Problem> {
        let addr = self.service.address().await?.clone();
        Ok(AdminClient { network: &*self.target.world.network, addr, broker })
    }

    /// Asks whether to go on, and names the cluster.
    async fn confirm(&self, effect: &str) -> anyhow::Result<()> {
        let node = self.node(None).await?;
        let cluster = node.fetch_cluster(&node.addr).await?.cluster;
        note(&format!("This changes the cluster {cluster} at {}, from {}.", node.addr, self.target.origin));
        confirm(effect)
    }

    /// Asks only a person, for the commands that scripts have always run without `--yes`.
    pub(crate) async fn confirm_at_terminal(&self, effect: &str) -> anyhow::Result<()> {
        let is_watched = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        if is_watched && !self.args.yes { self.confirm(effect).await } else { Ok(()) }
    }

    /// Executes an action, and waits for a leader if there is none. Returns `None` if a node is of a release
    /// without this operation, so that the caller has to use the paths of single groups.
    pub(crate) async fn change_patiently(&self, request: &Request) -> Result<Option<Done>, Problem> {
        let deadline = Instant::now() + ELECTION_TIMEOUT;
        loop {
            match self.fetch(request.clone()).await {
                Ok(answer) => return Ok(Some(split_answer(&answer)?.0)),
                Err(problem) if problem.detail.contains(EARLIER_RELEASE) => {
                    // RocketMQ's brokers are in the cluster during a migration, and refuse every operation.
                    let Some((others, done)) = problem.detail.split_once("; the change is made on ") else {
                        return Ok(None);
                    };
                    if !others.split("; ").all(|failure| failure.contains(EARLIER_RELEASE)) {
                        return Err(problem);
                    }
                    note(&format!("warning: {others}"));
                    let brokers = done.split(", ").map(str::to_owned).collect();
                    return Ok(Some(Done { message: request.outcome(done), brokers }));
                }
                Err(problem) => {
                    let may_pass = problem.kind == ProblemKind::Unavailable && Instant::now() < deadline;
                    if !may_pass || problem.detail.starts_with("connect to") {
                        return Err(problem);
                    }
                }
            }
            sleep(ELECTION_POLL_INTERVAL).await;
        }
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
        );
        let limit = request.parameters().get("limit").and_then(Value::as_u64).map(|limit| limit as usize);
        let items_max = limit.unwrap_or(if is_endless { MESSAGES_DEFAULT } else { usize::MAX });
        let status = parking_lot::Mutex::new("Waiting for the cluster".to_owned());
        let progress = |items, reached_ms| *status.lock() = list_status(items, reached_ms);
        let fetched = Box::pin(request.fetch_with_progress(&self.service, items_max, usize::MAX, &progress));
        let answer = with_progress(fetched, || status.lock().clone()).await?;
        split_answer::<Value>(&answer)?.1.iter().for_each(|warning| note(&format!("warning: {warning}")));
        Ok(answer)
    }

    pub(crate) async fn run(&self, request: impl Into<Request>) -> anyhow::Result<()> {
        let request = request.into().with_absolute_times(self.now_ms, local_to_utc_ms);
        if self.args.csv && request.effect().is_some() {
            return Err(no_list());
        }
        if let Some(effect) = request.effect().filter(|_| request.is_destructive() && !self.args.yes) {
            if let (Request::ResetOffsets(reset), false) = (&request, self.args.json) {
                let preview = self.fetch(ResetOffsets { preview: true, ..reset.clone() }).await?;
                details::print_reset(&split_answer(&preview)?.0, true)?;
            }
            self.confirm(&effect).await?;
        }
        if let Request::ChangeSetting(change) = &request {
            self.preview_expiry(change).await?;
        }
        let answer = match &request {
            Request::ResendDeadLetters(resend) => json!(self.resend(resend).await?),
            _ => self.fetch(request.clone()).await?,
        };
        match request.table_of(&answer)? {
            Some(table) => self.print_list(&table, &answer),
            None if self.args.json => print_json(&answer),
            None if self.args.csv => Err(no_list()),
            None => details::print(&request, &answer),
        }?;
        anyhow::ensure!(answer["first_failure"].is_null(), "some dead letters were not resent");
        Ok(())
    }

    /// Says how many messages a setting lets expire. Only a person is asked, as scripts need no `--yes`.
    pub(crate) async fn preview_expiry(&self, change: &ChangeSetting) -> anyhow::Result<()> {
        let Some(preview) = change.preview() else { return Ok(()) };
        // An earlier release has no preview, and the change itself reports any other failure.
        let Ok(answer) = self.fetch(preview).await else { return Ok(()) };
        let expiry: Expiry = split_answer(&answer)?.0;
        let asks = !self.args.yes && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        match expiry.messages {
            0 => {}
            _ if asks => confirm(&expiry.summary())?,
            _ => note(&expiry.summary()),
        }
        Ok(())
    }

    pub(super) fn print_list(&self, table: &Table, answer: &Value) -> anyhow::Result<()> {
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
                resent => problem
                    .kind
                    .with(format!("{problem}; {resent} were resent before, and --all goes on with the rest")),
            }
        })
    }

    /// Prints a message's body: byte for byte into a file or a pipe, and with escapes on a terminal.
    pub(super) async fn print_body(&self, get: GetMessage) -> anyhow::Result<()> {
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

fn no_list() -> anyhow::Error {
    ProblemKind::Invalid.with("only lists can be printed as CSV: use --json").into()
}
