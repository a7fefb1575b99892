//! Divides the budgets of a process, and the time of its network threads, among those who use them.
//!
//! Each [`Holder`] has an [`Account`], and everything that it takes is a [`Claim`] on that account. Anybody
//! may take from a budget up to its limit. Above it, [`is_within_share`] refuses the largest holders first.

use std::net::IpAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_access::Principal;
use raftmq_world::hash::HashMap;
use tokio::sync::Semaphore;

use crate::limits::{GRPC_CALLS_MAX, JOBS_PER_HOLDER_MAX, Limits, is_within_share, with_reserves};
use crate::network::gauge::Gauge;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Budget {
    /// The memory of answers that clients have not read yet. Slices of the log take none.
    Output,
    /// The bytes of requests that are arriving, and of gRPC requests until they are answered.
    Input,
    /// The bytes of sends and forwarded requests that are not answered yet.
    InFlight,
    HeldPulls,
    WaitingReceives,
    GrpcCalls,
    Connections,
}

impl Budget {
    /// The label of each variant in the metrics, in the same order.
    const LABELS: [&str; 7] = [
        "output_bytes",
        "input_bytes",
        "in_flight_bytes",
        "held_pulls",
        "waiting_receives",
        "grpc_calls",
        "connections",
    ];
}

type PerBudget<T> = [T; Budget::LABELS.len()];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Holder {
    /// All callers that have to log in and have not. They get half of a budget at most.
    Strangers,
    /// The callers at an address that need no login.
    Address(IpAddr),
    User(String),
    /// A super user or a node. These have a reserve of their own.
    Operator(String),
}

impl Holder {
    pub(crate) fn of(principal: &Principal, address: IpAddr) -> Self {
        match principal {
            Principal::TrustedAddress => Self::Address(address),
            Principal::User(user) if !user.is_super => Self::User(user.name.clone()),
            operator => Self::Operator(operator.name().to_owned()),
        }
    }
}

/// The state of one budget of the process.
#[derive(Debug)]
pub struct BudgetUsage {
    pub budget: &'static str,
    pub used: usize,
    pub limit: usize,
}

/// The budgets of a process.
pub(crate) struct Shares {
    limits: PerBudget<usize>,
    used: PerBudget<Gauge>,
    accounts: Mutex<HashMap<Holder, Weak<Account>>>,
    turn: tokio::sync::Mutex<()>,
}

impl Shares {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            limits: [
                limits.output_bytes,
                limits.input_bytes,
                limits.bytes_in_flight,
                limits.group.held_pulls,
                limits.group.held_pulls,
                GRPC_CALLS_MAX,
                limits.connections,
            ],
            used: PerBudget::default(),
            accounts: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the account of a holder, which lasts as long as a connection or a claim has it.
    pub(crate) fn account(self: &Arc<Self>, holder: Holder) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        accounts.get(&holder).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Arc::new(Account {
                shares: self.clone(),
                holder: holder.clone(),
                held: PerBudget::default(),
                output_turn: tokio::sync::Mutex::default(),
                input_turn: tokio::sync::Mutex::default(),
                jobs: Semaphore::new(JOBS_PER_HOLDER_MAX),
            });
            accounts.insert(holder, Arc::downgrade(&account));
            account
        })
    }

    pub(crate) fn used(&self, budget: Budget) -> usize {
        self.used[budget as usize].get()
    }

    pub(crate) fn usage(&self) -> Vec<BudgetUsage> {
        let budgets = Budget::LABELS.into_iter().zip(&self.used).zip(self.limits);
        budgets.map(|((budget, used), limit)| BudgetUsage { budget, used: used.get(), limit }).collect()
    }
}

/// A holder has no share of a budget left.
#[derive(Debug, thiserror::Error)]
#[error(
    "this user or address has used up its share of {budget}, so try again later. With this request, it \
     would hold {held}, and all clients together {used} of {limit}"
)]
pub(crate) struct ShareExceeded {
    budget: &'static str,
    used: usize,
    limit: usize,
    held: usize,
}

/// The amounts that one holder has taken, over all its connections.
pub(crate) struct Account {
    shares: Arc<Shares>,
    holder: Holder,
    held: PerBudget<Gauge>,
    output_turn: tokio::sync::Mutex<()>,
    input_turn: tokio::sync::Mutex<()>,
    jobs: Semaphore,
}

impl Account {
    pub(crate) fn held(&self, budget: Budget) -> usize {
        self.held[budget as usize].get()
    }

    /// Checks that the holder may take `more`. Threads that ask at the same time may each be admitted.
    pub(crate) fn admit(&self, budget: Budget, more: usize) -> Result<(), ShareExceeded> {
        let limit = self.shares.limits[budget as usize];
        let used = self.shares.used(budget) + more;
        let held = self.held(budget) + more;
        let is_admitted = match self.holder {
            Holder::Strangers => held <= limit / 2 && is_within_share(limit, used, held),
            Holder::Address(_) | Holder::User(_) => is_within_share(limit, used, held),
            Holder::Operator(_) => used <= limit || used + held <= with_reserves(limit),
        };
        if is_admitted {
            return Ok(());
        }
        Err(ShareExceeded { budget: Budget::LABELS[budget as usize], used, limit, held })
    }

