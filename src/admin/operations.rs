//! The paths of the admin API for running a node: metrics, the latest log lines, the groups' settings, and the end of an upgrade.

use std::sync::Arc;

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use raftmq_api::percent_encoded;
use raftmq_broker::Error;
use raftmq_world::World;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::response::{
    NotServed, bad_request, change_response, error_response, ok_response, refuse_web_page,
};
use super::users;
use super::view::Page;
use crate::config::settings::{SETTINGS, Scope};
use crate::member::{Member, RunningMember};
use crate::{logging, metrics};

/// The state of the handler for `/metrics`.
struct Scraper {
    members: Vec<Arc<Member>>,
    world: World,
    /// Held during a scrape, so that scrapes never take more than one processor.
    turn: Arc<Mutex<()>>,
}

/// The request body that changes a setting of the group.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingRequest {
    /// RocketMQ's name for the setting.
    name: String,
    value: String,
}

/// The request body that finishes an upgrade.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UpgradeRequest {
    finish: bool,
}

/// Returns the routes for a node with these members. Paths without a broker name are about the first of them.
pub(super) fn routes(members: &[Arc<Member>], world: &World) -> Router {
    let of_group = |prefix: String, member: &Arc<Member>| {
        Router::new()
            .route(&format!("{prefix}/settings"), get(settings).post(change_setting))
            .route(&format!("{prefix}/upgrade"), post(finish_upgrade))
            .with_state(member.clone())
            .merge(users::routes(&prefix, member))
    };
    let scraper = Arc::new(Scraper { members: members.to_vec(), world: world.clone(), turn: Arc::default() });
    let of_node = Router::new().route("/metrics", get(scrape)).route("/logs", get(logs)).with_state(scraper);
    let named =
        members.iter().map(|member| of_group(format!("/brokers/{}", percent_encoded(member.name())), member));
    named.fold(of_node.merge(of_group(String::new(), &members[0])), Router::merge)
}

async fn scrape(State(scraper): State<Arc<Scraper>>) -> Response {
    let (turn, threads) = (scraper.turn.clone().lock_owned().await, scraper.world.threads.clone());
    let scraped = threads.run(move || {
        let _turn = turn;
        metrics::scrape(&scraper.members, &scraper.world)
    });
    match scraped.await {
        Some(Ok(text)) => ([(CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        _ => error_response(
            StatusCode::INTERNAL_SERVER_ERROR,
            "failed",
            "the metrics cannot be written".to_owned(),
        ),
    }
}

async fn logs() -> Response {
    let text: String = logging::recent_lines().into_iter().map(|line| line + "\n").collect();
    ([(X_CONTENT_TYPE_OPTIONS, "nosniff")], text).into_response()
}

fn running(member: &Member) -> Result<RunningMember, NotServed> {
    member.running().map_err(|reason| NotServed::new(member.name(), &reason))
}

async fn settings(State(member): State<Arc<Member>>) -> Result<Json<Page<Value>>, Response> {
    let item = |(name, value): (&str, String)| {
        let setting =
            SETTINGS.iter().find(|setting| setting.scope == Scope::Group && setting.rocketmq == name);
        json!({ "name": name, "value": value, "key": setting.map(|setting| setting.key) })
    };
    Ok(Json(Page::single_page(running(&member)?.server.settings().values().map(item).collect())))
}

async fn change_setting(
    State(member): State<Arc<Member>>,
    headers: HeaderMap,
    request: Result<Json<SettingRequest>, JsonRejection>,
) -> Result<Response, Response> {
    refuse_web_page(&headers).map_or(Ok(()), Err)?;
    let Json(SettingRequest { name, value }) = request.map_err(|error| bad_request(error.body_text()))?;
    Ok(match running(&member)?.server.change_settings(&[(&name, &value)]).await {
        Ok(()) => ok_response(),
        Err(error @ Error::Setting { .. }) => bad_request(error.to_string()),
        Err(error @ Error::OutcomeUnknown(_)) => {
            error_response(StatusCode::GATEWAY_TIMEOUT, "unknown", format!("{error}; check /settings"))
        }
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, "not done", error.to_string()),
    })
}

async fn finish_upgrade(
    State(member): State<Arc<Member>>,
    headers: HeaderMap,
    request: Result<Json<UpgradeRequest>, JsonRejection>,
) -> Result<Response, Response> {
    refuse_web_page(&headers).map_or(Ok(()), Err)?;
    let Json(UpgradeRequest { finish }) = request.map_err(|error| bad_request(error.body_text()))?;
    if !finish {
        return Err(bad_request(
            "a finished upgrade cannot be undone, so `finish` has to be true".to_owned(),
        ));
    }
    Ok(change_response(running(&member)?.group.finish_upgrade().await.map(drop)))
}
