//! The overview, and the pages of brokers.

use std::collections::BTreeMap;

use maud::{Markup, html};
use raftmq_api::table::{Cell, Table};
use raftmq_api::text::one_line;
use raftmq_api::*;

use super::list::{List, live_list};
use crate::diagram::diagram;
use crate::forms::{checkbox, input, select};
use crate::layout::View;
use crate::plot::{Series, plot};
use crate::visit::{Visit, url_of};
use crate::widgets::{facts, findings, named_facts};

pub(super) async fn overview(visit: &mut Visit) -> Result<View, Problem> {
    let Overview { findings: found, brokers, throughput, mut history, .. } =
        visit.call(GetOverview {}).await?;
    let rates = [
        ("Stored/s", Cell::Rate(throughput.stored)),
        ("Delivered/s", Cell::Rate(throughput.delivered)),
        ("Rejected/s", Cell::Rate(throughput.rejected)),
        ("Connections", Cell::Count(brokers.iter().map(|broker| broker.connections).sum())),
    ];
    history.retain(|sample| sample.time_ms < throughput.time_ms);
    let series = |name, rate: fn(&Throughput) -> f64| Series {
        name,
        points: history.iter().map(|sample| (sample.time_ms, rate(sample))).collect(),
    };
    let series = [
        series("stored", |rates| rates.stored),
        series("delivered", |rates| rates.delivered),
        series("rejected", |rates| rates.rejected),
    ];
    let content = html! {
        section #findings data-live {
            h2.unseen { "What needs attention" }
            @if found.is_empty() { p.notice.good { "Nothing needs attention." } }
            (findings(&found))
        }
        section #brokers data-live {
            h2 { "Brokers" }
            div.cards {
                @for broker in &brokers {
                    article.card {
                        @let url = url_of(GetBroker { broker: broker.name.clone() });
                        h3 { a href=(url) translate="no" { (one_line(&broker.name)) } }
                        (diagram(broker))
                    }
                }
            }
        }
        section #throughput data-live { h2 { "Throughput" } (named_facts(&rates)) (plot("Messages a second, by the minute", &series)) }
        section #nodes data-live { h2 { "Nodes" } (nodes(visit, &brokers)) }
    };
    Ok(View::new("Overview", "Overview", content))
}

/// Lists the nodes with the brokers that they lead. Brokers on separate hosts may use the same node numbers, so hosts count too.
fn nodes(visit: &Visit, brokers: &[Broker]) -> Markup {
    let mut nodes: BTreeMap<_, (Vec<&str>, Vec<&str>)> = BTreeMap::new();
    for (broker, member) in
        brokers.iter().flat_map(|broker| broker.members.iter().map(move |member| (broker, member)))
    {
        let (led, others) = nodes.entry((member.node, &member.raft_address)).or_default();
        if member.state == MemberState::Leader { led } else { others }.push(&broker.name);
    }
    let names = |names: &[&str]| if names.is_empty() { Cell::Empty } else { Cell::Text(names.join(", ")) };
    let rows = nodes.iter().map(|((node, address), (led, others))| {
        vec![Cell::phrase(format!("node {node}")), Cell::text(address), names(led), names(others)]
    });
    let rows = Table { columns: vec!["Node", "Address", "Leads", "Also a member of"], rows: rows.collect() };
    let nodes: Vec<_> = nodes.into_iter().collect();
    let controls = |at: usize| {
        let ((node, _), (led, _)) = &nodes[at];
        let is_ambiguous = nodes.iter().filter(|((other, _), _)| other == node).count() > 1;
        let step_down = |label: &str, broker: Option<&str>| {
            visit.button(
                label,
                &format!("node {node}"),
                StepDown { node: *node, broker: broker.map(str::to_owned) },
            )
        };
        html! {
            @if is_ambiguous {
                @for broker in led { (step_down(&format!("Move {broker} off"), Some(broker))) }
            } @else if !led.is_empty() {
                (step_down("Move leadership off", None))
            }
        }
    };
    visit.table_with("nodes", &rows, visit.may(StepDown::default()).then_some("Actions"), controls)
}

