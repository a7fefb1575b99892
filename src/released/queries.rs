//! The paths that show one member's tables. `docs/reference/http-api.md` explains their fields.

use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use raftmq_access::{AddressPattern, Rule, User};
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_world::Threads;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::config::settings::{SETTINGS, Scope};
use crate::http::response::{Answer, bad_request, error_response, running};
use crate::http::view::{MemberView, Page};
use crate::node::member::{Member, RunningMember};

/// A page is full once it has this many entries: topics and their queues, or groups and their offsets.
const PAGE_ENTRIES_MAX: usize = 10_000;

type Own = State<Arc<Member>>;
type Background = Extension<Arc<dyn Threads>>;
type Parameters<T> = Result<Query<T>, QueryRejection>;

/// Makes a JSON object whose fields keep their order, on which scripts may rely. `json!` sorts them.
macro_rules! object {
    ($($field:ident: $value:expr),* $(,)?) => {{
        #[derive(Serialize)]
        struct Object {
            $($field: Box<serde_json::value::RawValue>),*
        }
        Object { $($field: serde_json::value::to_raw_value(&$value).unwrap_or_default()),* }
    }};
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct TopicPage {
    after: String,
    system: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GroupPage {
    after: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TransactionPage {
    group: Option<String>,
    after: Option<u64>,
}

fn respond(body: impl Serialize) -> Response {
    Json(body).into_response()
}

fn failed() -> Response {
    error_response(StatusCode::INTERNAL_SERVER_ERROR, "failed", "the report failed".to_owned())
}

/// Fills a page with whole items. Each comes with its name and the number of its queues or offsets.
fn fill_page<'a, T: Serialize>(items: impl Iterator<Item = (&'a String, usize, T)>) -> Response {
    let mut items = items.peekable();
    let mut page = Page::single_page(Vec::new());
    let mut entries = 0;
    while let Some((name, parts, item)) = items.next_if(|_| entries < PAGE_ENTRIES_MAX) {
        entries += 1 + parts;
        page.items.push(item);
        page.after = items.peek().map(|_| name.clone());
    }
    respond(page)
}

pub(super) async fn members(member: Own) -> Answer {
    let members = running(&member)?.group.status().members;
    Ok(respond(Page::single_page(members.into_iter().map(MemberView::from).collect())))
}

pub(super) async fn topics(member: Own, page: Parameters<TopicPage>) -> Answer {
    let page = page.map_err(bad_request)?;
    let RunningMember { server, .. } = running(&member)?;
    let topics = server.state().topics.all();
    let listed = topics.iter().filter(|topic| topic.name > page.after);
    Ok(fill_page(listed.filter(|topic| server.is_system_topic(&topic.name) == page.system).map(|topic| {
        let queues = Vec::from_iter((0..topic.queues()).map(|id| {
            let (min, max) = server.broker().queues().offset_bounds(&topic.name, id);
            object! { queue_id: id, min_offset: min, max_offset: max }
        }));
        let item = object! {
            name: topic.name, read_queues: topic.read_queues, write_queues: topic.write_queues,
            perm: topic.perm, order: topic.order, queues: queues,
        };
        (&topic.name, queues.len(), item)
    })))
}

pub(super) async fn groups(member: Own, page: Parameters<GroupPage>) -> Answer {
    let page = page.map_err(bad_request)?;
    let server = running(&member)?.server;
    let groups = server.state().groups.all();
    Ok(fill_page(groups.iter().filter(|group| group.name > page.after).map(|group| {
        let mut commits = server.state().offsets.of_group(&group.name);
        commits.sort_by(|a, b| (&a.topic, a.queue_id).cmp(&(&b.topic, b.queue_id)));
        let offsets =
            commits.iter().map(|at| object! { topic: at.topic, queue_id: at.queue_id, committed: at.offset });
        let item = object! {
            name: group.name, consume_enable: group.consume_enable, retry_max_times: group.retry_max_times,
            offsets: Vec::from_iter(offsets),
        };
        (&group.name, commits.len(), item)
    })))
}

pub(super) async fn group(
    member: Own,
    threads: Background,
    name: Result<Path<String>, PathRejection>,
) -> Answer {
    let Path(name) = name.map_err(bad_request)?;
    let server = running(&member)?.server;
    let missing = error_response(StatusCode::NOT_FOUND, "not found", format!("no consumer group {name:?}"));
    // The report may cover tens of thousands of queues.
    let report = threads.run(move || server.group_report(&name).map(|report| json!(report))).await;
    report.ok_or_else(failed)?.map(respond).ok_or(missing)
}

pub(super) async fn transactions(
    member: Own,
    threads: Background,
    page: Parameters<TransactionPage>,
) -> Answer {
    let Query(page) = page.map_err(bad_request)?;
    let server = running(&member)?.server;
    // The list reads messages from the disk.
    let list = move || server.transactions(page.group.as_deref(), page.after).map(|report| json!(report));
    let listed = threads.run(list).await.ok_or_else(failed)?;
    listed
        .map(respond)
        .map_err(|error| error_response(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error.to_string()))
}

pub(super) async fn delay(member: Own) -> Answer {
    let RunningMember { group, server, .. } = running(&member)?;
    let state = server.state();
    let stored = |topic: &str, id| group.store().queue(topic, id).map_or(0, |queue| queue.max_offset());
    let levels = (1..=state.topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.read_queues)).map(|level| {
        let delivered = state.delay.next_offset_of_level(level);
        object! { level: level, stored: stored(SCHEDULE_TOPIC, level - 1), delivered: delivered }
    });
    let timer = state.delay.timer_progress();
    let timer = object! { stored: stored(TIMER_TOPIC, 0), scanned: timer.scanned, due_ms: timer.due_ms };
    Ok(respond(object! { levels: Vec::from_iter(levels), timer: timer }))
}

