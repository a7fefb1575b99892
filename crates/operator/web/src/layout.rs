//! The frame around every page: head, navigation, notices.

use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, Markup, html};
use raftmq_api::text::{name_of, one_line};
use raftmq_api::*;

use crate::http::status_of;
use crate::visit::{Visit, url_of};

/// The script takes its texts from the page, where they are translated like the rest.
const SCRIPT_TEXTS: [(&str, &str); 5] = [
    ("pause", "Pause updates"),
    ("resume", "Resume updates"),
    ("outdated", "The figures below are outdated."),
    ("logged-out", "Your login has ended. Load the page again."),
    ("down", "This node does not answer. Every other node serves the same pages."),
];

/// The content of a page.
pub(crate) struct View {
    pub(crate) title: String,
    /// The entry of the navigation that the page belongs to.
    pub(crate) section: &'static str,
    pub(crate) content: Markup,
}

impl View {
    pub(crate) fn new(section: &'static str, title: impl ToString, content: Markup) -> Self {
        Self { title: title.to_string(), section, content }
    }
}

fn navigation() -> [(&'static str, Request); 11] {
    [
        ("Overview", GetOverview {}.into()),
        ("Brokers", ListBrokers {}.into()),
        ("Topics", ListTopics::default().into()),
        ("Messages", SearchMessages::default().into()),
        ("Consumer groups", ListGroups::default().into()),
        ("Delayed", ListDelayed::default().into()),
        ("Transactions", ListTransactions::default().into()),
        ("Clients", ListClients::default().into()),
        ("Settings", ListSettings::default().into()),
        ("Users", ListUsers::default().into()),
        ("Audit log", ListAudit::default().into()),
    ]
}

/// Renders a page. Without a visit, the caller is not logged in and sees nothing of the cluster.
pub(crate) fn page(visit: Option<&Visit>, notice: Option<&str>, view: &View) -> Response {
    let title = one_line(&view.title);
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · RaftMQ" }
                link rel="icon" href="/ui/assets/icon.svg";
                link rel="stylesheet" href="/ui/assets/style.css";
                script defer src="/ui/assets/live.js" {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                header {
                    a.brand href="/ui" { img src="/ui/assets/icon.svg" alt="" width="22" height="22"; "RaftMQ" }
                    @if let Some(visit) = visit { (menu(visit, view.section)) }
                }
                main #main {
                    div.heading {
                        h1 { (title) }
                        button.quiet #pause type="button" hidden { "Pause updates" }
                    }
                    div #offline role="alert" {}
                    @if let Some(notice) = notice { p.notice.good role="status" { (one_line(notice)) } }
                    div #warnings data-live {
                        @for warning in visit.iter().flat_map(|visit| &visit.warnings) { p.notice.warning { (one_line(warning)) } }
                    }
                    (view.content)
                }
                @for (name, text) in SCRIPT_TEXTS { span hidden id={ "text-" (name) } { (text) } }
            }
        }
    };
    Html(document.into_string()).into_response()
}

fn menu(visit: &Visit, section: &str) -> Markup {
    let Session { user, role, cluster, node, version } = &visit.session;
    html! {
        nav aria-label="Main" {
            @for (name, query) in navigation() {
                @if visit.may(query.clone()) { a href=(url_of(query)) aria-current=[(name == section).then_some("page")] { (name) } }
            }
        }
        div.session {
            p { bdi { (one_line(cluster)) } " · " span { "node " (node) } " · " bdi { (version) } }
            @if let Some(user) = user {
                form method="post" action="/ui/logout" {
                    bdi { (one_line(user)) } " (" span { (name_of(role)) } ") " button.quiet { "Log out" }
                }
            }
        }
    }
}

pub(crate) fn alert(problem: &Problem) -> Markup {
    html! { p.notice.critical role="alert" { (sentence(&problem.detail)) } }
}

/// Starts an error's text with a capital if its first word is an ordinary one, and not a name.
fn sentence(detail: &str) -> String {
    let text = one_line(detail);
    let is_word = ["the ", "there ", "this ", "no ", "a ", "an ", "give ", "choose ", "node ", "only "]
        .iter()
        .any(|word| text.starts_with(word));
    if is_word { text[..1].to_uppercase() + &text[1..] } else { text }
}

pub(crate) fn error_page(visit: Option<&Visit>, problem: &Problem, back: &str) -> Response {
    let content = html! { (alert(problem)) p { a href=(back) { "Go back" } } };
    (status_of(problem), page(visit, None, &View::new("", problem.kind.describe().1, content)))
        .into_response()
}
