//! The content of each page. An element with `data-live` and an id is refreshed while the page is open.

mod cluster;
mod group_actions;
mod groups;
mod layout;
mod list;
mod messages;
mod operations;
mod pending;
mod stories;
mod topics;
mod users;

use raftmq_api::{Problem, ProblemKind, Request};

use crate::layout::View;
use crate::visit::Visit;

pub(crate) async fn view(visit: &mut Visit, query: Request) -> Result<View, Problem> {
    match query {
        Request::GetOverview(_) => cluster::overview(visit).await,
        Request::ListBrokers(_) => cluster::brokers(visit).await,
        Request::GetBroker(get) => cluster::broker(visit, get).await,
        Request::GetLayout(_) => layout::layout(visit).await,
        Request::ListEvents(list) => cluster::events(visit, list).await,
        Request::ListArchives(list) => cluster::archives(visit, list).await,
        Request::ListTopics(list) => topics::topics(visit, list).await,
        Request::GetTopic(get) => topics::topic(visit, get).await,
        Request::ListLiteTopics(list) => topics::lite_topics(visit, list).await,
        Request::ListMessages(list) => messages::browse(visit, list).await,
        Request::SearchMessages(search) => messages::search(visit, search).await,
        Request::GetMessage(get) => messages::message(visit, get).await,
        Request::ListGroups(list) => groups::groups(visit, list).await,
        Request::GetGroup(get) => groups::group(visit, get).await,
        Request::ListInFlight(list) => pending::in_flight(visit, list).await,
        Request::ListRetries(list) => pending::retries(visit, list).await,
        Request::ListDeadLetters(list) => groups::dead_letters(visit, list).await,
        Request::ListDelayed(list) => pending::delayed(visit, list).await,
        Request::ListTransactions(list) => pending::transactions(visit, list).await,
        Request::ListClients(list) => operations::clients(visit, list).await,
        Request::ListSettings(list) => operations::settings(visit, list).await,
        Request::ListUsers(list) => users::users(visit, list).await,
        Request::GetUser(get) => users::user(visit, get).await,
        Request::ListAudit(list) => users::audit(visit, list).await,
        _ => Err(ProblemKind::NotFound.with("there is no such page")),
    }
}
