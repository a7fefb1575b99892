//! The paths that run an operation on one member, if it leads.

use std::sync::Arc;

use axum::extract::rejection::{JsonRejection, PathRejection};
use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::ORIGIN;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use raftmq_api::{
    DeleteUser, EndTransaction, FinishUpgrade, ImportUsers, MemberRole, Problem, ProblemKind, PutUser,
    Request, SetMember, TransactionEnd, TransferLeadership,
};
use raftmq_broker::Error;
use raftmq_service::Admin;
use serde::Deserialize;
use serde_json::json;

use crate::http::response::{Answer, AuditNote, bad_request, error_response, ok_response, running};
use crate::node::member::Member;

type Here = (State<Arc<Member>>, Extension<Arc<Admin>>);
type InPath<T> = Result<Path<T>, PathRejection>;
type Body<T> = Result<Json<T>, JsonRejection>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SeatBody {
    seat: Seat,
    replaces: Option<u64>,
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Seat {
    Voter,
    Learner,
    Nothing,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaderBody {
    node: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UpgradeBody {
    finish: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TransactionBody {
    end: TransactionEnd,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SettingBody {
    name: String,
    value: String,
}

/// Browsers set `Origin` on changes. Even a matching origin is refused, because a hostile page can make its
/// own host name resolve to this address (DNS rebinding).
pub(super) async fn refuse_web_pages(request: HttpRequest, next: Next) -> Response {
    if request.method().is_safe() || !request.headers().contains_key(ORIGIN) {
        return next.run(request).await;
    }
    error_response(
        StatusCode::FORBIDDEN,
        "forbidden",
        "the request is refused, because web pages may not change anything through this path".to_owned(),
    )
}

fn refusal(Problem { kind, detail }: Problem) -> Response {
    match kind {
        ProblemKind::Invalid => bad_request(detail),
        ProblemKind::NotFound => error_response(StatusCode::NOT_FOUND, "not found", detail),
        ProblemKind::Refused => error_response(StatusCode::CONFLICT, "refused", detail),
        ProblemKind::OutcomeUnknown => error_response(StatusCode::GATEWAY_TIMEOUT, "unknown", detail),
        _ => error_response(StatusCode::SERVICE_UNAVAILABLE, "not done", detail),
    }
}

/// Executes the operation that `of_broker` makes from the member's broker name.
async fn execute<T: Into<Request>>((member, admin): Here, of_broker: impl FnOnce(String) -> T) -> Answer {
    running(&member)?;
    let request = of_broker(member.name().to_owned()).into();
    let is_of_users =
        matches!(request, Request::PutUser(_) | Request::DeleteUser(_) | Request::ImportUsers(_));
    let result = admin.execute_here(member.name(), request).await.map_err(refusal)?;
    let mut warnings = result.as_array().cloned().unwrap_or_default();
    let mut others =
        if is_of_users { Vec::from_iter(admin.cluster.broker_names().await) } else { Vec::new() };
    others.retain(|name| name != member.name());
    if !others.is_empty() {
        warnings.push(json!(format!(
            "This request has changed only {}, and not {}. Use `raftmq user` or /api/v1 to change the whole cluster.",
            member.name(),
            others.join(", ")
        )));
    }
    Ok(match warnings.first() {
        Some(_) => Json(json!({ "status": "ok", "warnings": warnings })).into_response(),
        None => ok_response(),
    })
}

pub(super) async fn set_member(here: Here, node: InPath<u64>, body: Body<SeatBody>) -> Answer {
    let Path(node) = node.map_err(bad_request)?;
    let Json(SeatBody { seat, replaces, force }) = body.map_err(bad_request)?;
    let role = match seat {
        Seat::Voter => MemberRole::Voter,
        Seat::Learner => MemberRole::Learner,
        Seat::Nothing => MemberRole::Removed,
    };
    execute(here, |broker| SetMember { broker, node, role, replaces, force }).await
}

pub(super) async fn transfer_leadership(here: Here, body: Body<LeaderBody>) -> Answer {
    let node = body.map_err(bad_request)?.node;
    execute(here, |broker| TransferLeadership { broker, node }).await
}

pub(super) async fn finish_upgrade(here: Here, body: Body<UpgradeBody>) -> Answer {
    if !body.map_err(bad_request)?.finish {
        return Err(bad_request("a finished upgrade cannot be undone, so `finish` has to be true"));
    }
    execute(here, |broker| FinishUpgrade { broker }).await
}

pub(super) async fn end_transaction(here: Here, offset: InPath<u64>, body: Body<TransactionBody>) -> Answer {
    let Path(offset) = offset.map_err(bad_request)?;
    let end = body.map_err(bad_request)?.end;
    execute(here, |broker| EndTransaction { broker, offset, end }).await
}

/// The name and the value are in RocketMQ's notation, which the broker reads but the operation does not.
pub(super) async fn change_setting((member, _): Here, body: Body<SettingBody>) -> Answer {
    let Json(SettingBody { name, value }) = body.map_err(bad_request)?;
    let server = running(&member)?.server;
    let changes = [(&*name, &*value)];
    match server.change_settings(&changes).await {
        Ok(()) => {
            server.recorder().note_settings(&changes).await;
            Ok(ok_response())
        }
        Err(error @ Error::Setting { .. }) => Err(bad_request(error)),
        Err(error @ Error::OutcomeUnknown(_)) => Err(refusal(ProblemKind::OutcomeUnknown.with(error))),
        Err(error) => Err(refusal(ProblemKind::Unavailable.with(error))),
    }
}

pub(super) async fn put_user(here: Here, name: InPath<String>, body: Body<PutUser>) -> Answer {
    // The parser's error is left out, as it could quote the secret.
    const EXPECTED: &str = "expected JSON with create, secret, role, enabled, allow, deny, revoke, \
                            requests_per_second or bytes_per_second";
    let Path(name) = name.map_err(bad_request)?;
    let Json(user) = body.ok().filter(|user| user.broker.is_none()).ok_or_else(|| bad_request(EXPECTED))?;
    let secret = user.secret.as_ref().map(|_| raftmq_access::HIDDEN_SECRET.to_owned());
    let note = AuditNote(json!(PutUser { name: String::new(), secret, ..user.clone() }).to_string());
    Ok((Extension(note), execute(here, |_| PutUser { name, ..user }).await).into_response())
}

pub(super) async fn delete_user(here: Here, name: InPath<String>) -> Answer {
    let Path(name) = name.map_err(bad_request)?;
    execute(here, |_| DeleteUser { name, ..Default::default() }).await
}

pub(super) async fn import_users(here: Here, body: Body<ImportUsers>) -> Answer {
    let import = body.ok().filter(|import| import.broker.is_none());
    let Json(import) =
        import.ok_or_else(|| bad_request("expected JSON with the file's text in plain_acl"))?;
    Ok((Extension(AuditNote(import.summary())), execute(here, |_| import).await).into_response())
}
