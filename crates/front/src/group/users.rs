//! Changes a group's users, charges their traffic, and takes lost rights away from open connections.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftmq_access::{
    AccessControl, AclKey, Action, Actions, Directory, DirectoryChange, Edit, EditError, Editor, Need,
    UserField, UserPart,
};
use raftmq_broker::Error;
use raftmq_broker::leader::{Entry, Leadership};
use raftmq_broker::state::{Subject, SubjectKind, UserCommand, Users};
use raftmq_cluster::logins::PeerUserRecords;
use raftmq_cluster::records::{Named, Reach, UserChange, View, roster};
use raftmq_message::record::RecordView;
use raftmq_raft::{CHANGE_BYTES_MAX, Change, Purpose};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, signature};
use tokio::time::{Instant, sleep, timeout};

use crate::group::first_users::FirstUsers;
use crate::group::group_context::GroupContext;
use crate::group::user_lookup::UsersByGroup;
use crate::network::channel::Channel;
use crate::network::grpc_connection::ConnectionState;
use crate::reply::{Refusal, RefusalReason};

/// A member of a group without users checks at this interval whether it can store the first ones.
const FIRST_USERS_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between a leader's attempts to store the first users grows up to this limit.
const FIRST_USERS_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A leader warns if it has had no users for this long. Shorter waits are normal while the nodes of a cluster start.
const FIRST_USERS_PATIENCE: Duration = Duration::from_secs(5);
/// A change of users waits this long for the end of the users that stand in for the table.
const STAND_IN_PATIENCE: Duration = Duration::from_millis(500);
/// Running broker groups register at the name server of a restored node within this time.
const REGISTRATION_PATIENCE: Duration = Duration::from_secs(2);
/// Limits the edits in one log entry, and leaves space for the other fields of the change.
const EDITS_BYTES_MAX: usize = CHANGE_BYTES_MAX - 1024;

/// A connection that has lost a right, but has no pulls, stays open this long for its answers. An operator who replaces their own
/// secret must learn that it has worked. Further requests are checked as always.
const LAST_ANSWERS_TIME: Duration = Duration::from_secs(1);

/// The reason why users were not changed.
#[derive(Debug, thiserror::Error)]
pub enum UserChangeError {
    #[error("this broker has no key to encrypt secrets with: set acl_key_file on all members")]
    NoKey,
    #[error(
        "this broker group cannot change users yet. It must first copy the users of its cluster, which \
         failed because {0}: start the nodes and name servers that are down"
    )]
    UsersUnknown(String),
    #[error(
        "cannot copy the users, because {0} has no users or its leader does not answer: start the nodes \
         of {0}, or copy from another broker group"
    )]
    NoSource(String),
    #[error(
        "cannot copy the users: {to} would have no super user, because {from} has none enabled. Choose \
         another source, or first run `raftmq user add NAME --role own --broker {from}`"
    )]
    LastSuperUser { from: String, to: String },
    #[error(
        "{0} is the last enabled super user, so nobody could manage users afterwards: give another user the \
         role `own`, or add --force to `raftmq user remove` or `raftmq user set`"
    )]
    Lockout(String),
    #[error(
        "the outcome is unknown: the change is stored, and the leader applies it as soon as it can ({0})"
    )]
    Unfinished(Box<Self>),
    #[error(transparent)]
    Edit(#[from] EditError),
    #[error(transparent)]
    Group(#[from] Error),
}

/// Says whether a change may delete, demote or disable the last enabled super user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lockout {
    Refused,
    Forced,
}

impl From<UserChangeError> for Refusal {
    fn from(error: UserChangeError) -> Self {
        match error {
            UserChangeError::NoKey | UserChangeError::LastSuperUser { .. } | UserChangeError::Lockout(_) => {
                Self::error(error.to_string())
            }
            UserChangeError::Edit(EditError::NoUser(_)) => {
                Self::new(response::USER_NOT_EXIST, error.to_string())
            }
            UserChangeError::Edit(_) => Self::invalid_parameter(error.to_string()),
            UserChangeError::UsersUnknown(_) | UserChangeError::NoSource(_) => {
                Self::unavailable(error.to_string())
            }
            UserChangeError::Unfinished(_) => {
                Self::unavailable(error.to_string()).because(RefusalReason::OutcomeUnknown)
            }
            UserChangeError::Group(error) => error.into(),
        }
    }
}

