//! Compares the users of the broker groups.

use std::sync::Arc;
use std::time::Duration;

use raftmq_access::{AclKey, Directory, Edit, Role};
use raftmq_api::tr;
use raftmq_api::{
    BrokerUsers, CopyUsers, Finding, FindingName, GetBrokerUsers, Problem, ProblemKind, Severity, UserRole,
};
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use raftmq_cluster::polling::Poller;
use raftmq_front::{UserChangeError, UsersByGroup};

use crate::node::NodeParts;
use crate::permissions::Caller;

/// The overview waits this long for the users of all broker groups, and then compares their earlier answers.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(100);
const LOOKUP_AGE_MAX: Duration = Duration::from_secs(60);
/// A finding names at most this many users of each kind.
const NAMED_USERS_MAX: usize = 10;

/// Finds the broker groups whose users differ. One of them may still accept a secret that was replaced on the others.
pub(super) struct UserComparison(Poller<UsersByGroup>);

impl UserComparison {
    pub(super) fn new() -> Self {
        Self(Poller::new(LOOKUP_AGE_MAX))
    }

    /// Compares each broker group with the first one by name.
    pub(super) async fn findings(
        &self,
        fan_out: &FanOut<'_>,
        node: &NodeParts,
        caller: &Caller,
    ) -> Vec<Finding> {
        let access = node.access.as_ref().filter(|_| fan_out.directory.addresses.len() > 1);
        let server = node.members().iter().find_map(|member| member.server().ok());
        let Some((access, server)) = access.zip(server) else { return Vec::new() };
        let lookup = async move { Some(server.look_up_users().await) };
        let Some(found) = self.0.poll("users", LOOKUP_PATIENCE, lookup).await.answer() else {
            fan_out.warn(tr!("answer-users-not-compared"));
            return Vec::new();
        };
        let mut groups = found.answered.iter();
        let Some((first, first_users)) = groups.next() else { return Vec::new() };
        let may_see_users = caller.role(&node.cluster) == Some(Role::Own);
        let compare = |(name, users): (&String, &Arc<Directory>)| {
            let differences = differences(name, users, first_users, &access.key);
            if differences.is_empty() {
                return None;
            }
            let details = if may_see_users { format!("{} ", differences.join(" ")) } else { String::new() };
            let finding = Finding::new(
                FindingName::UsersDiffer,
                Severity::Warning,
                tr!("finding-users-differ", name, first),
                format!("{details}{}", tr!("answer-users-differ-remedy")),
            );
            Some(Finding { broker: Some(name.clone()), ..finding })
        };
        groups.filter_map(compare).collect()
    }
}

/// Returns a sentence for each way in which the `users` of a broker group differ from `reference`.
fn differences(broker: &str, users: &Directory, reference: &Directory, key: &AclKey) -> Vec<String> {
    let mut surplus = Vec::new();
    let mut missing = Vec::new();
    let mut changed = Vec::new();
    let mut sentences = Vec::new();
    for edit in users.edits_towards(reference, key) {
        match edit {
            Edit::DeleteUser(name) => surplus.push(name),
            Edit::PutUser(user) if users.user(&user.name).is_none() => missing.push(user.name),
            Edit::PutUser(user) => changed.push(user.name),
            Edit::SetTrustedAddresses(_) => sentences.push(tr!("answer-trusted-addresses-differ", broker)),
        }
    }
    sentences.extend(named_users(&surplus).map(|users| tr!("answer-users-surplus", broker, users)));
    sentences.extend(named_users(&changed).map(|users| tr!("answer-users-changed", broker, users)));
    sentences.extend(named_users(&missing).map(|users| tr!("answer-users-missing", broker, users)));
    sentences
}

fn named_users(names: &[String]) -> Option<String> {
    let named = names[..names.len().min(NAMED_USERS_MAX)].join(", ");
    match names.len() {
        0 => None,
        1..=NAMED_USERS_MAX => Some(named),
        count => Some(tr!("answer-list-overflow", named, more = count - NAMED_USERS_MAX)),
    }
}

/// Refuses a copy that would take the last enabled super user from a broker group, before any broker group is changed. Each
/// leader checks this again, so a broker group that does not answer here is safe too.
pub(super) async fn check_copy(fan_out: &FanOut<'_>, copy: &CopyUsers) -> Result<(), Problem> {
    if has_super_user(fan_out, &copy.from).await != Some(false) {
        return Ok(());
    }
    for target in fan_out.directory.select(copy.broker.as_deref())? {
        if has_super_user(fan_out, target).await == Some(true) {
            let error = UserChangeError::LastSuperUser { from: copy.from.clone(), to: target.to_owned() };
            return Err(ProblemKind::Refused.with(error));
        }
    }
    Ok(())
}

/// Returns whether a broker group has an enabled super user, or `None` if it does not answer.
async fn has_super_user(fan_out: &FanOut<'_>, broker: &str) -> Option<bool> {
    let query = Call::of(GetBrokerUsers { broker: broker.to_owned() });
    let answer = fan_out.brokers.execute(&fan_out.directory, broker, &query).await.ok()?;
    let all: BrokerUsers = serde_json::from_value(answer).ok()?;
    Some(all.users.iter().any(|user| user.is_enabled && user.role == UserRole::Own))
}
