//! Gives each group its paths, and classifies paths for the guards that all requests pass.

use axum::Router;
use axum::extract::Request;
use raftmq_api::percent_encoded;

/// Serves `routes` for each named group below `/brokers/NAME`, and for the first one also without a prefix.
pub(crate) fn for_each_group<'a, S: Clone + Send + Sync + 'static>(
    routes: &Router<S>,
    groups: impl Iterator<Item = (&'a str, S)>,
) -> Router {
    groups.enumerate().fold(Router::new(), |all, (at, (name, state))| {
        let own = routes.clone().with_state(state);
        let all = if at == 0 { own.clone() } else { all };
        all.nest(&format!("/brokers/{}", percent_encoded(name)), own)
    })
}

/// Returns a path without its prefix `/brokers/NAME`.
pub(super) fn without_broker(path: &str) -> &str {
    path.strip_prefix("/brokers/").map_or(path, |rest| rest.find('/').map_or("/", |at| &rest[at..]))
}

/// Returns true for a health check of the node or of one of its groups.
pub(super) fn is_probe(request: &Request) -> bool {
    request.method().is_safe()
        && matches!(without_broker(request.uri().path()), "/health" | "/health/ready" | "/health/serving")
}
