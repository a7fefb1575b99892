//! The paths of the admin API that list and change a group's users.

use std::sync::Arc;

use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use raftmq_access::{AddressPattern, Edit, EditError, Editor, RateLimits, Rule, User, read_acl_file};
use raftmq_admin::edit_user;
use raftmq_api::PutUser;
use raftmq_broker::Error;
use raftmq_front::UserChangeError;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::response::{AuditNote, NotServed, bad_request, error_response, ok_response, refuse_web_page};
use crate::member::Member;

/// Limits the body of an import, which is a file's text in JSON.
const IMPORT_BYTES_MAX: usize = 16 << 20;

/// A user without its secret.
#[derive(Deserialize, Serialize)]
pub(crate) struct UserView {
    pub(crate) name: String,
    pub(crate) is_super: bool,
    pub(crate) is_enabled: bool,
    pub(crate) trusted_addresses: Vec<String>,
    pub(crate) rules: Vec<RuleView>,
    #[serde(flatten)]
    pub(crate) limits: RateLimits,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct RuleView {
    pub(crate) resource: String,
    pub(crate) actions: Vec<String>,
    pub(crate) sources: Vec<String>,
    pub(crate) allows: bool,
    pub(crate) is_default: bool,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct UserList {
    pub(crate) items: Vec<UserView>,
    pub(crate) trusted_addresses: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportRequest {
    /// The text of a `plain_acl.yml`.
    plain_acl: String,
}

/// Returns the routes of one group, below `prefix`.
pub(super) fn routes(prefix: &str, member: &Arc<Member>) -> Router {
    Router::new()
        .route(
            &format!("{prefix}/users"),
            get(list).post(import).layer(DefaultBodyLimit::max(IMPORT_BYTES_MAX)),
        )
        .route(&format!("{prefix}/users/{{name}}"), post(put).delete(delete))
        .with_state(member.clone())
}

fn texts(addresses: &[AddressPattern]) -> Vec<String> {
    addresses.iter().map(ToString::to_string).collect()
}

fn user_view(user: &User) -> UserView {
    let rule = |rule: &Rule| RuleView {
        resource: rule.resource.to_string(),
        actions: rule.actions.names(),
        sources: texts(&rule.sources),
        allows: rule.allows,
        is_default: rule.is_default,
    };
    UserView {
        name: user.name.clone(),
        is_super: user.is_super,
        is_enabled: user.is_enabled,
        trusted_addresses: texts(&user.trusted_addresses),
        rules: user.rules.as_slice().iter().map(rule).collect(),
        limits: user.limits,
    }
}

async fn list(State(member): State<Arc<Member>>) -> Json<UserList> {
    let directory = member.users().unwrap_or_default();
    Json(UserList {
        items: directory.users().map(user_view).collect(),
        trusted_addresses: texts(directory.trusted_addresses()),
    })
}

/// Returns a sentence for each restriction that the edits have lifted.
async fn change(
    member: &Member,
    edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
) -> Result<Vec<String>, Response> {
    let running = member.running().map_err(|reason| NotServed::new(member.name(), &reason))?;
    let mut lifted = Vec::new();
    let changed = running.server.change_users(|editor| {
        let edits = edit(editor)?;
        lifted.extend(edits.iter().flat_map(|edit| editor.lifted_restrictions(edit)));
        Ok(edits)
    });
    changed.await.map(|()| lifted).map_err(|error| {
        let (code, status) = match error {
            UserChangeError::Edit(EditError::NoUser(_)) => (StatusCode::NOT_FOUND, "not found"),
            UserChangeError::Edit(EditError::Invalid(_)) => (StatusCode::BAD_REQUEST, "bad request"),
            UserChangeError::Edit(_)
            | UserChangeError::NoKey
            | UserChangeError::Group(Error::ChangeRejected(_)) => (StatusCode::CONFLICT, "refused"),
            UserChangeError::Group(Error::OutcomeUnknown(_)) => (StatusCode::GATEWAY_TIMEOUT, "unknown"),
            UserChangeError::Group(_) => (StatusCode::SERVICE_UNAVAILABLE, "not done"),
        };
        error_response(code, status, error.to_string())
    })
}

fn noted(changed: Result<Vec<String>, Response>, note: String) -> Response {
    let answer = |lifted: Vec<String>| match lifted.is_empty() {
        true => ok_response(),
        false => Json(json!({ "status": "ok", "warnings": lifted })).into_response(),
    };
    (Extension(AuditNote(note)), changed.map(answer)).into_response()
}

async fn put(
    State(member): State<Arc<Member>>,
    name: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
    request: Result<Json<PutUser>, JsonRejection>,
) -> Result<Response, Response> {
    refuse_web_page(&headers).map_or(Ok(()), Err)?;
    let Path(name) = name.map_err(|error| bad_request(error.body_text()))?;
    // The parser's error is left out, as it could quote the secret.
    let expected = "expected JSON with create, secret, role, enabled, allow, deny, revoke, requests_per_second or bytes_per_second";
    let Json(request) = request.map_err(|_| bad_request(expected.to_owned()))?;
    let request = PutUser { name, ..request };
    let changed = change(&member, |editor| Ok(vec![edit_user(&request, editor)?])).await;
    let secret = request.secret.as_ref().map(|_| raftmq_access::HIDDEN_SECRET.to_owned());
    Ok(noted(changed, json!(PutUser { name: String::new(), secret, ..request }).to_string()))
}

async fn delete(
    State(member): State<Arc<Member>>,
    name: Result<Path<String>, PathRejection>,
    headers: HeaderMap,
) -> Result<Response, Response> {
    refuse_web_page(&headers).map_or(Ok(()), Err)?;
    let Path(name) = name.map_err(|error| bad_request(error.body_text()))?;
    change(&member, |editor| Ok(vec![editor.delete_user(&name)?])).await.map(|_| ok_response())
}

async fn import(
    State(member): State<Arc<Member>>,
    headers: HeaderMap,
    request: Result<Json<ImportRequest>, JsonRejection>,
) -> Result<Response, Response> {
    refuse_web_page(&headers).map_or(Ok(()), Err)?;
    let Json(request) =
        request.map_err(|_| bad_request("expected JSON with the file's text in plain_acl".to_owned()))?;
    let (acl, reports) = read_acl_file(&request.plain_acl);
    let errors = reports.iter().filter(|report| report.is_error).map(|report| format!("line {report}"));
    let acl = acl.ok_or_else(|| bad_request(errors.collect::<Vec<_>>().join("; ")))?;
    let names: Vec<_> = acl.accounts.iter().map(|account| account.access_key.as_str()).collect();
    let note = format!(
        "trusted addresses {:?}, users {}",
        acl.trusted_addresses.as_deref().map(texts),
        names.join(" ")
    );
    let mut lifted = Vec::new();
    for part in acl.into_parts() {
        match change(&member, |editor| part.edits(editor)).await {
            Ok(more) => lifted.extend(more),
            failed => return Ok(noted(failed, note)),
        }
    }
    Ok(noted(Ok(lifted), note))
}
