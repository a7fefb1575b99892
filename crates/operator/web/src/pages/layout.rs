//! The page that shows and changes the layout of the cluster.

use maud::html;
use raftmq_api::table::Table;
use raftmq_api::text::one_line;
use raftmq_api::*;

use crate::forms::input;
use crate::layout::View;
use crate::visit::Visit;

pub(super) async fn layout(visit: &mut Visit) -> Result<View, Problem> {
    let layout = visit.call(GetLayout {}).await?;
    let actions = visit.may(Rebalance::default()).then_some("Actions");
    let decommission = |at: usize| {
        let node = layout.nodes[at].node;
        visit.button(
            "Decommission",
            &format!("node {node}"),
            DecommissionNode { node, ..DecommissionNode::default() },
        )
    };
    let retire = |at: usize| {
        let broker = layout.brokers[at].broker.clone();
        html! {
            @if broker != layout.home {
                (visit.button("Retire", &broker, RetireBroker { broker: broker.clone(), ..RetireBroker::default() }))
            }
        }
    };
    let content = html! {
        div #state data-live {
            @if let Some(change) = &layout.change {
                h2 { (one_line(&change.title)) }
                (visit.table("steps", &Table::of(&change.steps)))
                @if !change.state.has_ended() { (visit.button("Cancel the change", "", CancelLayoutChange {})) }
            }
            h2 { "Nodes" }
            (visit.table_with("nodes", &Table::of(&layout.nodes), actions, decommission))
            p.hint { "To add a node, start it with the setting join_cluster." }
            h2 { "Brokers" }
            (visit.table_with("brokers", &Table::of(&layout.brokers), actions, retire))
        }
        div.actions {
            (visit.button("Rebalance", "", Rebalance::default()))
            (visit.form("Add a broker group", AddBroker::default(), &[], html! {
                (input("Name", "broker").required())
                (input("Replicas", "replicas").number())
            }))
        }
    };
    Ok(View::new("Brokers", "Layout", content))
}
