//! Prints the results that are no lists.

use raftmq_api::table::{Cell, Table};
use raftmq_api::text::{hex_dump, many_lines, one_line};
use raftmq_api::*;
use serde_json::Value;

use super::terminal::{print_facts, print_findings, print_section, print_table};
use crate::output::print_line;

/// `message show` prints this many bytes of a body.
const SHOWN_BYTES_MAX: usize = 16 << 10;

pub(crate) fn print(request: &Request, answer: &Value) -> anyhow::Result<()> {
    match request {
        Request::GetOverview(_) => {
            let (overview, warnings) = split_answer(answer)?;
            print_overview(&overview, &warnings)?;
        }
        Request::GetTopic(_) => {
            let topic: Topic = split_answer(answer)?.0;
            print_facts(&topic.summary)?;
            [Table::of(&topic.configs), Table::of(&topic.groups), Table::of(&topic.queue_offsets)]
                .iter()
                .try_for_each(print_section)?;
        }
        Request::GetGroup(_) => print_group(&split_answer(answer)?.0)?,
        Request::GetMessage(_) => print_message(&split_answer(answer)?.0)?,
        Request::GetUser(_) => print_facts(&split_answer::<User>(answer)?.0)?,
        Request::ResetOffsets(reset) => print_reset(&split_answer(answer)?.0, reset.preview)?,
        Request::ResendDeadLetters(_) => print_line(one_line(split_answer::<Resent>(answer)?.0.summary()))?,
        Request::ResendMessage(_) => print_line(one_line(split_answer::<Sent>(answer)?.0.summary()))?,
        Request::CancelDelayed(_) => print_line(split_answer::<Cancelled>(answer)?.0.summary())?,
        _ => print_line(one_line(split_answer::<Done>(answer)?.0.message))?,
    }
    Ok(())
}

fn print_overview(overview: &Overview, warnings: &[String]) -> anyhow::Result<()> {
    print_table(&Table::of(&overview.brokers))?;
    let mut members = Table::of::<Member>(&[]);
    members.columns.insert(0, "Broker");
    for broker in &overview.brokers {
        members.rows.extend(
            Table::of(&broker.members)
                .rows
                .into_iter()
                .map(|row| [vec![Cell::text(&broker.name)], row].concat()),
        );
    }
    print_section(&members)?;
    if overview.findings.is_empty() && warnings.is_empty() {
        print_line("\nNothing needs attention.")?;
    }
    Ok(print_findings(&overview.findings)?)
}

fn print_group(group: &Group) -> anyhow::Result<()> {
    print_facts(group)?;
    print_findings(&group.findings)?;
    let tables = [
        group.lane_table(),
        Table::of(&group.drains),
        Table::of(&group.clients).without(&["Client group"]),
        Table::of(&group.subscriptions),
        Table::of(&group.queues),
    ];
    Ok(tables.iter().try_for_each(print_section)?)
}

fn print_message(details: &MessageDetails) -> anyhow::Result<()> {
    print_facts(details)?;
    print_section(&details.message.property_table())?;
    print_section(&Table::of(&details.consumption))?;
    print_section(&Table::of(&details.timeline))?;
    let (body, bytes) = (&details.message.body, details.message.body.bytes());
    let shown = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    let rest = if (shown.len() as u64) < body.body_bytes { "\n… --body prints all of it" } else { "" };
    Ok(print_line(format_args!(
        "\n{}{rest}",
        if body.is_base64 {
            hex_dump(shown)
        } else {
            many_lines(Body::new(&bytes, SHOWN_BYTES_MAX).readable())
        }
    ))?)
}

pub(super) fn print_reset(reset: &Reset, is_preview: bool) -> anyhow::Result<()> {
    print_table(&Table::of(&reset.queues))?;
    Ok(print_line(format_args!(
        "\n{} {}",
        if is_preview {
            "This is a preview."
        } else if reset.queues.is_empty() {
            "No offset has moved."
        } else {
            "The offsets are reset."
        },
        reset.summary()
    ))?)
}
