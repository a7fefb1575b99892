//! Handles the requests with which mqadmin of RocketMQ 5.x manages the users and policies of ACL 2.0.
//!
//! mqadmin sends each change to every member, so a repeated one succeeds without an effect.

use raftmq_access::{
    Actions, AddressPattern, Edit, Editor, GivenRules, HIDDEN_SECRET, ResourcePattern, Rule, User, UserField,
    UserPart, UserUpdate,
};
use raftmq_remoting::body::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use raftmq_remoting::codes::request;
use raftmq_remoting::{Command, fastjson};
use serde::Serialize;

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// The two words of each choice: the one for true, and the one for false.
const USER_TYPES: [&str; 2] = ["Super", "Normal"];
const USER_STATUSES: [&str; 2] = ["enable", "disable"];
const POLICY_TYPES: [&str; 2] = ["Default", "Custom"];
const DECISIONS: [&str; 2] = ["Allow", "Deny"];

fn word([yes, no]: [&str; 2], value: bool) -> String {
    if value { yes } else { no }.to_owned()
}

/// Returns `None` for an empty text.
fn parse_word([yes, no]: [&str; 2], text: &str) -> Result<Option<bool>, Refusal> {
    match [yes, no].iter().position(|word| word.eq_ignore_ascii_case(text)) {
        None if !text.is_empty() => Err(Refusal::invalid_parameter(format!("expected {yes} or {no}"))),
        position => Ok(position.map(|position| position == 0)),
    }
}

/// Returns a header field, which is empty if the request lacks it.
fn field(command: &Command, name: &str) -> String {
    command.ext.get(name).unwrap_or_default().into_owned()
}

/// Returns the user in the header field `subject`.
fn subject(command: &Command) -> Result<String, Refusal> {
    let subject = field(command, "subject");
    let name = subject.split_once(':').filter(|(kind, _)| kind.eq_ignore_ascii_case("User"));
    name.map(|(_, name)| name.to_owned())
        .ok_or_else(|| Refusal::invalid_parameter("the subject must have the form User:NAME"))
}

/// As in RocketMQ, an answer without a result has no body.
fn json_if_any(found: Option<impl Serialize>) -> HandlerResult {
    found.map_or_else(Reply::empty, |found| json(&found))
}

/// Handles requests 3001 and 3002: creates a user, or changes the values that the request has.
pub(crate) async fn put_user(context: &GroupContext, command: &Command) -> HandlerResult {
    // The parser's error is left out, as it could quote the password.
    let info: UserInfo = fastjson::parse(&command.body)
        .map_err(|_| Refusal::invalid_parameter("the body is not a user in JSON"))?;
    let update = UserUpdate {
        secret: Some(info.password.as_str()).filter(|password| !password.is_empty()),
        is_super: parse_word(USER_TYPES, &info.user_type)?,
        is_enabled: parse_word(USER_STATUSES, &info.user_status)?,
    };
    let name = field(command, "username");
    let is_new = command.code == request::AUTH_CREATE_USER;
    let fields = [
        update.secret.map(|_| UserField::Secret),
        update.is_super.map(|_| UserField::Super),
        update.is_enabled.map(|_| UserField::Enabled),
    ];
    context
        .change_named_fields(
            fields.into_iter().flatten().filter(|_| !is_new).collect(),
            Vec::new(),
            |editor| {
                Ok(vec![if is_new {
                    editor.create_user(&name, update)?
                } else {
                    editor.update_user(&name, update)?
                }])
            },
        )
        .await?;
    Reply::empty()
}

/// Handles request 3003: deletes a user with its policies.
pub(crate) async fn delete_user(context: &GroupContext, command: &Command) -> HandlerResult {
    context.change_users(|_| Ok(vec![Edit::DeleteUser(field(command, "username"))])).await?;
    Reply::empty()
}

fn user_info(user: &User) -> UserInfo {
    UserInfo {
        username: user.name.clone(),
        password: HIDDEN_SECRET.to_owned(),
        user_type: word(USER_TYPES, user.is_super),
        user_status: word(USER_STATUSES, user.is_enabled),
    }
}

/// Handles request 3004.
pub(crate) fn get_user(context: &GroupContext, command: &Command) -> HandlerResult {
    json_if_any(context.state.users.directory().user(&field(command, "username")).map(|user| user_info(user)))
}

/// Handles request 3005: returns the users whose names contain a text.
pub(crate) fn list_users(context: &GroupContext, command: &Command) -> HandlerResult {
    let directory = context.state.users.directory();
    let filter = field(command, "filter");
    let users: Vec<_> = directory.users().filter(|user| user.name.contains(&filter)).map(user_info).collect();
    json_if_any(Some(users).filter(|users| !users.is_empty()))
}

