//! Pulls and receives of either protocol, which may wait for messages only within their user's share.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::consume::pop::{Popped, Receive};
use raftmq_broker::consume::pull::{PullAction, PullOutcome, PullRequest, PullResponder};
use raftmq_broker::{Error, LimitReached};

use super::group_context::GroupContext;
use crate::network::shares::{Account, Budget};

/// Answers or holds a pull of either protocol. If its holder has too many held, it has to try again later.
pub(crate) async fn pull_within_share(
    context: &GroupContext,
    account: &Account,
    mut pull: PullRequest<'_>,
    before_waiting: impl FnMut(),
    waiter: impl FnOnce() -> Box<dyn PullResponder>,
) -> Result<(PullOutcome, usize), Error> {
    let service = context.broker.pull_service();
    let is_turned_away = !pull.hold.is_zero() && account.admit(Budget::HeldPulls, 1).is_err();
    if is_turned_away {
        pull.hold = Duration::ZERO;
    }
    let (mut outcome, work) = service.handle_pull(&pull, before_waiting, waiter).await?;
    if let PullOutcome::Answered(result) = &mut outcome
        && is_turned_away
        && result.action == PullAction::NotFound
    {
        result.action = PullAction::RetryLater;
    }
    Ok((outcome, work))
}

/// Runs a receive of either protocol, unless its holder has too many waiting.
pub(crate) async fn receive_within_share(
    context: &GroupContext,
    account: &Arc<Account>,
    receive: Receive,
) -> Result<Option<Popped>, Error> {
    let claimed = account.try_claim(Budget::WaitingReceives, 1);
    let _claim =
        claimed.map_err(|_| LimitReached::WaitingReceives(context.process.limits.group.held_pulls))?;
    context.broker.pop_service().receive(receive).await
}
