//! The commands that show and change the layout of the cluster. A change runs inside the cluster, and these commands only
//! watch it.

use std::time::Duration;

use raftmq_api::table::Table;
use raftmq_api::text::one_line;
use raftmq_api::*;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cli::operations::operator::{CommonArgs, Operator, print_json};
use crate::cli::operations::terminal::{confirm, note, print_section, print_table};
use crate::output::print_line;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A command stops watching if the cluster has not answered for this long.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Prints the layout. With `waits`, it first waits for the end of the running change.
pub(super) async fn show(operator: &Operator, args: &CommonArgs, waits: bool) -> anyhow::Result<()> {
    let answer = fetch(operator, waits).await?;
    let layout = layout_of(&answer)?;
    if args.json || args.csv {
        return operator.print_list(&Table::of(&layout.brokers), &answer);
    }
    print_table(&Table::of(&layout.nodes))?;
    print_section(&Table::of(&layout.brokers))?;
    if let Some(change) = layout.change.filter(|change| change.state != StepState::Done) {
        print_line(format_args!("\n{}: {}", one_line(&change.title), text::name_of(&change.state)))?;
        print_section(&Table::of(&change.steps))?;
    }
    Ok(())
}

/// Waits for the end of the running change, if there is one, and returns the layout.
pub(super) async fn after_running_change(operator: &Operator) -> anyhow::Result<ClusterLayout> {
    Ok(layout_of(&fetch(operator, true).await?)?)
}

async fn fetch(operator: &Operator, waits: bool) -> anyhow::Result<Value> {
    let answer = operator.fetch(GetLayout {}).await?;
    match layout_of(&answer)?.change.filter(|change| waits && !change.state.has_ended()) {
        Some(change) => watch(operator, change.id).await,
        None => Ok(answer),
    }
}

/// Shows the plan of a change, asks, begins the change, and waits for its end unless `detaches` is set.
pub(super) async fn change(
    operator: &Operator,
    args: &CommonArgs,
    request: Request,
    detaches: bool,
) -> anyhow::Result<()> {
    if args.csv {
        return Err(ProblemKind::Invalid.with("only lists can be printed as CSV: use --json").into());
    }
    let preview = request.plan_preview().filter(|_| !args.yes);
    let mut shown = None;
    if let Some((effect, preview)) = request.effect().zip(preview) {
        let plan = plan_of(&operator.fetch(preview).await?)?;
        if !plan.steps.is_empty() {
            lines_of(&plan).iter().for_each(|line| note(line));
            operator.name_cluster().await?;
            confirm(&effect)?;
        }
        shown = Some(plan.steps);
    }
    let mut answer = operator.fetch(request).await?;
    let plan = plan_of(&answer)?;
    if !args.json {
        if shown.as_ref() != Some(&plan.steps) {
            lines_of(&plan).iter().try_for_each(|line| print_line(one_line(line)))?;
        }
        print_line(one_line(&plan.message))?;
    }
    let mut state = None;
    if let Some(id) = plan.change.filter(|_| !detaches) {
        note(
            "You can stop this command at any time. `raftmq cluster layout --wait` shows the progress again.",
        );
        state = layout_of(&watch(operator, id).await?)?
            .change
            .filter(|change| change.id == id)
            .map(|change| change.state);
        answer["state"] = json!(state);
    }
    match state {
        _ if args.json => print_json(&answer)?,
        Some(StepState::Done) => print_line("The change is done.")?,
        _ => {}
    }
    anyhow::ensure!(state != Some(StepState::Cancelled), "the change was cancelled");
    Ok(())
}

fn lines_of(plan: &LayoutPlan) -> Vec<String> {
    let steps = plan.steps.iter().zip(1..).map(|(step, number)| format!("{number:>3}. {step}"));
    steps.chain(plan.notes.iter().cloned()).collect()
}

/// Reports the progress of a change until it has ended, and returns the last answer.
async fn watch(operator: &Operator, id: u64) -> anyhow::Result<Value> {
    let mut reported: Vec<String> = Vec::new();
    let mut answered_at = Instant::now();
    loop {
        let answer = match operator.fetch_quietly(GetLayout {}).await {
            Ok(answer) => answer,
            Err(_) if answered_at.elapsed() < SILENCE_MAX => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(problem) => {
                let remedy = "The change continues. To follow its progress, ask another node with `raftmq cluster \
                     layout --wait`";
                return Err(ProblemKind::OutcomeUnknown.with(format!("{problem}. {remedy}")).into());
            }
        };
        answered_at = Instant::now();
        // A node that cannot reach the leader of the first broker group answers with an older layout.
        if let Some(change) = layout_of(&answer)?.change.filter(|change| change.id >= id) {
            if change.id > id {
                return Ok(answer);
            }
            reported.resize(change.steps.len(), String::new());
            for (index, (step, reported)) in change.steps.iter().zip(&mut reported).enumerate() {
                let status = match (&step.waits_for, step.state) {
                    (_, StepState::Planned) => continue,
                    (Some(reason), _) => format!("waiting for {reason}"),
                    (None, state) => text::name_of(&state),
                };
                if status != *reported {
                    note(&format!("[{}/{}] {}: {status}", index + 1, change.steps.len(), step.text));
                    *reported = status;
                }
            }
            if change.state.has_ended() {
                return Ok(answer);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn layout_of(answer: &Value) -> Result<ClusterLayout, Problem> {
    Ok(split_answer(answer)?.0)
}

fn plan_of(answer: &Value) -> Result<LayoutPlan, Problem> {
    Ok(split_answer(answer)?.0)
}
