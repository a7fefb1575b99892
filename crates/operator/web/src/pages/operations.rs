//! The pages of clients and settings.

use std::collections::BTreeSet;

use maud::html;
use raftmq_api::table::Table;
use raftmq_api::*;

use super::list::{List, live_list};
use crate::forms::{checkbox, input, select, select_broker};
use crate::layout::{Section, View};
use crate::visit::Visit;

pub(super) async fn clients(visit: &mut Visit, list: ListClients) -> Result<View, Problem> {
    let content = html! {
        (visit.filter(tr!("ui-filter"), html! {
            (input(tr!("ui-filter-clients"), "search").value(&list.search))
        }))
        (live_list(visit, tr!("ui-table-matching-clients"), list).await?)
    };
    Ok(View::of_section(Section::Clients, content))
}

pub(super) async fn settings(visit: &mut Visit, query: ListSettings) -> Result<View, Problem> {
    let list = List::<Setting>::fetch(visit, query.clone()).await?;
    let (of_node, of_brokers): (Vec<_>, Vec<_>) =
        list.page.items.iter().cloned().partition(|setting| setting.brokers.is_empty());
    let keys: BTreeSet<_> = of_brokers
        .iter()
        .map(|setting| (setting.key.clone(), format!("{} ({})", setting.key, setting.unit)))
        .collect();
    let brokers: BTreeSet<_> = of_brokers.iter().flat_map(|setting| setting.brokers.clone()).collect();
    let brokers = Vec::from_iter(brokers);
    let actions = html! {
        @if !keys.is_empty() {
            (visit.form(tr!("ui-change-setting"), ChangeSetting::default(), &[], html! {
                (select(tr!("ui-setting"), "key", keys, None))
                (input(tr!("ui-value"), "value").required())
                (select_broker(&brokers, None))
            }))
        }
    };
    let content = html! {
        (visit.filter(tr!("ui-filter"), html! {
            (input(tr!("ui-filter-name"), "search").value(&query.search))
            (checkbox(tr!("ui-filter-changed-settings"), "changed", query.changed))
        }))
        h2 { (tr!("ui-brokers")) }
        (visit.table(tr!("ui-table-matching-broker-settings"), &Table::of(&of_brokers)))
        h2 { (tr!("ui-node-label", node = visit.session.node)) }
        p.hint { (tr!("ui-hint-node-settings")) }
        (visit.table(tr!("ui-table-matching-node-settings"), &Table::of(&of_node).without(&["Brokers"])))
        (list.pager())
    };
    Ok(View::of_section(Section::Settings, content).with_actions(actions))
}