impl GroupContext {
    /// Returns the access control, if requests have to be checked.
    pub(crate) fn enforced_access(&self) -> Option<&AccessControl> {
        self.config.access.as_deref().filter(|access| access.is_enforced)
    }

    /// Returns the users that may log in at this member. Every check of a caller uses these, and never the table itself.
    pub(crate) fn login_users(&self) -> Arc<Directory> {
        self.config.stand_in_users.get().unwrap_or_else(|| self.state.users.directory())
    }

    /// Returns true while all logins fail, because the first users are not stored yet or the stored ones may be outdated.
    pub(crate) fn waits_for_users(&self) -> bool {
        let expects_users = || {
            self.config.initial_users.as_ref().is_some_and(|initial| !initial.accounts.is_empty())
                || self.state.users.directory().version() > 0
        };
        self.enforced_access().is_some() && self.login_users().version() == 0 && expects_users()
    }

    /// Counts bytes that an admitted request has caused towards the rate limit of the user who signed it.
    pub(crate) fn charge(&self, access_key: Option<&str>, bytes: usize) {
        if let Some((access, name)) = self.enforced_access().zip(access_key)
            && let Some(user) = self.login_users().user(name)
        {
            access.charge(user, bytes as u64);
        }
    }

    /// Counts the records that a request adds to the log. Its body was counted when it was admitted.
    pub(crate) fn charge_records(&self, request: &Command, record_bytes: usize) {
        if self.enforced_access().is_some() {
            let surplus = record_bytes.saturating_sub(request.body.len());
            self.charge(signature::access_key(request).as_deref(), surplus);
        }
    }

    /// Counts a connection's new output towards the rate limit of the user who has caused it.
    pub(crate) fn charge_output(&self, channel: &Channel) {
        let grants = channel.grants.lock();
        if let Some((access, payer)) = self.enforced_access().zip(grants.payer.as_ref()) {
            let bytes = channel.uncharged_output();
            channel.charge_output(bytes);
            access.charge(payer, bytes);
        }
    }

    /// Refuses a request that was admitted together with others, whose answers have used up its user's rate.
    pub(crate) fn check_bytes_left(&self, channel: &Channel) -> Result<(), Refusal> {
        self.charge_output(channel);
        match self.enforced_access().zip(channel.grants.lock().payer.as_ref()) {
            Some((access, payer)) if !access.has_bytes_left(payer) => Err(Refusal::unavailable(
                "[RATE_LIMIT]earlier responses have used up the user's limit of bytes per second: slow \
                 down, or raise the limit",
            )
            .because(RefusalReason::Busy)),
            _ => Ok(()),
        }
    }

