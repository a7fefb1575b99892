//! Lists and changes the users of one broker, and reads the audit log of its node.

use std::net::Ipv4Addr;
use std::sync::Arc;

use raftmq_access::{
    self as access, Action, Actions, Edit, EditError, Editor, GivenRules, Principal, ResourcePattern, Rule,
    UserField, UserPart, UserUpdate,
};
use raftmq_api::text::name_of;
use raftmq_api::*;
use raftmq_cluster::records::{Named, Reach, UserChange};
use raftmq_front::{Lockout, UserChangeError};

use super::local::{LocalMember, matcher, not_found, problem_of};
use crate::merge::Listed;
use crate::permissions::role_of;

impl LocalMember {
    pub(super) fn list_users(&self, list: &ListUsers) -> Result<Page<User>, Problem> {
        let directory = self.state().users.directory();
        let users = directory.users().filter(|user| Some(&user.name) > list.after.as_ref());
        Ok(Page::first_of(users.map(|user| self.describe_user(user)), page_size(list.limit)?, Listed::key))
    }

    pub(super) fn user(&self, name: &str) -> Result<User, Problem> {
        self.state()
            .users
            .directory()
            .user(name)
            .map(|user| self.describe_user(user))
            .ok_or_else(|| not_found("user", name))
    }

    fn describe_user(&self, user: &access::User) -> User {
        let texts = |addresses: &[access::AddressPattern]| {
            addresses.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let rule = |rule: &Rule| {
            let decision = if rule.allows { "allow" } else { "deny" };
            let tier = if rule.is_default { " by default" } else { "" };
            let sources = if rule.sources.is_empty() {
                String::new()
            } else {
                format!(" from {}", texts(&rule.sources).join(", "))
            };
            format!("{decision} {}={}{sources}{tier}", rule.resource, rule.actions.names().join(","))
        };
        User {
            name: user.name.clone(),
            // This is the role at an address that no rule names.
            role: role_of(
                Principal::User(Arc::new(user.clone()))
                    .role(&self.node.cluster, Ipv4Addr::UNSPECIFIED.into()),
            ),
            is_enabled: user.is_enabled,
            rules: user.rules.as_slice().iter().map(rule).collect(),
            trusted_addresses: texts(&user.trusted_addresses),
            requests_per_second: user.limits.requests_per_second,
            bytes_per_second: user.limits.bytes_per_second,
            brokers: vec![self.name().to_owned()],
        }
    }

    pub(super) fn all_users(&self) -> BrokerUsers {
        let directory = self.state().users.directory();
        BrokerUsers {
            users: directory.users().map(|user| self.describe_user(user)).collect(),
            trusted_addresses: directory.trusted_addresses().iter().map(ToString::to_string).collect(),
        }
    }

    pub(super) async fn import_users(&self, plain_acl: &str, reach: Reach) -> Result<Vec<String>, Problem> {
        let (acl, reports) = access::read_acl_file(plain_acl);
        let errors = reports.iter().filter(|report| report.is_error).map(|report| format!("line {report}"));
        let acl = acl.ok_or_else(|| ProblemKind::Invalid.with(errors.collect::<Vec<_>>().join("; ")))?;
        let mut lifted = Vec::new();
        let change = UserChange { reach, named: Named::Accounts };
        for (at, part) in acl.into_parts().into_iter().enumerate() {
            match self.change_users(Lockout::Refused, &change, |editor| part.edits(editor)).await {
                // This class promises that nothing has changed.
                Err(problem) if at > 0 && problem.kind == ProblemKind::Unavailable => {
                    return Err(ProblemKind::OutcomeUnknown.with(format!("{problem}; import the file again")));
                }
                changed => lifted.extend(changed?),
            }
        }
        Ok(lifted)
    }

    pub(super) async fn put_user(&self, put: &PutUser, reach: Reach) -> Result<Vec<String>, Problem> {
        let change = UserChange { reach, named: named_by(put) };
        let before = self.state().users.directory();
        let result = self
            .change_users(lockout_of(put.force), &change, |editor| {
                Ok(vec![self.with_checked_role(put, edit_user(put, editor)?)?])
            })
            .await;
        if matches!(
            (&result, &change.reach),
            (Err(Problem { kind: ProblemKind::NotFound, .. }), Reach::Cluster(_))
        ) {
            self.record_for_others(put, &change).await.map_err(problem_of_change)?;
        }
        let remaining = before.user(&put.name).map(|user| remaining_access(put, user)).unwrap_or_default();
        result.map(|notes| [notes, remaining].concat())
    }

    /// Refuses to lower a role that a rule for another pattern than `Cluster:*` would keep.
    fn with_checked_role(&self, put: &PutUser, edit: Edit) -> Result<Edit, EditError> {
        if let (Some(wanted), Edit::PutUser(user), false) = (put.role, &edit, put.create)
            && let role = self.describe_user(&at_best_address(user)).role
            && role > wanted
        {
            return Err(EditError::Invalid(format!(
                "the rules of {} would still give it the role {}: also remove its rules for the cluster or for * with --revoke",
                user.name,
                name_of(&role)
            )));
        }
        Ok(edit)
    }

    /// Records the change of a user that only other broker groups may have.
    async fn record_for_others(&self, put: &PutUser, change: &UserChange) -> Result<(), UserChangeError> {
        let key = &self.server.config().access.as_ref().ok_or(UserChangeError::NoKey)?.key;
        let secret = put.secret.clone().or(Some("never stored".to_owned()));
        let blank = PutUser { create: true, secret, ..put.clone() };
        let mut users = access::Directory::default();
        let editor = Editor { directory: &users, key, salt: self.node.world.random.number() };
        let edits = Vec::from_iter(edit_user(&blank, &editor));
        users.apply(access::DirectoryChange { base_version: 0, now_ms: 0, edits: edits.clone() });
        Ok(self.server.recorder().record_edits(change, &users, &edits).await?)
    }

    /// A removal for the whole cluster is recorded even if this broker group lacks the user, as another one may have it.
    pub(super) async fn delete_user(&self, old: &DeleteUser, reach: Reach) -> Result<Vec<String>, Problem> {
        let is_recorded = matches!(reach, Reach::Cluster(_)) && access::check_user_name(&old.name).is_ok();
        let mut missing = None;
        let edit = |editor: &Editor<'_>| {
            missing = editor.delete_user(&old.name).err();
            Ok(Vec::from_iter((missing.is_none() || is_recorded).then(|| Edit::DeleteUser(old.name.clone()))))
        };
        let lifted = self
            .change_users(lockout_of(old.force), &UserChange { reach, named: Named::WholeUsers }, edit)
            .await?;
        missing.map_or(Ok(lifted), |error| Err(problem_of_change(error.into())))
    }

