//! The paths of the admin API for watching a node: metrics and the latest log lines.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use raftmq_world::World;
use tokio::sync::Mutex;

use super::response::error_response;
use crate::logging;
use crate::metrics;
use crate::node::member_set::MemberSet;

/// The state of the handler for `/metrics`.
struct Scraper {
    members: Arc<MemberSet>,
    world: World,
    /// Held during a scrape, so that scrapes never take more than one processor.
    turn: Arc<Mutex<()>>,
}

pub(super) fn routes(members: &Arc<MemberSet>, world: &World) -> Router {
    let scraper = Arc::new(Scraper { members: members.clone(), world: world.clone(), turn: Arc::default() });
    Router::new().route("/metrics", get(scrape)).route("/logs", get(logs)).with_state(scraper)
}

async fn scrape(State(scraper): State<Arc<Scraper>>) -> Response {
    let (turn, threads) = (scraper.turn.clone().lock_owned().await, scraper.world.threads.clone());
    let scraped = threads.run(move || {
        let _turn = turn;
        metrics::scrape(scraper.members.first().config().node_id, &scraper.members.placed(), &scraper.world)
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
