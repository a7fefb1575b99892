//! Translates rendered pages for browsers that prefer Chinese. Findings, outcomes and errors arrive as
//! English sentences from other nodes, so one pass over the page covers them and its own labels alike.
//! Users' text stands in `bdi` or `pre`, or in an element with `translate="no"`, and stays as it is.

use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::{ACCEPT_LANGUAGE, CONTENT_LENGTH, CONTENT_TYPE, VARY};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use maud::Render;

use crate::catalog::CHINESE;

const LABEL: &str = " aria-label=\"";

pub(crate) async fn translate_pages(request: Request, next: Next) -> Response {
    let accepted = request.headers().get(ACCEPT_LANGUAGE).and_then(|value| value.to_str().ok());
    let is_chinese = accepted.is_some_and(prefers_chinese);
    let (mut head, mut body) = next.run(request).await.into_parts();
    if head.headers.get(CONTENT_TYPE).is_some_and(|media| media.as_bytes().starts_with(b"text/html")) {
        head.headers.append(VARY, ACCEPT_LANGUAGE.into());
        if is_chinese {
            let Ok(page) = to_bytes(body, usize::MAX).await else {
                return StatusCode::INTERNAL_SERVER_ERROR.into_response();
            };
            head.headers.remove(CONTENT_LENGTH);
            body = translate_page(&String::from_utf8_lossy(&page)).into();
        }
    }
    Response::from_parts(head, body)
}

/// Returns true if the header `Accept-Language` ranks Chinese above English.
fn prefers_chinese(accepted: &str) -> bool {
    let mut best = (0.0, false);
    for range in accepted.to_lowercase().split(',') {
        let language = range.split(['-', ';']).next().unwrap_or_default().trim();
        let weight = range.split_once("q=").map_or(1.0, |(_, weight)| weight.trim().parse().unwrap_or(0.0));
        if matches!(language, "zh" | "en" | "*") && weight > best.0 {
            best = (weight, language == "zh");
        }
    }
    best.1
}

/// The templates escape `<`, `>` and `"` in all text and attributes, so these characters are always markup.
fn translate_page(page: &str) -> String {
    let mut out = String::with_capacity(page.len());
    for (tag, text) in page.split('<').filter_map(|part| part.split_once('>')) {
        let label = tag.split_once(LABEL).and_then(|(before, rest)| Some((before, rest.split_once('"')?)));
        let name = tag.split(' ').next().unwrap_or_default();
        match label {
            Some((before, (label, after))) => {
                out.extend(["<", before, LABEL, &translate(label), "\"", after, ">"])
            }
            None if name == "html" => out.push_str("<html lang=\"zh-CN\">"),
            None => out.extend(["<", tag, ">"]),
        }
        let is_verbatim = matches!(name, "bdi" | "pre" | "time") || tag.contains(" translate=\"no\"");
        match is_verbatim || !text.contains(char::is_alphabetic) {
            true => out.push_str(text),
            false => out.push_str(&translate(text)),
        }
    }
    out
}

fn translate(escaped: &str) -> String {
    let text =
        escaped.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&");
    text.replacen(text.trim(), &CHINESE.translate(text.trim()), 1).render().into_string()
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn language_with_the_highest_weight_wins() {
        for accepted in ["zh", "zh-CN,zh;q=0.9,en;q=0.8", "de, en;q=0.3, ZH-tw ; q=0.5", "zh,en"] {
            assert!(prefers_chinese(accepted), "{accepted}");
        }
        for accepted in ["", "de", "en-US,zh", "zh;q=0", "zh;q=x", "zh;q=NaN", "*,zh;q=0.5", "zha"] {
            assert!(!prefers_chinese(accepted), "{accepted}");
        }
    }

    #[test]
    fn users_text_stays_and_stays_escaped() {
        let page = |topics: &str, topic: &str| {
            let page = html! {
                a aria-label=(topics) href="Topics" { bdi { "Topics" } " " (topics) }
                pre { "Topics" } option translate="no" { "Topics" }
                h1 { (topic) " <b>\"&lt;" } p { "Nobody has \"translated\" this; so it stays. All of it." }
            };
            page.into_string()
        };
        assert_eq!(translate_page(&page("Topics", "Topic")), page("主题", "主题"));
    }
}