    /// Returns a sentence for each restriction that the edits have lifted.
    async fn change_users(
        &self,
        lockout: Lockout,
        change: &UserChange,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<Vec<String>, Problem> {
        let mut lifted = Vec::new();
        let changed = self.server.change_users(lockout, change, |editor| {
            let edits = edit(editor)?;
            lifted = edits.iter().flat_map(|edit| editor.lifted_restrictions(edit)).collect();
            Ok(edits)
        });
        changed.await.map(|()| lifted).map_err(problem_of_change)
    }

    pub(super) async fn copy_users(&self, source: &str, reach: Reach) -> Result<(), Problem> {
        self.server.copy_users(source, reach).await.map_err(problem_of_change)
    }

    /// Returns the newest entries first. An action that another node has passed on is left out, as that node lists it with its user.
    pub(super) fn audit_entries(&self, list: &ListAudit) -> Result<Vec<AuditEntry>, Problem> {
        let recent = self.node.access.iter().flat_map(|access| access.audit.recent());
        let matches = matcher(list.search.as_deref());
        let own = recent.rev().filter(|entry| {
            !(entry.user == Principal::Node.name() && entry.request.starts_with("ADMIN_ACTION"))
        });
        let entries = own.map(|entry| AuditEntry {
            time_ms: entry.time_ms,
            node: self.node.node_id,
            user: entry.user,
            address: entry.address.to_string(),
            request: entry.request,
            outcome: name_of(&entry.outcome),
            reason: entry.reason,
        });
        Ok(entries
            .filter(|entry| matches(&[&entry.user, &entry.request, &entry.outcome]))
            .take(page_size(list.limit)?)
            .collect())
    }
}

/// Returns a user with all permissions that it has at some address, and without the denials that it can avoid.
fn at_best_address(user: &access::User) -> access::User {
    let counted = user.rules.as_slice().iter().filter(|rule| rule.allows || rule.sources.is_empty());
    let mut best = access::User { rules: Default::default(), ..user.clone() };
    best.rules.put(counted.map(|rule| Rule { sources: Vec::new(), ..rule.clone() }).collect());
    best
}

/// Explains why a revocation takes less away from the user `before` than it seems to.
fn remaining_access(put: &PutUser, before: &access::User) -> Vec<String> {
    let name = &put.name;
    let rules = before.rules.as_slice();
    let mut revoked = put.revoke.iter().filter_map(|text| ResourcePattern::parse(text).ok());
    let unmatched = revoked.find(|resource| rules.iter().all(|rule| rule.resource != *resource));
    let mut prefixes = put.deny.iter().filter_map(|text| text.split_once('=')?.0.strip_suffix('*'));
    let narrower = prefixes.find_map(|prefix| {
        let mut allowed =
            rules.iter().filter(|rule| rule.allows && !rule.is_default).map(|rule| rule.resource.to_string());
        allowed.find(|resource| {
            resource.strip_prefix(prefix).is_some_and(|rest| rest != "*") && !put.revoke.contains(resource)
        })
    });
    let stays_super = put.role.map_or(before.is_super, |role| role == UserRole::Own);
    let notes = [
        unmatched.map(|resource| tr!("answer-user-no-such-rule", name, resource = resource.to_string())),
        narrower.map(|resource| tr!("answer-user-narrower-rule", name, resource)),
        (stays_super && !(put.deny.is_empty() && put.revoke.is_empty()))
            .then(|| tr!("answer-user-super", name)),
        (put.secret.is_some() && !before.trusted_addresses.is_empty())
            .then(|| tr!("answer-user-trusted", name)),
    ];
    notes.into_iter().flatten().collect()
}

fn named_by(put: &PutUser) -> Named {
    let plain = [
        put.secret.as_ref().map(|_| UserField::Secret),
        put.role.map(|_| UserField::Super),
        put.enabled.map(|_| UserField::Enabled),
        put.requests_per_second.map(|_| UserField::RequestRate),
        put.bytes_per_second.map(|_| UserField::ByteRate),
    ];
    if put.create {
        Named::NewUser
    } else {
        // An invalid rule fails the edit, so nothing is recorded.
        Named::Fields(
            plain.into_iter().flatten().collect(),
            RuleChanges::of(put).map(RuleChanges::into_parts).unwrap_or_default(),
        )
    }
}

fn lockout_of(force: bool) -> Lockout {
    if force { Lockout::Forced } else { Lockout::Refused }
}

pub(super) fn problem_of_change(error: UserChangeError) -> Problem {
    match error {
        UserChangeError::Edit(EditError::NoUser(_)) => ProblemKind::NotFound.with(error),
        UserChangeError::Edit(EditError::Invalid(_)) => ProblemKind::Invalid.with(error),
        UserChangeError::Edit(_)
        | UserChangeError::NoKey
        | UserChangeError::LastSuperUser { .. }
        | UserChangeError::Lockout(_) => ProblemKind::Refused.with(error),
        UserChangeError::UsersUnknown(_) | UserChangeError::NoSource(_) => {
            ProblemKind::Unavailable.with(error)
        }
        UserChangeError::Unfinished(_) => ProblemKind::OutcomeUnknown.with(error),
        UserChangeError::Group(error) => problem_of(error),
    }
}

/// The changes of a user's rules. The removals come first.
struct RuleChanges {
    removals: Vec<UserPart>,
    given: GivenRules,
}

impl RuleChanges {
    fn of(put: &PutUser) -> Result<Self, String> {
        let revoked =
            put.revoke.iter().map(|text| Ok(UserPart::Rules(ResourcePattern::parse(text)?, Vec::new())));
        let mut removals = revoked.collect::<Result<Vec<_>, String>>()?;
        let mut given = GivenRules::adding();
        put.allow.iter().try_for_each(|text| given.push_text(text, true))?;
        put.deny.iter().try_for_each(|text| given.push_text(text, false))?;
        if let Some(role) = put.role {
            const CLUSTER: &str = "Cluster:*";
            let cluster = ResourcePattern::parse(CLUSTER)?;
            let actions: &[Action] = match role {
                UserRole::View => &[Action::Get],
                UserRole::Operate => &[Action::Get, Action::Update],
                UserRole::None | UserRole::Own => &[],
            };
            if !actions.is_empty() {
                given.push(Rule::allowing(cluster.clone(), Actions::of(actions)), CLUSTER);
            }
            removals.push(UserPart::NoPermissions(cluster));
        }
        Ok(Self { removals, given })
    }