pub(super) async fn retention(member: Own) -> Answer {
    let RunningMember { group, server, .. } = running(&member)?;
    let lost = server.retention().unconsumed_losses().into_iter();
    let lost = lost.map(|lost| json!({"group": lost.group, "topic": lost.topic, "messages": lost.messages}));
    let held = server.retention().hold();
    Ok(respond(json!({
        "begins_at": group.store().min_physical_offset(),
        "expired_below": server.state().expiry_offsets.log_expiry_offset(),
        "ends_at": group.store().max_physical_offset(),
        "held": held.map(|held| json!({"physical_offset": held.physical_offset, "by": held.by})),
        "unconsumed": Vec::from_iter(lost),
    })))
}

pub(super) async fn stats(member: Own) -> Answer {
    Ok(respond(json!(running(&member)?.server.stats())))
}

pub(super) async fn settings(member: Own) -> Answer {
    let item = |(name, value): (&str, String)| {
        let setting = SETTINGS.iter().find(|own| own.scope == Scope::Group && own.rocketmq == name);
        json!({ "name": name, "value": value, "key": setting.map(|setting| setting.key) })
    };
    Ok(respond(Page::single_page(running(&member)?.server.settings().values().map(item).collect())))
}

pub(super) async fn users(member: Own) -> Response {
    let texts = |addresses: &[AddressPattern]| Vec::from_iter(addresses.iter().map(ToString::to_string));
    let rule = |rule: &Rule| {
        object! {
            resource: rule.resource.to_string(), actions: rule.actions.names(), sources: texts(&rule.sources),
            allows: rule.allows, is_default: rule.is_default,
        }
    };
    let user = |user: &User| {
        object! {
            name: user.name, is_super: user.is_super, is_enabled: user.is_enabled,
            trusted_addresses: texts(&user.trusted_addresses),
            rules: Vec::from_iter(user.rules.as_slice().iter().map(rule)),
            requests_per_second: user.limits.requests_per_second,
            bytes_per_second: user.limits.bytes_per_second,
        }
    };
    let directory = member.users().unwrap_or_default();
    let items = Vec::from_iter(directory.users().map(user));
    respond(object! { items: items, trusted_addresses: texts(directory.trusted_addresses()) })
}
