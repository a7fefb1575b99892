//! Fetches a list page by page, and turns it into a table.

use raftmq_message::child::is_light_queue;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::archive::Archive;
use crate::clients::Client;
use crate::cluster::Broker;
use crate::events::ClusterEvent;
use crate::groups::GroupSummary;
use crate::leases::InFlightMessage;
use crate::lite_topics::LiteTopic;
use crate::messages::Message;
use crate::operations::{Request, Service, split_answer};
use crate::page::{PAGE_ITEMS_MAX, Page, page_size};
use crate::pending::{DelayedMessage, Transaction};
use crate::problem::{Problem, ProblemKind};
use crate::settings::Setting;
use crate::table::{Row, Table};
use crate::text::{format_number, quoted};
use crate::topics::TopicSummary;
use crate::tr;
use crate::users::{AuditEntry, User};

/// A sort reads this many pages of a list of names, and this many of a list of messages.
const SORTED_PAGES_MAX: usize = 50;
const SORTED_MESSAGE_PAGES_MAX: usize = 5;

/// Is told after each page how many items there are, and which store time a list of messages has reached.
type Progress<'a> = &'a (dyn Fn(usize, Option<i64>) + Sync);

impl Request {
    /// Returns the items in the answer to this operation as a table, or `None` if the operation is no list.
    ///
    /// # Errors
    /// The answer is not that of this operation.
    pub fn table_of(&self, answer: &Value) -> Result<Option<Table>, Problem> {
        fn table<T: Row + DeserializeOwned>(answer: &Value) -> Result<Table, Problem> {
            Ok(Table::of(&split_answer::<Page<T>>(answer)?.0.items))
        }
        Ok(Some(match self {
            Self::ListArchives(_) => table::<Archive>(answer)?,
            Self::ListBrokers(_) => table::<Broker>(answer)?,
            Self::ListEvents(_) => table::<ClusterEvent>(answer)?,
            Self::ListTopics(_) => table::<TopicSummary>(answer)?,
            // The positions in a light queue's list are those in the topics of its messages.
            Self::ListMessages(list) if is_light_queue(&list.topic) => table::<Message>(answer)?,
            Self::ListMessages(_) => table::<Message>(answer)?.without(&["Topic"]),
            Self::SearchMessages(_) => table::<Message>(answer)?,
            Self::ListDeadLetters(_) => {
                Table::of_dead_letters(&split_answer::<Page<Message>>(answer)?.0.items)
            }
            Self::ListGroups(_) => table::<GroupSummary>(answer)?,
            Self::ListInFlight(_) => {
                let items = split_answer::<Page<InFlightMessage>>(answer)?.0.items;
                let is_ordinary = !items.is_empty() && items.iter().all(|item| item.lite_topic.is_none());
                Table::of(&items).without(if is_ordinary { &["Lite topic"] } else { &[] })
            }
            Self::ListLiteTopics(_) => table::<LiteTopic>(answer)?,
            Self::ListRetries(_) => table::<DelayedMessage>(answer)?.without(&["Topic"]),
            Self::ListDelayed(_) => table::<DelayedMessage>(answer)?,
            Self::ListTransactions(_) => table::<Transaction>(answer)?,
            Self::ListClients(_) => table::<Client>(answer)?,
            Self::ListSettings(_) => table::<Setting>(answer)?,
            Self::ListUsers(_) => table::<User>(answer)?,
            Self::ListAudit(_) => table::<AuditEntry>(answer)?,
            _ => return Ok(None),
        }))
    }

    /// Executes this operation. If it has pages, it fetches up to `items_max` items, or `pages_max` pages, as one page.
    ///
    /// # Errors
    /// The operation has failed for one of the pages.
    pub async fn fetch_pages(
        self,
        service: &dyn Service,
        items_max: usize,
        pages_max: usize,
    ) -> Result<Value, Problem> {
        self.fetch_with_progress(service, items_max, pages_max, &|_, _| {}).await
    }

