//! The page that shows and changes the layout of the cluster.

use maud::html;
use raftmq_api::table::Table;
use raftmq_api::text::one_line;
use raftmq_api::*;

use crate::forms::input;
use crate::layout::{Section, View};
use crate::visit::Visit;

pub(super) async fn layout(visit: &mut Visit) -> Result<View, Problem> {
    let layout = visit.call(GetLayout {}).await?;
    let decommission = |at: usize| {
        let node = layout.nodes[at].node;
        visit.button(
            tr!("ui-decommission"),
            &tr!("cell-node", node),
            DecommissionNode { node, ..DecommissionNode::default() },
        )
    };
    let retire = |at: usize| {
        let broker = layout.brokers[at].broker.clone();
        html! {
            @if broker != layout.home {
                (visit.button(tr!("ui-retire"), &broker, RetireBroker { broker: broker.clone(), ..RetireBroker::default() }))
            }
        }
    };
    let actions = html! {
        (visit.button(tr!("ui-rebalance"), "", Rebalance::default()))
        (visit.form(tr!("ui-add-broker-group"), AddBroker::default(), &[], html! {
            (input(tr!("ui-name"), "broker").required())
            (input(tr!("ui-replicas"), "replicas").number())
        }))
    };
    let content = html! {
        div #state data-live {
            @if let Some(change) = &layout.change {
                h2 { (one_line(&change.title)) }
                (visit.table(tr!("ui-steps"), &Table::of(&change.steps)))
                @if !change.state.has_ended() { (visit.button(tr!("ui-cancel-change"), "", CancelLayoutChange {})) }
            }
            h2 { (tr!("ui-nodes")) }
            (visit.table(tr!("ui-nodes-word"), &Table::of(&layout.nodes)).controls(decommission))
            p.hint { (tr!("ui-hint-add-node")) }
            h2 { (tr!("ui-brokers")) }
            (visit.table(tr!("ui-brokers-word"), &Table::of(&layout.brokers)).controls(retire))
        }
    };
    Ok(View::new(Section::Brokers, tr!("ui-layout"), content).with_actions(actions))
}
