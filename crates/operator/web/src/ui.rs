//! The routes of the pages and their assets.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request as HttpRequest, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE, SET_COOKIE};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any, get, post};
use raftmq_api::language::Language;
use raftmq_api::{GetMessage, OPERATIONS, Problem, ProblemKind, Request, Spec};
use serde_json::Map;

use crate::actions::{self, NO_NOTICE, notice_of};
use crate::http::{Host, parse_fields, query_string, take_field, url_fields};
use crate::layout::{error_page, page};
use crate::login::{self, begin_visit};
use crate::pickers::compose;
use crate::visit::{UI_PREFIX, Visit};
use crate::{language, pages};

/// A CSV file has up to this many rows, from this many pages.
const CSV_ROWS_MAX: usize = 20_000;
const CSV_PAGES_MAX: usize = 40;

const ASSETS: [(&str, &str, &str); 3] = [
    ("style.css", "text/css", include_str!("../assets/style.css")),
    ("live.js", "text/javascript", include_str!("../assets/live.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

type HostState = State<Arc<dyn Host>>;

pub(crate) fn routes() -> Router<Arc<dyn Host>> {
    let mut router = Router::new()
        .route("/ui/", get(Redirect::to(UI_PREFIX)))
        .route("/ui/login", post(login::log_in).get(Redirect::to(UI_PREFIX)))
        .route("/ui/language", post(language::select))
        .route("/ui/logout", post(login::log_out))
        .route("/ui/actions/{name}", post(actions::handle).get(Redirect::to(UI_PREFIX)))
        .route(
            "/ui/{*path}",
            any(|State(host): HostState, request| async move { show(None, &*host, request).await }),
        );
    for (name, media, content) in ASSETS {
        router = router.route(
            &format!("/ui/assets/{name}"),
            get(([(CONTENT_TYPE, media), (CACHE_CONTROL, "no-cache")], content)),
        );
    }
    for spec in OPERATIONS.iter().filter(|spec| spec.method == "GET" && spec.name != "GetSession") {
        let path = if spec.name == "GetOverview" {
            UI_PREFIX.to_owned()
        } else {
            format!("{UI_PREFIX}{}", spec.path)
        };
        router = router.route(
            &path,
            get(
                move |State(host): HostState, request| async move { show(Some(spec), &*host, request).await },
            ),
        );
    }
    router
}

/// A middleware that leads a browser from `/` to the overview. Programs get the answer of the other routes there.
pub async fn redirect_browsers(request: HttpRequest, next: Next) -> Response {
    let accepted =
        request.headers().get(ACCEPT).and_then(|accepted| accepted.to_str().ok()).unwrap_or_default();
    if request.uri() == "/" && accepted.starts_with("text/html") {
        return Redirect::to(UI_PREFIX).into_response();
    }
    next.run(request).await
}

async fn show(spec: Option<&Spec>, host: &dyn Host, request: HttpRequest) -> Response {
    let mut head = request.into_parts().0;
    let url = head.uri.path_and_query().map_or(UI_PREFIX, |url| url.as_str()).to_owned();
    let mut visit = match begin_visit(host, &head, url).await {
        Ok(visit) => visit,
        Err(refusal) => return refusal,
    };
    let shown = match spec {
        Some(spec) => Box::pin(render(spec, &mut visit, &mut head)).await,
        None => Err(ProblemKind::NotFound.with("there is no such page")),
    };
    shown.unwrap_or_else(|problem| error_page(Some(&visit), &problem, UI_PREFIX))
}

async fn render(spec: &Spec, visit: &mut Visit, head: &mut Parts) -> Result<Response, Problem> {
    let mut of_form = parse_fields(head.uri.query().unwrap_or_default().as_bytes());
    if compose(&mut of_form)? {
        of_form.retain(|(_, value)| !value.is_empty());
        return Ok(Redirect::to(&format!("{}?{}", head.uri.path(), query_string(of_form))).into_response());
    }
    let mut fields = url_fields(head).await?;
    visit.view = take_field(&mut fields, "view");
    visit.sort = take_field(&mut fields, "sort");
    fields
        .extend(visit.sort.clone().filter(|_| spec.has_parameter("sort")).map(|sort| ("sort".into(), sort)));
    let format = take_field(&mut fields, "format");
    match (format.as_deref(), spec.request(Map::new(), &fields)?) {
        (None, query) => {
            let (view, notice) = (pages::view(visit, query).await?, notice_of(head));
            let shown = notice.is_some().then_some([(SET_COOKIE, NO_NOTICE)]);
            Ok((shown, page(Some(visit), notice.as_deref(), &view)).into_response())
        }
        (Some("body"), Request::GetMessage(get)) => body_file(visit, get).await,
        (Some("csv"), query) => Language::English.scope(csv_file(visit, query)).await,
        _ => Err(ProblemKind::Invalid.with("this page is not available in the requested format")),
    }
}

/// The browser saves the body and never shows it, as it could be a page with scripts.
async fn body_file(visit: &mut Visit, get: GetMessage) -> Result<Response, Problem> {
    let body = visit.call(get).await?.message.body;
    if body.is_truncated {
        return Err(ProblemKind::Refused
            .with("the body is too large for a download: use `raftmq message receive --json`"));
    }
    Ok((
        [(CONTENT_TYPE, "application/octet-stream"), (CONTENT_DISPOSITION, "attachment; filename=body.bin")],
        body.bytes(),
    )
        .into_response())
}

async fn csv_file(visit: &Visit, query: Request) -> Result<Response, Problem> {
    let answer = query.clone().fetch_pages(&*visit.service, CSV_ROWS_MAX, CSV_PAGES_MAX).await?;
    let table = query.table_of(&answer)?.ok_or_else(|| {
        ProblemKind::Invalid.with("cannot download this page as CSV, because this page is not a list")
    })?;
    let is_complete = answer["after"].is_null() && answer["warnings"].is_null();
    let name = query.spec().path.rsplit('/').next().unwrap_or_default();
    let disposition =
        format!("attachment; filename={name}{}.csv", if is_complete { "" } else { "-incomplete" });
    // Without the byte order mark, Excel does not take the file for UTF-8.
    Ok((
        [(CONTENT_TYPE, "text/csv; charset=utf-8"), (CONTENT_DISPOSITION, &disposition)],
        format!("\u{feff}{}", table.to_csv()),
    )
        .into_response())
}
