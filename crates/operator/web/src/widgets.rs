//! The parts that pages are made of: cells, facts, findings and links.

use maud::{Markup, html};
use raftmq_api::table::{Cell, Link, Row};
use raftmq_api::text::{name_of, one_line, shortened};
use raftmq_api::time::format_time;
use raftmq_api::*;

use crate::visit::url_of;

/// A shorter text is not broken into lines.
const UNBROKEN_CHARS_MAX: usize = 34;

pub(crate) fn link_url(link: &Link) -> String {
    match link.clone() {
        Link::Broker(broker) => url_of(GetBroker { broker }),
        Link::Topic(topic) => url_of(GetTopic { topic }),
        Link::Group(group) => url_of(GetGroup { group }),
        Link::DeadLetters(group) => url_of(ListDeadLetters { group, ..Default::default() }),
        Link::Message(message) => url_of(message),
        Link::User(name) => url_of(GetUser { name, broker: None }),
    }
}

pub(crate) fn severity_class(severity: Option<Severity>) -> String {
    severity.map_or("good".to_owned(), |severity| name_of(&severity))
}

pub(crate) fn cell(cell: &Cell, chars_max: usize) -> Markup {
    let text = shortened(&cell.readable(), chars_max);
    let class = if text.chars().count() > UNBROKEN_CHARS_MAX { "long" } else { "short" };
    html! {
        @match cell {
            // The isolation keeps text in a right-to-left script from reordering its neighbours.
            Cell::Text(_) => bdi class=(class) { (text) },
            Cell::Link(_, link) => a class=(class) href=(link_url(link)) { bdi { (text) } },
            Cell::State(_, severity) => span class={ "state " (severity_class(*severity)) } { (text) },
            Cell::Time(ms) => time datetime=(format_time(*ms)) { (format_time(ms / 1000 * 1000).replace('T', " ").replace('Z', " UTC")) },
            _ => span class=(class) { (text) },
        }
    }
}

pub(crate) fn facts(value: &impl Row) -> Markup {
    named_facts(&value.cells())
}

pub(crate) fn named_facts(facts: &[(&str, Cell)]) -> Markup {
    html! { dl.facts { @for (name, value) in facts { div { dt { (name) } dd { (cell(value, usize::MAX)) } } } } }
}

pub(crate) fn findings(findings: &[Finding]) -> Markup {
    html! {
        @if !findings.is_empty() {
            ul.findings {
                @for finding in findings {
                    li class={ "notice " (name_of(&finding.severity)) } {
                        p { span.severity { (name_of(&finding.severity)) } " " strong { (one_line(&finding.text)) } }
                        p {
                            (one_line(&finding.remedy)) " "
                            @if let Some(group) = &finding.group {
                                a href=(link_url(&Link::Group(group.clone()))) {
                                    "Open " bdi { (one_line(group)) }
                                }
                            } @else if let Some(broker) = &finding.broker {
                                a href=(link_url(&Link::Broker(broker.clone()))) {
                                    "Open " bdi { (one_line(broker)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders links to the sibling pages of one object. `current` is the name of this page.
pub(crate) fn tabs(label: &str, current: &str, tabs: &[(String, String)]) -> Markup {
    html! {
        nav.tabs aria-label=(label) {
            @for (name, url) in tabs { a href=(url) aria-current=[name.starts_with(current).then_some("page")] { (name) } }
        }
    }
}
