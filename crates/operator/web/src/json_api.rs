//! The JSON API. Every row of the table of operations gets a route, and one handler serves them all.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, any, get, on};
use raftmq_api::text::{quoted, safe_json};
use raftmq_api::{API_PREFIX, GetSession, OPERATIONS, Problem, ProblemDetails, ProblemKind, Spec, openapi};
use raftmq_message::matched_texts::NO_OPERATION;
use serde_json::{Map, Value, json};

use crate::http::{Host, body_bytes_max, header, read_body, refuse_other_sites, status_of, url_fields};

type HostState = State<Arc<dyn Host>>;

pub(crate) fn routes() -> Router<Arc<dyn Host>> {
    let mut router = Router::new().route(&format!("{API_PREFIX}/openapi.json"), get(description));
    for spec in OPERATIONS {
        let method = Method::from_bytes(spec.method.as_bytes())
            .ok()
            .and_then(|method| MethodFilter::try_from(method).ok());
        let handler = move |State(host): HostState, request| async move {
            respond(execute(spec, &*host, request).await)
        };
        router = router
            .route(&format!("{API_PREFIX}{}", spec.path), on(method.unwrap_or(MethodFilter::GET), handler));
    }
    let unknown_path = any(|host, request| refuse(host, request, ProblemKind::NotFound));
    router
        .method_not_allowed_fallback(|host, request| refuse(host, request, ProblemKind::MethodNotAllowed))
        .route(API_PREFIX, unknown_path.clone())
        .route(&format!("{API_PREFIX}/{{*path}}"), unknown_path)
}

async fn execute(spec: &Spec, host: &dyn Host, request: Request) -> Result<Value, Problem> {
    let (mut head, body) = request.into_parts();
    let service = host.session(&head)?;
    refuse_other_sites(&head)?;
    let (fields, body) = (url_fields(&mut head).await?, read_body(body, body_bytes_max(spec)).await?);
    // An unset variable in a script must not widen an action to all brokers.
    if let Some((name, _)) =
        fields.iter().find(|(_, value)| !head.method.is_safe() && value.trim().is_empty())
    {
        return Err(
            ProblemKind::Invalid.with(format!("{} is empty: give it a value, or leave it out", quoted(name)))
        );
    }
    let is_json = header(&head, CONTENT_TYPE.as_str())
        .is_some_and(|media| media.to_lowercase().starts_with("application/json"));
    let parameters = match body.is_empty() {
        true => Map::new(),
        // The parser's own message could quote a secret.
        false if is_json => serde_json::from_slice(&body).map_err(|error| {
            ProblemKind::Invalid.with(format!(
                "the body is not a JSON object: see line {}, column {}",
                error.line(),
                error.column()
            ))
        })?,
        false => {
            return Err(ProblemKind::Invalid
                .with("a request with a body needs the header Content-Type: application/json"));
        }
    };
    service.execute(spec.request(parameters, &fields)?).await
}

async fn description(State(host): HostState, request: Request) -> Response {
    let allowed =
        host.session(&request.into_parts().0).and_then(|service| service.check(&GetSession {}.into()));
    respond(allowed.map(|()| openapi()))
}

async fn refuse(State(host): HostState, request: Request, kind: ProblemKind) -> Response {
    let head = request.into_parts().0;
    let detail = format!(
        "{NO_OPERATION} {} {}: {API_PREFIX}/openapi.json lists all operations",
        head.method,
        quoted(head.uri.path())
    );
    respond(host.session(&head).and(Err(kind.with(detail))))
}

fn respond(result: Result<Value, Problem>) -> Response {
    let text = |value: Value| safe_json(&value.to_string());
    match result {
        Ok(answer) => ([(CONTENT_TYPE, "application/json")], text(answer)).into_response(),
        Err(problem) => {
            let challenge =
                (problem.kind == ProblemKind::LoginRequired).then_some([(WWW_AUTHENTICATE, "Bearer")]);
            let headers = [(CONTENT_TYPE, "application/problem+json")];
            (status_of(&problem), challenge, headers, text(json!(ProblemDetails::from(problem))))
                .into_response()
        }
    }
}