    /// Makes a change for mqadmin, which sends it to each registered broker that it means. The last enabled super user stays.
    pub(crate) async fn change_users(
        &self,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<(), UserChangeError> {
        self.change_named_fields(BTreeSet::new(), Vec::new(), edit).await
    }

    /// Revocations among `fields` and `rules` reach the unregistered broker groups even if they do not change here.
    pub(crate) async fn change_named_fields(
        &self,
        fields: BTreeSet<UserField>,
        rules: Vec<UserPart>,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<(), UserChangeError> {
        let mut others = self.recorder().read(roster::names);
        others.remove(&self.config.broker_name);
        if !others.is_empty() {
            let name_servers = self.registration_status.addresses();
            others =
                &others - &self.process.user_lookup().registered(&self.config.cluster, &name_servers).await;
        }
        let change =
            UserChange { reach: Reach::OwnAndUnregistered(others), named: Named::Fields(fields, rules) };
        self.change_users_with(Lockout::Refused, &change, edit).await
    }

    /// Replicates the edits that `edit` makes for the present users. On return, no connection to this member can use a right that the
    /// edits have taken away.
    pub(crate) async fn change_users_with(
        &self,
        lockout: Lockout,
        change: &UserChange,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<(), UserChangeError> {
        let turn = self.take_user_turn().await?;
        turn.begin_with_first_users().await?;
        // A revocation must not wait long for a broker group that is lost, so the check ends with the groups that answer.
        if self.unchecked_restore_ms().is_some() {
            let began = Instant::now();
            while !turn.check_restored_users().await? && began.elapsed() < REGISTRATION_PATIENCE {
                sleep(FIRST_USERS_INTERVAL).await;
            }
            turn.end_check().await?;
        }
        let named = turn.edits(edit)?;
        let directory = turn.directory();
        let edits: Vec<_> = named.iter().filter(|edit| directory.is_changed_by(edit)).cloned().collect();
        if let Some(name) = lost_last_super_user(&directory, &edits).filter(|_| lockout == Lockout::Refused) {
            return Err(UserChangeError::Lockout(name.to_owned()));
        }
        // A user that is too large for the log must get no records.
        turn.change_of(edits.clone(), i64::MAX)?;
        turn.record_and_propose(change, &named, edits).await?;
        drop(turn);
        self.wait_for_own_users().await;
        Ok(())
    }

    /// Gives the node a moment to notice that the table of a new leader is current, so that a new login works at once.
    async fn wait_for_own_users(&self) {
        let mut stand_in = self.config.stand_in_users.subscribe();
        let _ = timeout(STAND_IN_PATIENCE, stand_in.wait_for(Option::is_none)).await;
    }

    /// Makes this broker group's users and trusted addresses equal to those of another one, unless that would take
    /// away its last enabled super user.
    pub(crate) async fn copy_users(&self, source: &str, reach: Reach) -> Result<(), UserChangeError> {
        let (turn, users) = self.users_of(source).await?;
        let edits = turn.directory().edits_towards(&users, turn.key);
        if lost_last_super_user(&turn.directory(), &edits).is_some() {
            let to = self.config.broker_name.clone();
            return Err(UserChangeError::LastSuperUser { from: source.to_owned(), to });
        }
        let addresses = Edit::SetTrustedAddresses(users.trusted_addresses().to_vec());
        let named: Vec<_> = users.users().cloned().map(Edit::PutUser).chain([addresses]).collect();
        turn.record_and_propose(&UserChange { reach, named: Named::AllUsers }, &named, edits).await?;
        turn.end_check().await?;
        drop(turn);
        self.wait_for_own_users().await;
        Ok(())
    }

    /// The copy is no override, so the records of this broker group hold on top of it.
    pub(crate) async fn inherit_users(&self, first_group: &str) -> Result<(), UserChangeError> {
        let (turn, users) = self.users_of(first_group).await?;
        let mut users = Arc::unwrap_or_clone(users);
        let edits = turn.edits_of_records(&users, &[SubjectKind::AllUsers.named("")].into());
        users.apply(DirectoryChange { base_version: users.version(), now_ms: 0, edits });
        turn.propose_any(turn.directory().edits_towards(&users, turn.key)).await
    }

    /// The cluster has decided on these changes already, so they may also take away the last super user.
    pub(crate) async fn reconcile_users(&self, subjects: &BTreeSet<Subject>) -> Result<(), UserChangeError> {
        let turn = self.take_user_turn().await?;
        turn.begin_with_first_users().await?;
        let edits = turn.edits_of_records(&turn.directory(), subjects);
        if !edits.is_empty() {
            turn.propose_in_parts(edits).await?;
            drop(turn);
            self.wait_for_own_users().await;
        }
        Ok(())
    }

    /// Like [`Self::copy_users`], but makes only the selected edits, which this broker group has missed. Returns their number.
    /// The cluster has decided on them already, so they may also take away the last super user.
    pub(crate) async fn copy_some_users(
        &self,
        source: &str,
        is_selected: impl Fn(&Edit) -> bool,
    ) -> Result<usize, UserChangeError> {
        let (turn, users) = self.users_of(source).await?;
        let mut edits = turn.directory().edits_towards(&users, turn.key);
        edits.retain(is_selected);
        let count = edits.len();
        turn.record_and_propose(
            &UserChange { reach: Reach::Own, named: Named::WholeUsers },
            &edits.clone(),
            edits,
        )
        .await?;
        Ok(count)
    }

    async fn users_of(&self, source: &str) -> Result<(UserTurn<'_>, Arc<Directory>), UserChangeError> {
        let turn = self.take_user_turn().await?;
        let users = self.look_up_users().await.answered.remove(source).filter(|users| users.version() > 0);
        let users = users.ok_or_else(|| UserChangeError::NoSource(source.to_owned()))?;
        Ok((turn, users))
    }

    async fn take_user_turn(&self) -> Result<UserTurn<'_>, UserChangeError> {
        let key = &self.config.access.as_ref().ok_or(UserChangeError::NoKey)?.key;
        let lock = self.user_change_lock.lock().await;
        self.replica.group().wait_for_first_feature_level().await;
        let leadership = Leadership::current(&self.replica).map_err(Error::from)?;
        Ok(UserTurn { context: self, key, leadership, _lock: lock })
    }

    /// Asks all broker groups of the cluster for their users.
    pub(crate) async fn look_up_users(&self) -> UsersByGroup {
        self.process.user_lookup().look_up(&self.config, &self.registration_status.addresses()).await
    }

    fn close_revoked_connections(&self) {
        for connection in self.grpc_clients.connections() {
            if !connection.grants.lock().hold(&self.login_users(), connection.peer.ip()) {
                tracing::info!(peer = %connection.peer, "closing a connection whose user has lost a right that it uses");
                connection.advance_to(ConnectionState::Closed);
            }
        }
        for channel in self.connections.all() {
            // The users are read under the lock, so a request either is among the grants or is checked against these users.
            let grants = channel.grants.lock();
            if !grants.hold(&self.login_users(), channel.peer.ip()) && !channel.is_closed() {
                tracing::info!(peer = %channel.peer, "closing a connection whose user has lost a right that it uses");
                if grants.has_pulled {
                    channel.close();
                } else {
                    let channel = channel.clone();
                    raftmq_world::spawn(async move {
                        sleep(LAST_ANSWERS_TIME).await;
                        channel.close();
                    });
                }
            }
        }
    }

    /// Returns false if `request` would show a message to a client that may not send to its topic. Any client can join any producer
    /// group, and so be asked about that group's transactions.
    pub(crate) fn may_ask(&self, channel: &Channel, request: &Command) -> bool {
        if self.enforced_access().is_none() || request.code != request::CHECK_TRANSACTION_STATE {
            return true;
        }
        let Ok(record) = RecordView::parse(&request.body) else { return false };
        let need = Need::topic(record.real_topic(), Actions::of(&[Action::Pub]));
        channel.grants.lock().include(&self.login_users(), need, channel.peer.ip())
    }
}

/// A leader's exclusive right to change the users in one term. Nothing changes them between a decision and its log entry.
struct UserTurn<'a> {
    context: &'a GroupContext,
    key: &'a AclKey,
    leadership: Leadership,
    _lock: tokio::sync::MutexGuard<'a, ()>,
}

impl UserTurn<'_> {
    fn directory(&self) -> Arc<Directory> {
        self.context.state.users.directory()
    }

