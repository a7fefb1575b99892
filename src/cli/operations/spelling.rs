//! Suggests the topic or consumer group that a person has probably meant.

use std::time::Duration;

use raftmq_api::text::quoted;
use raftmq_api::{ListGroups, ListTopics, Request, Service};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(2);
const PAGES_MAX: usize = 10;

/// Returns the end of a sentence if a name in the request does not exist, and a similar one does.
pub(crate) async fn of_request(service: &dyn Service, request: &Request) -> Option<String> {
    for (field, typed) in request.fields() {
        let list: Request = match &*field {
            "topic" => ListTopics::default().into(),
            "group" if !matches!(request, Request::CreateGroup(_) | Request::CopyOffsets(_)) => {
                ListGroups::default().into()
            }
            _ => continue,
        };
        let answer = timeout(PATIENCE, list.fetch_pages(service, usize::MAX, PAGES_MAX)).await.ok()?.ok()?;
        let names = answer["items"].as_array()?.iter().filter_map(|item| item["name"].as_str());
        if let Some(meant) = closest(&typed, names) {
            return Some(format!("; did you mean {}?", quoted(meant)));
        }
    }
    None
}

fn closest<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let lower = typed.to_lowercase();
    let ranked = names.map(|name| (strsim::osa_distance(&lower, &name.to_lowercase()), name != typed, name));
    let (distance, differs, name) = ranked.min()?;
    (differs && distance <= (typed.len() / 4).min(2)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_miss_gets_a_suggestion() {
        let meant = ["Ordrs", "orders", "Oredrs", "Orders", "Stock", "B"]
            .map(|typed| closest(typed, ["A", "Orders", "Orders2"].into_iter()));
        assert_eq!(meant, [Some("Orders"), Some("Orders"), Some("Orders"), None, None, None]);
    }
}