    fn into_parts(self) -> Vec<UserPart> {
        [self.removals, self.given.parts()].concat()
    }
}

/// Returns the edit that creates or changes a user.
///
/// # Errors
/// A value is invalid, a new user exists with other values, or another one does not exist.
fn edit_user(put: &PutUser, editor: &Editor<'_>) -> Result<Edit, EditError> {
    let name = &put.name;
    let is_super = put.role.map(|role| role == UserRole::Own);
    let update = UserUpdate { secret: put.secret.as_deref(), is_super, is_enabled: put.enabled };
    let old = if put.create {
        editor.directory.user(name).cloned()
    } else {
        Some(Arc::new(editor.existing(name)?))
    };
    let updated = editor.updated_or_new(name, update)?;
    let RuleChanges { removals, given } = RuleChanges::of(put)?;
    let mut user = given.give_to(&updated.with_parts(&removals))?;
    user.limits.requests_per_second = put.requests_per_second.unwrap_or(user.limits.requests_per_second);
    user.limits.bytes_per_second = put.bytes_per_second.unwrap_or(user.limits.bytes_per_second);
    // A creation may be repeated, as after a lost answer.
    if put.create && old.is_some_and(|old| *old != user) {
        return Err(EditError::UserExists(user.name));
    }
    editor.put(user)
}