pub(super) async fn brokers(visit: &mut Visit) -> Result<View, Problem> {
    let list = List::<Broker>::fetch(visit, ListBrokers {}).await?;
    let content = html! {
        div #list data-live {
            (visit.table("brokers", &list.table)) (list.pager())
            h2 { "Nodes" } (nodes(visit, &list.page.items))
        }
        p { a href=(url_of(GetLayout {})) { "Add, move or remove nodes and broker groups" } }
    };
    Ok(View::new("Brokers", "Brokers", content))
}

pub(super) async fn broker(visit: &mut Visit, get: GetBroker) -> Result<View, Problem> {
    let broker = visit.call(get).await?;
    let set = |node, role| SetMember { broker: broker.name.clone(), node, role, ..SetMember::default() };
    let controls = |at: usize| {
        let Member { node, state, votes, .. } = broker.members[at];
        let object = format!("node {node}");
        html! {
            @match state {
                MemberState::Leader => (visit.button("Move leadership off", &object, StepDown { node, broker: Some(broker.name.clone()) })),
                MemberState::Follower => (visit.button("Make leader", &object, TransferLeadership { broker: broker.name.clone(), node })),
                _ => {},
            }
            @if votes { (visit.button("Demote", &object, set(node, MemberRole::Learner))) } @else { (visit.button("Promote", &object, set(node, MemberRole::Voter))) }
            (visit.button("Remove", &object, set(node, MemberRole::Removed)))
        }
    };
    let members =
        || broker.members.iter().map(|member| (member.node.to_string(), format!("node {}", member.node)));
    let new_node =
        || input("New node", "node").number().required().hint("Start it with raftmq broker --join");
    let content = html! {
        div #state data-live {
            @for change in &broker.pending_changes { p.notice.info { (one_line(change)) } }
            div.beside { div.card { (diagram(&broker)) } (facts(&broker)) }
            h2 { "Members" }
            (visit.table_with("members", &Table::of(&broker.members).without(&["Clients"]),
                visit.may(StepDown::default()).then_some("Actions"), controls))
        }
        div.actions {
            (visit.form("Add a member", set(0, MemberRole::Voter), &["broker"], html! {
                (new_node()) (select("Role", "role", [("voter", "voter"), ("learner", "learner")], None))
            }))
            (visit.form("Replace a member", set(0, MemberRole::Voter), &["broker", "role"], html! {
                (select("Old node", "replaces", members(), None)) (new_node())
                (checkbox("Even if too few voters answer", "force", false))
            }))
            (visit.form("Remove a node by its number", set(0, MemberRole::Removed), &["broker", "role"], html! {
                (input("Node", "node").number().required().hint("Also one that has not joined yet"))
                (checkbox("Even if too few voters answer", "force", false))
            }))
        }
        (archive_section(visit, &broker))
        section #rejections data-live {
            h2 { "Rejected sends since the start" }
            (visit.table("rejected sends", &Table::of(&broker.rejections)))
        }
    };
    Ok(View::new("Brokers", format!("Broker {}", broker.name), content))
}

fn archive_section(visit: &Visit, broker: &Broker) -> Markup {
    let archives = broker.archives();
    let name = || Some(broker.name.clone());
    html! {
        @if let Some(first) = archives.first() {
            section #archive data-live {
                h2 { "Archive" }
                (visit.table("archives", &Table::of(&archives).without(&["Broker"])))
                div.controls {
                    a href=(url_of(ListArchives { broker: name() })) { "Details" }
                    @if !first.predecessors.is_empty() || !first.problems.is_empty() {
                        (visit.button("Take over the archive", "", TakeOverArchive { broker: name() }))
                    }
                }
            }
        }
    }
}

pub(super) async fn archives(visit: &mut Visit, list: ListArchives) -> Result<View, Problem> {
    Ok(View::new("Brokers", "Archive", live_list(visit, "archives", list).await?))
}
