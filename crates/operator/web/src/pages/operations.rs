//! The pages of delayed messages, transactions, clients and settings.

use std::collections::BTreeSet;

use maud::html;
use raftmq_api::table::Table;
use raftmq_api::*;

use super::list::{List, live_list};
use super::topics::topic_tabs;
use crate::forms::{checkbox, input, select, select_name};
use crate::layout::View;
use crate::visit::Visit;

pub(super) async fn delayed(visit: &mut Visit, list: ListDelayed) -> Result<View, Problem> {
    let cancel = list.topic.clone().map(|topic| CancelDelayed { topic, ..Default::default() });
    let content = html! {
        @if let Some(topic) = &list.topic { (topic_tabs(visit, topic, "Delayed")) }
        (visit.filter("Filter", html! { (input("Topic", "topic").value(&list.topic)) }))
        (live_list(visit, "delayed messages", list).await?)
        @if let Some(cancel) = cancel { (visit.button("Cancel the delayed messages", "", cancel)) }
    };
    Ok(View::new("Delayed", "Delayed messages", content))
}

pub(super) async fn transactions(visit: &mut Visit, query: ListTransactions) -> Result<View, Problem> {
    let list = List::<Transaction>::fetch(visit, query.clone()).await?;
    let controls = |at: usize| {
        let Transaction { broker, offset, .. } = &list.page.items[at];
        let button = |label, end| {
            visit.button(
                label,
                &format!("{broker}/{offset}"),
                EndTransaction { broker: broker.clone(), offset: *offset, end },
            )
        };
        html! { (button("Commit", TransactionEnd::Commit)) (button("Roll back", TransactionEnd::Rollback)) }
    };
    let content = html! {
        (visit.filter("Filter", html! { (input("Producer group", "group").value(&query.group)) }))
        div #list data-live {
            (visit.table_with("open transactions", &list.table,
                visit.may(EndTransaction::default()).then_some("Actions"), controls))
            (list.pager())
        }
    };
    Ok(View::new("Transactions", "Open transactions", content))
}

pub(super) async fn clients(visit: &mut Visit, list: ListClients) -> Result<View, Problem> {
    let content = html! {
        (visit.filter("Filter", html! {
            (input("Id, client group or address contains", "search").value(&list.search))
        }))
        (live_list(visit, "such clients", list).await?)
    };
    Ok(View::new("Clients", "Clients", content))
}

pub(super) async fn settings(visit: &mut Visit, query: ListSettings) -> Result<View, Problem> {
    let list = List::<Setting>::fetch(visit, query.clone()).await?;
    let (of_node, of_brokers): (Vec<_>, Vec<_>) =
        list.page.items.iter().cloned().partition(|setting| setting.brokers.is_empty());
    let keys: BTreeSet<_> = of_brokers
        .iter()
        .map(|setting| (setting.key.clone(), format!("{} ({})", setting.key, setting.unit)))
        .collect();
    let brokers: BTreeSet<_> = of_brokers.iter().flat_map(|setting| &setting.brokers).collect();
    let content = html! {
        (visit.filter("Filter", html! {
            (input("Name contains", "search").value(&query.search))
            (checkbox("Only those that differ from the default", "changed", query.changed))
        }))
        @if !keys.is_empty() {
            div.actions {
                (visit.form("Change a setting", ChangeSetting::default(), &[], html! {
                    (select("Setting", "key", keys, None))
                    (input("Value", "value").required())
                    (select_name("Broker", "broker", "all", brokers, None))
                }))
            }
        }
        h2 { "Brokers" }
        (visit.table("such settings of brokers", &Table::of(&of_brokers)))
        h2 { "Node " (visit.session.node) }
        p.hint { "A node reads these settings when it starts, from its flags, its environment and its file." }
        (visit.table("such settings of this node", &Table::of(&of_node).without(&["Brokers"])))
        (list.pager())
    };
    Ok(View::new("Settings", "Settings", content))
}