    /// Like [`Self::fetch_pages`], for as many items as the parameter `limit` says.
    ///
    /// # Errors
    /// The limit is invalid, or the operation has failed.
    pub async fn fill_page(self, service: &dyn Service, pages_max: usize) -> Result<Value, Problem> {
        let limit = self.parameters().get("limit").and_then(Value::as_u64);
        let size = page_size(limit.and_then(|limit| limit.try_into().ok()))?;
        self.fetch_pages(service, size, pages_max).await
    }

    /// Like [`Self::fetch_pages`]. A list with the parameter `sort` is read in its own order and sorted here,
    /// as its columns are sums over brokers. Its `after` is the number of items on earlier pages.
    ///
    /// # Errors
    /// The list has no such column, or the operation has failed.
    pub async fn fetch_with_progress(
        self,
        service: &dyn Service,
        items_max: usize,
        pages_max: usize,
        progress: Progress<'_>,
    ) -> Result<Value, Problem> {
        let mut parameters = self.parameters();
        let Some(Value::String(sort)) = parameters.remove("sort") else {
            return self.fetch_in_order(service, items_max, pages_max, progress).await;
        };
        let order_of = |answer: &Value| self.table_of(answer)?.map_or(Ok(Vec::new()), |all| all.order(&sort));
        order_of(&json!({ "items": [] }))?;
        let after = parameters.remove("after").unwrap_or_default();
        let after = after.as_str().unwrap_or("0");
        let first: usize = after.parse().map_err(|_| {
            let remedy = "pass the value that the previous page returned";
            ProblemKind::Invalid
                .with(format!("the parameter `after` is {}, which is not valid: {remedy}", quoted(after)))
        })?;
        let has_names = matches!(
            self,
            Self::ListTopics(_) | Self::ListGroups(_) | Self::ListClients(_) | Self::ListUsers(_)
        );
        let pages_max = if has_names { SORTED_PAGES_MAX } else { SORTED_MESSAGE_PAGES_MAX };
        let unsorted = self.spec().request(parameters, &[])?;
        let mut all = unsorted.fetch_in_order(service, usize::MAX, pages_max, progress).await?;
        let order = order_of(&all)?;
        let mut warnings = all["warnings"].as_array().cloned().unwrap_or_default();
        if !all["after"].is_null() {
            let count = format_number(order.len() as u64);
            warnings.push(json!(tr!("answer-sorting-truncated", count)));
        }
        let end = if self.has_pages() { first.saturating_add(items_max) } else { usize::MAX };
        let items: Vec<_> = order.iter().take(end).skip(first).map(|at| all["items"][*at].take()).collect();
        let mut answer = json!({ "items": items, "after": (end < order.len()).then(|| end.to_string()) });
        if !warnings.is_empty() {
            answer["warnings"] = json!(warnings);
        }
        Ok(answer)
    }

    fn has_pages(&self) -> bool {
        self.effect().is_none() && self.spec().has_parameter("after")
    }

    async fn fetch_in_order(
        mut self,
        service: &dyn Service,
        items_max: usize,
        pages_max: usize,
        progress: Progress<'_>,
    ) -> Result<Value, Problem> {
        if !self.has_pages() {
            return service.execute(self).await;
        }
        let (mut items, mut warnings, mut after) = (Vec::new(), Vec::new(), None);
        let mut reached_ms = None;
        for _ in 0..pages_max {
            let limit = (items_max - items.len()).min(PAGE_ITEMS_MAX as usize);
            let answer = service.execute(self.with("limit", limit)?).await?;
            let (page, more_warnings) = split_answer::<Page<Value>>(&answer)?;
            items.extend(page.items);
            reached_ms = answer["reached_ms"].as_i64();
            progress(items.len(), reached_ms);
            warnings.extend(more_warnings);
            after = page.after;
            match &after {
                Some(after) if items.len() < items_max => self = self.with("after", after)?,
                _ => break,
            }
        }
        warnings.sort_unstable();
        warnings.dedup();
        let mut answer = json!({ "items": items, "after": after });
        if let Some(reached_ms) = reached_ms {
            answer["reached_ms"] = json!(reached_ms);
        }
        if !warnings.is_empty() {
            answer["warnings"] = json!(warnings);
        }
        Ok(answer)
    }
}
