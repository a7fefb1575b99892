//! The pages of users and of the audit log.

use maud::{Markup, html};
use raftmq_api::*;

use super::list::{list, live_list};
use crate::forms::{input, select, switch};
use crate::layout::View;
use crate::visit::Visit;
use crate::widgets::facts;

const ROLES: [(&str, &str); 4] = [
    ("none", "none: only clients"),
    ("view", "view: reads states"),
    ("operate", "operate: also settings and leaders"),
    ("own", "own: everything"),
];

fn rule_inputs() -> Markup {
    html! {
        (input("Allow", "allow").lines().hint("One rule on each line, such as Topic:orders=Pub,Sub or Group:shop-*=Sub"))
        (input("Deny", "deny").lines().hint("Earlier denials stay"))
        (input("Requests a second", "requests_per_second").number().hint("0 for any"))
        (input("Bytes a second", "bytes_per_second").number().hint("0 for any"))
    }
}

pub(super) async fn users(visit: &mut Visit, query: ListUsers) -> Result<View, Problem> {
    let content = html! {
        @if visit.session.user.is_none() { p.notice.info { "Access control is off, so users have no effect. docs/operate/security.md says how to turn it on." } }
        div.actions {
            (visit.form("Create a user", PutUser { create: true, ..Default::default() }, &["create"], html! {
                (input("Name", "name").required())
                (input("Secret", "secret").password().required().hint("It cannot be shown again"))
                (select("Role", "role", ROLES, None))
                (rule_inputs())
            }))
        }
        (list(visit, "users", query).await?)
    };
    Ok(View::new("Users", "Users", content))
}

pub(super) async fn user(visit: &mut Visit, get: GetUser) -> Result<View, Problem> {
    let user = visit.call(get).await?;
    let content = html! {
        (facts(&user))
        div.actions {
            (visit.form("Change the user", PutUser { name: user.name.clone(), ..Default::default() }, &["name"], html! {
                (input("New secret", "secret").password().hint("Empty for unchanged"))
                (select("Role", "role", [("", "unchanged")].into_iter().chain(ROLES), None))
                (switch("Enabled", "enabled", user.is_enabled))
                (rule_inputs())
                (input("Remove permissions and denials for", "revoke").lines()
                    .hint("One resource on each line, such as Topic:orders"))
            }))
            (visit.button("Delete the user", "", DeleteUser { name: user.name.clone(), broker: None }))
        }
    };
    Ok(View::new("Users", format!("User {}", user.name), content))
}

pub(super) async fn audit(visit: &mut Visit, query: ListAudit) -> Result<View, Problem> {
    let content = html! {
        (visit.filter("Filter", html! {
            (input("User, request or outcome contains", "search").value(&query.search))
            (input("Entries", "limit").number().value(&query.limit).hint("Up to 1,000"))
        }))
        (live_list(visit, "such entries", query).await?)
    };
    Ok(View::new("Audit log", "Audit log", content))
}
