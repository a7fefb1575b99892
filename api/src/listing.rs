//! Fetches a list page by page, and turns it into a table.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::clients::Client;
use crate::cluster::Broker;
use crate::groups::GroupSummary;
use crate::leases::InFlightMessage;
use crate::messages::Message;
use crate::operations::{Request, Service, split_answer};
use crate::page::{PAGE_ITEMS_MAX, Page};
use crate::pending::{DelayedMessage, Transaction};
use crate::problem::Problem;
use crate::settings::Setting;
use crate::table::{Row, Table};
use crate::topics::TopicSummary;
use crate::users::{AuditEntry, User};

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
            Self::ListBrokers(_) => table::<Broker>(answer)?,
            Self::ListTopics(_) => table::<TopicSummary>(answer)?,
            Self::ListMessages(_) => table::<Message>(answer)?.without(&["Topic"]),
            Self::SearchMessages(_) => table::<Message>(answer)?,
            Self::ListDeadLetters(_) => {
                Table::of_dead_letters(&split_answer::<Page<Message>>(answer)?.0.items)
            }
            Self::ListGroups(_) => table::<GroupSummary>(answer)?,
            Self::ListInFlight(_) => table::<InFlightMessage>(answer)?,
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
        mut self,
        service: &dyn Service,
        items_max: usize,
        pages_max: usize,
    ) -> Result<Value, Problem> {
        if self.effect().is_some() || self.with("after", "").is_err() {
            return service.execute(self).await;
        }
        let (mut items, mut warnings, mut after) = (Vec::new(), Vec::new(), None);
        for _ in 0..pages_max {
            let limit = (items_max - items.len()).min(PAGE_ITEMS_MAX as usize);
            let (page, more_warnings) =
                split_answer::<Page<Value>>(&service.execute(self.with("limit", limit)?).await?)?;
            items.extend(page.items);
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
        if !warnings.is_empty() {
            answer["warnings"] = json!(warnings);
        }
        Ok(answer)
    }
}