/// Handles requests 3006 and 3007: adds policy entries, which replace those for the same resources.
/// Only 3007, the update, also replaces the denials of actions that it does not name.
pub(crate) async fn put_acl(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = subject(command)?;
    let info: AclInfo =
        fastjson::parse(&command.body).map_err(|error| Refusal::invalid_parameter(error.to_string()))?;
    let mut rules =
        if command.code == request::AUTH_UPDATE_ACL { GivenRules::replacing() } else { GivenRules::adding() };
    for policy in &info.policies {
        let is_default = parse_word(POLICY_TYPES, &policy.policy_type)?.unwrap_or(false);
        for entry in &policy.entries {
            let allows = parse_word(DECISIONS, &entry.decision)?
                .ok_or_else(|| Refusal::invalid_parameter("each policy entry needs the field `decision`"))?;
            let rule = Rule { is_default, allows, ..parse_entry(entry).map_err(Refusal::invalid_parameter)? };
            rules.push(rule, &entry.resource);
        }
    }
    if rules.is_empty() {
        return Err(Refusal::invalid_parameter("the body has no policy entry"));
    }
    let edit = |editor: &Editor<'_>| Ok(vec![editor.put(rules.give_to(&editor.existing(&name)?)?)?]);
    context.change_named_fields([].into(), rules.parts(), edit).await?;
    Reply::empty()
}

fn parse_entry(entry: &PolicyEntryInfo) -> Result<Rule, String> {
    let actions = Actions::parse(entry.actions.iter().map(String::as_str))?;
    let sources =
        entry.source_ips.iter().map(|source| AddressPattern::parse(source)).collect::<Result<_, _>>()?;
    Ok(Rule { sources, ..Rule::allowing(ResourcePattern::parse(&entry.resource)?, actions) })
}

/// Handles request 3008: deletes a user's entries for one resource, or all of them.
pub(crate) async fn delete_acl(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = subject(command)?;
    let resource = field(command, "resource");
    let resource = (!resource.is_empty())
        .then(|| ResourcePattern::parse(&resource))
        .transpose()
        .map_err(Refusal::invalid_parameter)?;
    let is_default = parse_word(POLICY_TYPES, &field(command, "policyType"))?.unwrap_or(false);
    let part = resource.map_or(UserPart::NoRules, |resource| UserPart::Policy {
        resource,
        is_default,
        rules: Vec::new(),
    });
    let parts = vec![part];
    let edit = |editor: &Editor<'_>| Ok(vec![editor.put(editor.existing(&name)?.with_parts(&parts))?]);
    context.change_named_fields([].into(), parts.clone(), edit).await?;
    Reply::empty()
}

/// Returns the entries of a user whose resources contain `filter`, if it has any.
fn acl_info(user: &User, filter: &str) -> Option<AclInfo> {
    let entry = |rule: &Rule| PolicyEntryInfo {
        resource: rule.resource.to_string(),
        actions: rule.actions.names(),
        source_ips: rule.sources.iter().map(ToString::to_string).collect(),
        decision: word(DECISIONS, rule.allows),
    };
    let policy = |is_default| {
        let entries = user.rules.as_slice().iter().filter(|rule| rule.is_default == is_default).map(entry);
        let entries: Vec<_> = entries.filter(|entry| entry.resource.contains(filter)).collect();
        (!entries.is_empty()).then(|| PolicyInfo { policy_type: word(POLICY_TYPES, is_default), entries })
    };
    let policies: Vec<_> = [false, true].into_iter().filter_map(policy).collect();
    (!policies.is_empty()).then(|| AclInfo { subject: format!("User:{}", user.name), policies })
}

/// Handles request 3009.
pub(crate) fn get_acl(context: &GroupContext, command: &Command) -> HandlerResult {
    json_if_any(context.state.users.directory().user(&subject(command)?).and_then(|user| acl_info(user, "")))
}

/// Handles request 3010: returns the entries whose subjects and resources contain the given texts.
pub(crate) fn list_acls(context: &GroupContext, command: &Command) -> HandlerResult {
    let directory = context.state.users.directory();
    let subject = field(command, "subjectFilter");
    let resource = field(command, "resourceFilter");
    let acls: Vec<_> = directory
        .users()
        .filter_map(|user| acl_info(user, &resource))
        .filter(|acl| acl.subject.contains(&subject))
        .collect();
    json_if_any(Some(acls).filter(|acls| !acls.is_empty()))
}

/// Handles request 100004, with which a name server or another node fetches the users.
pub(crate) fn directory(context: &GroupContext, command: &Command) -> HandlerResult {
    Reply::body(context.encoded_users(command))
}
