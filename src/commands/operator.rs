//! Executes an operation for a command, and prints its result in the requested form.

use std::io::{IsTerminal, Write};

use clap::Args;
use raftmq_api::table::Table;
use raftmq_api::text::{many_lines, safe_json};
use raftmq_api::*;
use raftmq_world::World;
use serde_json::{Value, json};

use super::details;
use super::remote::RemoteService;
use super::terminal::{confirm, list_status, local_to_utc_ms, note, print_table, with_progress};
use crate::output::print_line;

const DEFAULT_ADDRESS: &str = "127.0.0.1:8081";
const ADDRESS_VARIABLE: &str = "RAFTMQ_CLIENT_ADDR";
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

pub(crate) fn exit_status(problem: &Problem) -> u8 {
    EXIT_STATUSES.iter().find(|(_, kinds, _)| kinds.contains(&problem.kind)).map_or(1, |(status, ..)| *status)
}

// The flags that all these commands share.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Common options")]
pub(crate) struct CommonArgs {
    /// The HTTP addresses of nodes; the first that answers is used. Default: RAFTMQ_CLIENT_ADDR, or 127.0.0.1:8081
    #[arg(long, global = true, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) addr: Vec<String>,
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
    args: CommonArgs,
    now_ms: i64,
}

pub(crate) fn print_json(value: &Value) -> anyhow::Result<()> {
    Ok(print_line(safe_json(&format!("{value:#}")))?)
}

impl Operator {
    pub(crate) fn new(args: &CommonArgs, world: &World) -> Self {
        let variable = std::env::var(ADDRESS_VARIABLE).unwrap_or_default();
        let given = if args.addr.is_empty() { variable } else { args.addr.join(",") };
        let without_scheme = |address: &str| {
            address.rsplit("://").next().unwrap_or_default().trim().trim_end_matches('/').to_owned()
        };
        let mut addresses: Vec<_> =
            given.split([',', ';']).map(without_scheme).filter(|address| !address.is_empty()).collect();
        if addresses.is_empty() {
            addresses.push(DEFAULT_ADDRESS.to_owned());
        }
        Self {
            service: RemoteService::new(world.network.clone(), addresses),
            args: args.clone(),
            now_ms: world.clock.now_ms(),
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
            confirm(&effect)?;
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