    /// Stores the first users, unless the broker group has had users already. Every other change comes after this step, so
    /// a change that races with the copy of the cluster's users is applied on top of that copy.
    async fn store_first_users(&self) -> Result<(), UserChangeError> {
        if self.directory().version() > 0 {
            return Ok(());
        }
        let version = self.context.recorder().next_version();
        let found = self.context.look_up_users().await;
        let source = match FirstUsers::decide(&found, self.key) {
            FirstUsers::Unknown(reason) => return Err(UserChangeError::UsersUnknown(reason)),
            FirstUsers::OfCluster(users) => {
                self.context.recorder().enter(version).await?;
                self.propose_in_parts(self.directory().edits_towards(&users, self.key)).await?;
                warn_of_missing_users(&users, &found);
                "the other broker groups"
            }
            FirstUsers::OfFile => {
                let Some(initial) = &self.context.config.initial_users else { return Ok(()) };
                let mut edits = self.edits(|editor| initial.edits(editor))?;
                edits.retain(|edit| self.directory().is_changed_by(edit));
                if !edits.is_empty() {
                    self.propose(edits).await?;
                }
                "initial_acl_file"
            }
        };
        let directory = self.directory();
        if directory.version() > 0 {
            tracing::info!(users = directory.users().len(), source, "the broker group has its first users");
        }
        Ok(())
    }

    async fn begin_with_first_users(&self) -> Result<(), UserChangeError> {
        match self.store_first_users().await {
            // Until logins are checked, an operator may create the first users while a name server is down.
            Err(UserChangeError::UsersUnknown(_)) if self.context.enforced_access().is_none() => Ok(()),
            stored => stored,
        }
    }

