//! Classifies the paths of requests, for the guards that all of them pass.

use axum::extract::Request;

/// Returns a path without its prefix `/brokers/NAME`.
pub(super) fn without_broker(path: &str) -> &str {
    path.strip_prefix("/brokers/").map_or(path, |rest| rest.find('/').map_or("/", |at| &rest[at..]))
}

/// Returns true for a health check of the node or of one of its groups.
pub(super) fn is_probe(request: &Request) -> bool {
    request.method().is_safe() && matches!(without_broker(request.uri().path()), "/health" | "/health/ready")
}
