//! Reads HTTP requests, refuses changes that other sites ask for, and sets the headers of all responses.

use std::sync::Arc;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::header::{CACHE_CONTROL, CONNECTION, COOKIE, HOST, ORIGIN};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use raftmq_api::{Problem, ProblemKind, Service, Spec};

/// Limits the body of a request that sends a message of 4 MiB, which a form may triple, or imports users.
const MESSAGE_BYTES_MAX: usize = 13 << 20;
pub(crate) const BODY_BYTES_MAX: usize = 512 << 10;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The node that serves the pages.
pub trait Host: Send + Sync {
    /// Identifies the sender of a request, and returns the operations with its permissions.
    ///
    /// # Errors
    /// The sender has to log in, or may not reach the node under this host name.
    fn session(&self, request: &Parts) -> Result<Arc<dyn Service>, Problem>;

    /// Returns the value of the header `Set-Cookie` that logs a user in.
    ///
    /// # Errors
    /// Name or secret are wrong, or the user has no role.
    fn log_in(&self, request: &Parts, name: &str, secret: &str) -> Result<String, Problem>;

    /// Returns the value of the header `Set-Cookie` that ends a login.
    fn log_out(&self, request: &Parts) -> String;

    fn now_ms(&self) -> i64;
}

pub(crate) type Fields = Vec<(String, String)>;

pub(crate) fn parse_fields(encoded: &[u8]) -> Fields {
    form_urlencoded::parse(encoded).into_owned().collect()
}

/// Removes a field that is no parameter of the operation, and returns its value.
pub(crate) fn take_field(fields: &mut Fields, name: &str) -> Option<String> {
    fields.extract_if(.., |(own, _)| own == name).last().map(|(_, value)| value)
}

/// Returns the fields of the query string and then those of the path, which so take precedence.
pub(crate) async fn url_fields(head: &mut Parts) -> Result<Fields, Problem> {
    let mut fields = parse_fields(head.uri.query().unwrap_or_default().as_bytes());
    let path = RawPathParams::from_request_parts(head, &())
        .await
        .map_err(|error| ProblemKind::Invalid.with(error.body_text()))?;
    fields.extend(path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(fields)
}

pub(crate) fn body_bytes_max(spec: &Spec) -> usize {
    if matches!(spec.name, "SendMessage" | "ImportUsers") { MESSAGE_BYTES_MAX } else { BODY_BYTES_MAX }
}

pub(crate) async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, Problem> {
    to_bytes(body, bytes_max).await.map_err(|_| {
        ProblemKind::Invalid.with(format!(
            "cannot read the request, because its body is incomplete, or larger than {bytes_max} bytes"
        ))
    })
}

pub(crate) fn header<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

pub(crate) fn cookie(head: &Parts, name: &str) -> Option<String> {
    header(head, COOKIE.as_str())?
        .split(';')
        .find_map(|cookie| take_field(&mut parse_fields(cookie.trim().as_bytes()), name))
}

pub(crate) fn query_string<N: AsRef<str>, V: AsRef<str>>(fields: impl IntoIterator<Item = (N, V)>) -> String {
    form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish()
}

/// Refuses a change that a browser sends for a page of another origin. Programs send neither of these headers.
pub(crate) fn refuse_other_sites(head: &Parts) -> Result<(), Problem> {
    let is_own = match (header(head, "sec-fetch-site"), header(head, ORIGIN.as_str())) {
        _ if head.method.is_safe() => true,
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => {
            origin.split_once("://").is_some_and(|(_, host)| Some(host) == header(head, HOST.as_str()))
        }
        (None, None) => true,
    };
    is_own.then_some(()).ok_or_else(|| {
        ProblemKind::Forbidden.with(
            "the request is refused, because it comes from a page of another website, and other \
                 websites may not change anything",
        )
    })
}

pub(crate) fn status_of(problem: &Problem) -> StatusCode {
    StatusCode::from_u16(problem.kind.describe().0).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

pub(crate) async fn add_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    // The listener ends a connection after some seconds, which must not happen in the middle of a later request.
    headers.insert(CONNECTION, HeaderValue::from_static("close"));
    headers.insert("content-security-policy", HeaderValue::from_static(CONTENT_SECURITY_POLICY));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    headers.insert("referrer-policy", HeaderValue::from_static("same-origin"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_pages_and_programs_may_change_anything() {
        for (headers, is_allowed) in [
            (&[][..], true),
            (&[("origin", "http://mq1:8081")], true),
            (&[("origin", "https://proxy"), ("sec-fetch-site", "same-origin")], true),
            (&[("origin", "http://mq1:9000")], false),
            (&[("origin", "null")], false),
            (&[("origin", "http://mq1:8081"), ("sec-fetch-site", "same-site")], false),
        ] {
            let request = axum::http::Request::post("/").header("host", "mq1:8081");
            let request =
                headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            assert_eq!(
                refuse_other_sites(&request.body(()).unwrap().into_parts().0).is_ok(),
                is_allowed,
                "{headers:?}"
            );
        }
    }
}