    /// Gives a new broker group its first users, or checks the users of a restored one until all groups have answered.
    async fn settle(&self) -> Result<(), UserChangeError> {
        if self.context.unchecked_restore_ms().is_none() {
            return self.store_first_users().await;
        }
        if self.check_restored_users().await? { self.end_check().await } else { Ok(()) }
    }

    /// Any change with the present date ends the check of restored users.
    async fn end_check(&self) -> Result<(), UserChangeError> {
        self.propose(Vec::new()).await
    }

    /// Disables the restored users that another broker group may have changed or removed since the backup. They are not
    /// deleted, because an operator may have created them for this broker group alone. Returns true if all broker groups have
    /// answered.
    async fn check_restored_users(&self) -> Result<bool, UserChangeError> {
        let Some(brokers) = self.context.process.brokers() else { return Ok(false) };
        let found = self.context.look_up_users().await;
        let name = &self.context.config.broker_name;
        let mut heard = PeerUserRecords::default();
        Box::pin(heard.hear(&brokers, name)).await;
        let restored = self.directory();
        // The users keep their date, so that they are still compared with the broker groups that answer later.
        let now_ms = restored.changed_ms();
        let mut checked = Directory::clone(&restored);
        // A difference that records explain is no reason to disable a user.
        let edits = View::new(heard.records(), name).edits(
            &checked,
            &[SubjectKind::AllUsers.named("")].into(),
            self.key,
        );
        checked.apply(DirectoryChange { base_version: checked.version(), now_ms, edits });
        let edits = checked
            .edits_disabling_outdated(&Vec::from_iter(found.answered.values().map(Arc::as_ref)), self.key);
        if !edits.is_empty() {
            tracing::warn!(
                event = "no-users",
                changes = edits.len(),
                "disabling the restored users that differ from those of other broker groups: get the \
                 current users with `raftmq user copy`"
            );
        }
        checked.apply(DirectoryChange { base_version: checked.version(), now_ms, edits });
        for part in Edit::split(restored.edits_towards(&checked, self.key), EDITS_BYTES_MAX) {
            if !part.is_empty() {
                self.propose_dated(part, now_ms).await?;
            }
        }
        Ok(self.context.is_whole_cluster(&found))
    }

