//! Finds the running broker groups for which the writer cannot decide about a change of one user, because their users differ.
//! They get the request itself, and may refuse it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{BrokerUsers, GetBrokerUsers, GetUser, PutUser, Request, User, UserRole};
use tokio::time::timeout;

use crate::call::Call;
use crate::fan_out::FanOut;

const PATIENCE: Duration = Duration::from_secs(1);

/// Returns the broker groups that have the user of a creation already, or that would lose their last super user.
pub(super) async fn judging_alone(
    FanOut { brokers, directory, .. }: &FanOut<'_>,
    request: &Request,
) -> BTreeSet<String> {
    let demotes =
        |put: &PutUser| put.enabled == Some(false) || put.role.is_some_and(|role| role != UserRole::Own);
    let (name, creates) = match request {
        _ if directory.addresses.len() < 2 => return BTreeSet::new(),
        Request::DeleteUser(old) if !old.force => (&old.name, false),
        Request::PutUser(put) if put.create || !put.force && demotes(put) => (&put.name, put.create),
        _ => return BTreeSet::new(),
    };
    let is_super = |user: &User| user.is_enabled && user.role == UserRole::Own;
    let ask = async |broker: &str| {
        let user: User = brokers
            .call(directory, broker, &Call::of(GetUser { name: name.clone(), ..GetUser::default() }))
            .await
            .ok()?;
        let is_alone = creates
            || is_super(&user) && {
                let all: BrokerUsers = brokers
                    .call(directory, broker, &Call::of(GetBrokerUsers { broker: broker.to_owned() }))
                    .await
                    .ok()?;
                all.users.into_iter().filter(is_super).count() == 1
            };
        is_alone.then(|| broker.to_owned())
    };
    let answers = join_all(directory.addresses.keys().map(|broker| timeout(PATIENCE, ask(broker)))).await;
    answers.into_iter().flatten().flatten().collect()
}
