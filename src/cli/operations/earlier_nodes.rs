//! Makes a change on nodes whose release lacks its operation, as during an upgrade.

use raftmq_api::text::name_of;
use raftmq_api::{MemberRole, ProblemKind, PutUser, Request, percent_encoded};
use serde_json::{Value, json};

use super::terminal::note;
use crate::http_client::group::AdminClient;

/// Sends the change to the group's leader, by the path that its release has for it.
pub(super) async fn change(name: &str, group: &AdminClient<'_>, request: Request) -> anyhow::Result<()> {
    let of_user = |name: &str| format!("/users/{}", percent_encoded(name));
    let (method, path, body) = match request {
        Request::SetMember(set) => {
            let seat = if set.role == MemberRole::Removed { "nothing".into() } else { name_of(&set.role) };
            let body = json!({ "seat": seat, "replaces": set.replaces, "force": set.force });
            ("POST", format!("/members/{}", set.node), body)
        }
        Request::TransferLeadership(to) => ("POST", "/leader".into(), json!({ "node": to.node })),
        Request::PutUser(user) => {
            ("POST", of_user(&user.name), json!(PutUser { broker: None, force: false, ..user }))
        }
        Request::DeleteUser(user) => ("DELETE", of_user(&user.name), json!({})),
        Request::ImportUsers(import) => ("POST", "/users".into(), json!({ "plain_acl": import.plain_acl })),
        _ => {
            let behind = group.leader().await?.0.nodes_of_earlier_releases().join(", ");
            let why = format!(
                "cannot make this change, because not every member of {name} runs this release: \
                     upgrade and start {behind} first"
            );
            return Err(ProblemKind::Refused.with(why).into());
        }
    };
    let answer: Value = serde_json::from_str(&group.request_leader(method, &path, &body).await?)?;
    let warnings = answer["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    warnings.for_each(|warning| note(&format!("warning: {name}: {warning}")));
    Ok(())
}