    fn edits(
        &self,
        edit: impl FnOnce(&Editor<'_>) -> Result<Vec<Edit>, EditError>,
    ) -> Result<Vec<Edit>, EditError> {
        edit(&Editor {
            directory: &self.directory(),
            key: self.key,
            salt: self.context.process.world.random.number(),
        })
    }

    fn edits_of_records(&self, users: &Directory, subjects: &BTreeSet<Subject>) -> Vec<Edit> {
        let recorder = self.context.recorder();
        recorder.read(|set| View::new(set, recorder.broker).edits(users, subjects, self.key))
    }

    /// Stores the records of all that a change has `named`, and then makes the `edits` that this broker group needs for it.
    async fn record_and_propose(
        &self,
        change: &UserChange,
        named: &[Edit],
        edits: Vec<Edit>,
    ) -> Result<(), UserChangeError> {
        let recorder = self.context.recorder();
        recorder.record_edits(change, &self.directory(), named).await?;
        let proposed = self.propose_any(edits).await;
        proposed.map_err(|error| {
            if recorder.is_enabled() { UserChangeError::Unfinished(error.into()) } else { error }
        })
    }

    async fn propose_any(&self, edits: Vec<Edit>) -> Result<(), UserChangeError> {
        if edits.is_empty() { Ok(()) } else { self.propose_in_parts(edits).await }
    }

    fn change_of(&self, edits: Vec<Edit>, now_ms: i64) -> Result<Change, Error> {
        let change = DirectoryChange { base_version: self.directory().version(), now_ms, edits };
        Ok(Change::new::<Users>(&UserCommand::Change(change))?)
    }

    /// Proposes edits that may not fit into one log entry. It raises the version of the users even if there are no edits.
    async fn propose_in_parts(&self, edits: Vec<Edit>) -> Result<(), UserChangeError> {
        for part in Edit::split(edits, EDITS_BYTES_MAX) {
            self.propose(part).await?;
        }
        Ok(())
    }

    async fn propose(&self, edits: Vec<Edit>) -> Result<(), UserChangeError> {
        let context = self.context;
        let now_ms = context.message_time_ms().max(context.unchecked_restore_ms().unwrap_or_default());
        self.propose_dated(edits, now_ms).await
    }

    async fn propose_dated(&self, edits: Vec<Edit>, now_ms: i64) -> Result<(), UserChangeError> {
        let context = self.context;
        let change = self.change_of(edits, now_ms)?;
        // A full disk must not keep an operator from revoking a right.
        let outcomes = self.leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
        // The table may still have users that the cluster has revoked, so it only narrows the users that stand in for it.
        context.config.stand_in_users.narrow(&self.directory(), self.key);
        context.close_revoked_connections();
        match outcomes.first::<Users>() {
            Some(true) => Ok(()),
            _ => Err(Error::ChangeRejected(
                "the users were changed by another request at the same time: try again".to_owned(),
            )
            .into()),
        }
    }
}

/// Returns an enabled super user if the edits leave none.
fn lost_last_super_user<'a>(directory: &'a Directory, edits: &'a [Edit]) -> Option<&'a str> {
    let enabled = directory.users().filter(|user| user.is_super && user.is_enabled);
    let mut names: BTreeSet<_> = enabled.map(|user| user.name.as_str()).collect();
    let first = *names.first()?;
    for edit in edits {
        match edit {
            Edit::PutUser(user) if user.is_super && user.is_enabled => names.insert(&user.name),
            Edit::PutUser(user) => names.remove(user.name.as_str()),
            Edit::DeleteUser(name) => names.remove(name.as_str()),
            Edit::SetTrustedAddresses(_) => false,
        };
    }
    names.is_empty().then_some(first)
}

/// Warns if a new broker group has copied no users, or only some of those that the other broker groups have.
fn warn_of_missing_users(copied: &Directory, found: &UsersByGroup) {
    let names = found.answered.values().flat_map(|users| users.users()).map(|user| &user.name);
    let left_out: BTreeSet<_> = names.filter(|name| copied.user(name).is_none()).collect();
    if !left_out.is_empty() {
        tracing::warn!(
            event = "no-users",
            users = copied.users().len(),
            left_out = left_out.len(),
            "this new broker group has left out the users on which the other broker groups disagree: choose \
             the group whose users are right, and run `raftmq user copy --from NAME`"
        );
    } else if copied.users().next().is_none() {
        tracing::warn!(
            event = "no-users",
            "this new broker group has no users, because the other broker groups have none: create one with \
             `raftmq user add`, and log in for that command with RAFTMQ_CLIENT_ACL_KEY_FILE"
        );
    }
}

/// Closes the connections that lose a right, after each change of the users. Runs until the task is aborted.
pub(crate) async fn enforce_revocations(context: Arc<GroupContext>) {
    let mut changes = context.state.users.subscribe();
    let mut stand_in_changes = context.config.stand_in_users.subscribe();
    loop {
        // Both senders live as long as the context, so neither wait can fail.
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = stand_in_changes.changed() => {}
        }
        context.close_revoked_connections();
    }
}

/// Settles the users of a new or restored broker group whenever this member leads it. Returns once they are settled.
pub(crate) async fn settle_users(context: Arc<GroupContext>) {
    let mut leading_since = None;
    let mut last_warning = String::new();
    while context.state.users.directory().version() == 0 || context.unchecked_restore_ms().is_some() {
        if !context.is_leader() {
            leading_since = None;
            sleep(FIRST_USERS_INTERVAL).await;
            continue;
        }
        let attempt = async { context.take_user_turn().await?.settle().await };
        let failure = attempt.await.err().map(|error| error.to_string());
        let waited = leading_since.get_or_insert_with(Instant::now).elapsed();
        if let Some(failure) =
            failure.filter(|failure| waited >= FIRST_USERS_PATIENCE && *failure != last_warning)
        {
            tracing::warn!(event = "no-users", "cannot store the users of this broker group: {failure}");
            last_warning = failure;
        }
        sleep(waited.clamp(FIRST_USERS_INTERVAL, FIRST_USERS_PAUSE_MAX)).await;
    }
}
