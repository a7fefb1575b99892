//! The responses that all paths of the admin API share.

use axum::Json;
use axum::http::header::{CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use raftmq_api::{ProblemDetails, ProblemKind};
use raftmq_raft::ProposeError;
use serde_json::json;

pub(super) fn ok_response() -> Response {
    Json(json!({ "status": "ok" })).into_response()
}

/// A response's description of its request for the audit log, in place of the request's body, which may hold a secret.
#[derive(Clone)]
pub(super) struct AuditNote(pub(super) String);

/// The reason why this node does not serve a group.
pub(super) struct NotServed(String);

impl NotServed {
    pub(super) fn new(broker_name: &str, reason: &str) -> Self {
        Self(format!("this node does not serve {broker_name}: {reason}"))
    }
}

impl From<NotServed> for Response {
    fn from(NotServed(reason): NotServed) -> Self {
        error_response(StatusCode::SERVICE_UNAVAILABLE, "not served", reason)
    }
}

/// Returns the response for an error.
pub(super) fn error_response(code: StatusCode, status: &str, reason: String) -> Response {
    (code, Json(json!({ "status": status, "reason": reason }))).into_response()
}

/// Refuses a request that has got no turn, in the form that the errors of its path have.
pub(super) fn busy_response(path: &str) -> Response {
    let reason = "too many HTTP requests are in progress: make fewer at a time, and try again";
    if !path.starts_with("/api/") {
        return error_response(StatusCode::SERVICE_UNAVAILABLE, "busy", reason.to_owned());
    }
    let problem = Json(ProblemDetails::from(ProblemKind::Unavailable.with(reason)));
    (StatusCode::SERVICE_UNAVAILABLE, [(CONTENT_TYPE, "application/problem+json")], problem).into_response()
}

pub(super) fn bad_request(reason: String) -> Response {
    error_response(StatusCode::BAD_REQUEST, "bad request", reason)
}

/// Returns an error response if the request comes from a web page, because web pages must not change anything.
pub(super) fn refuse_web_page(headers: &HeaderMap) -> Option<Response> {
    // Browsers set `Origin` on such requests. Even a matching origin is refused, because a hostile page can make its own host
    // name resolve to this address (DNS rebinding).
    let is_from_web_page = headers.contains_key(ORIGIN);
    is_from_web_page.then(|| {
        error_response(StatusCode::FORBIDDEN, "forbidden", "web pages may not change anything".to_owned())
    })
}

/// Converts the result of a change that Raft makes, such as a leadership transfer, into an HTTP response.
pub(super) fn change_response(result: Result<(), ProposeError>) -> Response {
    match result {
        Ok(()) => ok_response(),
        Err(error @ ProposeError::Refused(_)) => {
            error_response(StatusCode::CONFLICT, "refused", error.to_string())
        }
        Err(error @ (ProposeError::OutcomeUnknown | ProposeError::Stopped(_))) => {
            error_response(StatusCode::GATEWAY_TIMEOUT, "unknown", format!("{error}; check /cluster"))
        }
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, "not done", error.to_string()),
    }
}