    pub(crate) fn try_claim(self: &Arc<Self>, budget: Budget, amount: usize) -> Result<Claim, ShareExceeded> {
        self.admit(budget, amount).map(|()| self.claim(budget, amount))
    }

    /// Counts an amount without a check.
    pub(crate) fn claim(self: &Arc<Self>, budget: Budget, amount: usize) -> Claim {
        let mut claim = Claim { account: self.clone(), budget, amount: 0 };
        claim.grow(amount);
        claim
    }

    /// Waits until the holder may copy, encrypt or write one large piece.
    ///
    /// Between two turns, the runtime polls its sockets and timers and runs the other tasks. So a heartbeat
    /// waits for one piece, however many connections have one. Holders take turns alternately.
    pub(crate) async fn wait_for_turn(&self) {
        self.wait_in_line(&self.output_turn).await;
    }

    /// Like [`Account::wait_for_turn`], for a request. A holder's sends do not wait behind its consumers.
    pub(crate) async fn wait_for_input_turn(&self) {
        self.wait_in_line(&self.input_turn).await;
    }

    async fn wait_in_line(&self, line: &tokio::sync::Mutex<()>) {
        let _first_of_holder = line.lock().await;
        let _first_of_all = self.shares.turn.lock().await;
        tokio::task::yield_now().await;
    }

    /// Runs a job that queues for a background thread. A holder has only a few in that queue.
    pub(crate) async fn run_job<T>(&self, job: impl Future<Output = T>) -> T {
        // The semaphore is never closed, so this cannot fail.
        let _permit = self.jobs.acquire().await;
        job.await
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = self.shares.accounts.lock();
        // The holder may have got a new account meanwhile.
        if accounts.get(&self.holder).is_some_and(|known| known.strong_count() == 0) {
            accounts.remove(&self.holder);
        }
    }
}

/// A part of a budget, which counts for its holder until it is dropped.
pub(crate) struct Claim {
    account: Arc<Account>,
    budget: Budget,
    amount: usize,
}

impl Claim {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn grow(&mut self, amount: usize) {
        if amount > 0 {
            self.amount += amount;
            self.account.held[self.budget as usize].add(amount);
            self.account.shares.used[self.budget as usize].add(amount);
        }
    }

    pub(crate) fn shrink(&mut self, amount: usize) {
        if amount > 0 {
            self.amount -= amount;
            self.account.held[self.budget as usize].sub(amount);
            self.account.shares.used[self.budget as usize].sub(amount);
        }
    }

    pub(crate) fn release(&mut self) {
        self.shrink(self.amount);
    }

    pub(crate) fn move_to(&mut self, account: &Arc<Account>) {
        *self = account.claim(self.budget, self.amount);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.release();
    }
}

/// Returns `bytes` in a form that keeps `guard`, such as a claim, until their last slice is dropped.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct GuardedBytes<G> {
        bytes: Bytes,
        _guard: G,
    }
    impl<G> AsRef<[u8]> for GuardedBytes<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(GuardedBytes { bytes, _guard: guard })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(shares: &Arc<Shares>, holder: Holder) -> Vec<Claim> {
        let account = shares.account(holder);
        std::iter::from_fn(|| account.try_claim(Budget::Input, 1).ok()).collect()
    }

    #[test]
    fn each_holder_leaves_a_part_to_the_next_and_operators_have_their_own() {
        let shares = Shares::new(&Limits { input_bytes: 64, ..Limits::default() });
        assert_eq!(take_all(&shares, Holder::Strangers).len(), 32);
        let users: Vec<_> = (0..6).map(|n| take_all(&shares, Holder::User(n.to_string()))).collect();
        assert_eq!(users.iter().map(Vec::len).collect::<Vec<_>>(), [64, 8, 4, 2, 1, 0]);
        assert_eq!(take_all(&shares, Holder::Operator("root".into())).len(), 8);
        drop(users);
        assert_eq!((shares.used(Budget::Input), shares.accounts.lock().len()), (0, 0));
    }

    #[tokio::test]
    async fn other_tasks_and_holders_run_between_the_turns_of_one_holder() {
        let shares = Shares::new(&Limits::default());
        let turns = Arc::new(Gauge::default());
        let take_turn = |name: &str| {
            let account = shares.account(Holder::User(name.into()));
            let turns = turns.clone();
            tokio::spawn(async move {
                account.wait_for_turn().await;
                turns.add(1)
            })
        };
        (0..500).for_each(|_| drop(take_turn("many")));
        assert!(take_turn("one").await.unwrap() < 10);
        while turns.get() <= 500 {
            let before = turns.get();
            tokio::task::yield_now().await;
            assert!(turns.get() - before <= 2);
        }
    }
}
