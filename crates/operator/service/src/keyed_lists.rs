//! Lists the waiting messages with a key for a caller who may read only some topics.
//!
//! The brokers end their pages without knowing the caller, so the end of such a page would tell that a hidden message has the key.

use raftmq_api::{
    DelayedMessage, ListDelayed, ListTransactions, PAGE_ITEMS_MAX, Page, Problem, Request, Transaction,
    page_size, split_answer,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cluster::Admin;
use crate::merge::Listed;
use crate::permissions::Caller;

/// Executes any request, and gives a list by key a page that depends only on the messages that the caller may read.
pub(crate) async fn execute(admin: &Admin, request: Request, caller: &Caller) -> Result<Value, Problem> {
    // The empty name stands for all topics.
    let is_restricted = || !caller.may_read_all();
    let limit = Some(PAGE_ITEMS_MAX);
    match request {
        Request::ListDelayed(list) if list.key.is_some() && is_restricted() => {
            let page_after = |after| ListDelayed { after, limit, ..list.clone() }.into();
            Box::pin(visible_page::<DelayedMessage>(
                admin,
                caller,
                list.limit,
                list.after.clone(),
                page_after,
            ))
            .await
        }
        Request::ListTransactions(list) if list.key.is_some() && is_restricted() => {
            let page_after = |after| ListTransactions { after, limit, ..list.clone() }.into();
            Box::pin(visible_page::<Transaction>(admin, caller, list.limit, list.after.clone(), page_after))
                .await
        }
        other => admin.execute(other, caller).await,
    }
}

/// Reads pages, which have only the caller's messages, until it knows whether more than `limit` of these follow.
async fn visible_page<T: Listed + DeserializeOwned + Serialize>(
    admin: &Admin,
    caller: &Caller,
    limit: Option<u32>,
    mut after: Option<String>,
    page_after: impl Fn(Option<String>) -> Request,
) -> Result<Value, Problem> {
    let size = page_size(limit)?;
    let mut items = Vec::new();
    let mut warnings = Vec::new();
    loop {
        let (page, of_page) = split_answer::<Page<T>>(&admin.execute(page_after(after), caller).await?)?;
        items.extend(page.items);
        warnings.extend(of_page);
        after = page.after;
        if after.is_none() || items.len() > size {
            break;
        }
    }
    let mut answer = json!(Page::first_of(items, size, T::key));
    warnings.sort();
    warnings.dedup();
    if !warnings.is_empty() {
        answer["warnings"] = json!(warnings);
    }
    Ok(answer)
}
