//! Finds the running broker groups for which the writer cannot decide about a change of one user, because their users differ.
//! They get the request itself, and may refuse it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{BrokerUsers, GetBrokerUsers, GetUser, Request, User, UserRole};
use tokio::time::timeout;

use crate::call::Call;
use crate::fan_out::FanOut;

const PATIENCE: Duration = Duration::from_secs(1);

/// The broker groups that have the user, each with true if the request would take its last super user away.
#[derive(Default)]
pub(super) struct Namesakes(BTreeMap<String, bool>);

impl Namesakes {
    pub(super) async fn find(FanOut { brokers, directory, .. }: &FanOut<'_>, request: &Request) -> Self {
        let (name, demotes) = match request {
            _ if directory.addresses.len() < 2 => return Self::default(),
            Request::DeleteUser(old) => (&old.name, !old.force),
            Request::PutUser(put) => (
                &put.name,
                !put.force
                    && (put.enabled == Some(false) || put.role.is_some_and(|role| role != UserRole::Own)),
            ),
            _ => return Self::default(),
        };
        let is_super = |user: &User| user.is_enabled && user.role == UserRole::Own;
        let ask = async |broker: &str| {
            let user: User = brokers
                .call(directory, broker, &Call::of(GetUser { name: name.clone(), ..GetUser::default() }))
                .await
                .ok()?;
            let is_last = demotes && is_super(&user) && {
                let all: BrokerUsers = brokers
                    .call(directory, broker, &Call::of(GetBrokerUsers { broker: broker.to_owned() }))
                    .await
                    .ok()?;
                all.users.into_iter().filter(is_super).count() == 1
            };
            Some((broker.to_owned(), is_last))
        };
        let answers = join_all(directory.addresses.keys().map(|broker| timeout(PATIENCE, ask(broker)))).await;
        Self(answers.into_iter().flatten().flatten().collect())
    }

    pub(super) fn judging_alone(&self, writer: &str, request: &Request) -> BTreeSet<String> {
        // Revocations always get records, but only a writer with the user can tell its rules after a new permission.
        let are_all = matches!(request, Request::PutUser(put) if put.create || !put.allow.is_empty() && !self.0.contains_key(writer));
        self.0
            .iter()
            .filter(|(name, is_last)| *name != writer && (are_all || **is_last))
            .map(|(name, _)| name.clone())
            .collect()
    }
}
