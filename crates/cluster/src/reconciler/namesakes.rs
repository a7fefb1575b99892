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

/// The user on each broker group that has it.
#[derive(Default)]
pub(super) struct Namesakes(BTreeMap<String, Namesake>);

struct Namesake {
    rules: Vec<String>,
    /// The request would take the last super user away.
    is_last: bool,
}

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
            Some((broker.to_owned(), Namesake { rules: user.rules, is_last }))
        };
        let answers = join_all(directory.addresses.keys().map(|broker| timeout(PATIENCE, ask(broker)))).await;
        Self(answers.into_iter().flatten().flatten().collect())
    }

    pub(super) fn judging_alone(&self, writer: &str, request: &Request) -> BTreeSet<String> {
        let rules_of_writer = self.0.get(writer).map(|own| &own.rules);
        // A record has all the writer's rules for a resource, so it would lift the denials that the writer lacks.
        let differs = |other: &Namesake| match request {
            Request::PutUser(put) => {
                let adds_rules = !put.allow.is_empty() || !put.deny.is_empty();
                put.create || adds_rules && Some(&other.rules) != rules_of_writer
            }
            _ => false,
        };
        self.0
            .iter()
            .filter(|(name, other)| *name != writer && (other.is_last || differs(other)))
            .map(|(name, _)| name.clone())
            .collect()
    }
}
