//! Transactional producers whose outcomes are computed from the transaction's key, and checks of the resulting log.
//!
//! The producers report some outcomes late or never, so that brokers have to ask for them with transaction checks. In the end
//! every half message must be *decided* (committed or rolled back) exactly once. A committed transaction must have one message
//! and a rolled back one none, even if its outcome was reported twice, late or to an old leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use raftmq_client::{
    Client, ClientConfig, LocalTransactionState, Message, MessageExt, TransactionListener,
    TransactionProducer,
};
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC};
use raftmq_world::Random;

use crate::readback::{QueuePart, read_topic};

/// The producer group of all test producers. Any of them can answer a broker's check, whichever began the transaction.
pub const PRODUCER_GROUP: &str = "buyers";
/// The maximum duration of a simulated local transaction. It can exceed the time after which brokers ask the producer for the
/// outcome.
const LOCAL_TRANSACTION_MS_MAX: u64 = 3000;
/// The longest pause of a producer between two transactions.
const TRANSACTION_PAUSE_MS_MAX: u64 = 100;

/// The transactions that were begun, by key; the value is true once a broker has acknowledged the half message. All producers
/// share the map.
#[derive(Clone, Debug, Default)]
pub struct BegunTransactions(Arc<Mutex<BTreeMap<String, bool>>>);

impl BegunTransactions {
    /// Returns the keys of the transactions that are acknowledged so far.
    pub fn acknowledged_keys(&self) -> Vec<String> {
        let transactions = self.0.lock();
        transactions
            .iter()
            .filter(|(_, is_acknowledged)| **is_acknowledged)
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// Returns true if the transaction with this key is meant to commit. A hash of the key decides: about two in three commit.
fn is_committed(key: &str) -> bool {
    key.bytes().fold(0_u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte)) % 3 != 0
}

fn transaction_state(key: &str) -> LocalTransactionState {
    if is_committed(key) {
        LocalTransactionState::CommitMessage
    } else {
        LocalTransactionState::RollbackMessage
    }
}

/// The listener of a producer, which sometimes answers that it does not know the outcome yet.
struct RandomOutcomeListener {
    random: Random,
}

impl RandomOutcomeListener {
    /// Returns the correct outcome, or `Unknow` once in `unknown_in` calls on average.
    fn random_answer(&self, key: &str, unknown_in: u64) -> LocalTransactionState {
        if self.random.below(unknown_in) == 0 {
            LocalTransactionState::Unknow
        } else {
            transaction_state(key)
        }
    }
}

impl TransactionListener for RandomOutcomeListener {
    type Argument = String;

    async fn execute_local_transaction(&self, _: &Message, _: &str, key: String) -> LocalTransactionState {
        if self.random.below(4) == 0 {
            tokio::time::sleep(Duration::from_millis(self.random.below(LOCAL_TRANSACTION_MS_MAX))).await;
        }
        self.random_answer(&key, 3)
    }

    async fn check_local_transaction(&self, message: MessageExt) -> LocalTransactionState {
        let key = String::from_utf8_lossy(&message.body);
        self.random_answer(&key, 4)
    }
}

/// Begins transactions until `stop` is set. After that, the producer still answers checks until it is dropped.
pub async fn run_transactional_producer(
    client: Client,
    topic: &str,
    random: Random,
    begun: BegunTransactions,
    stop: &AtomicBool,
) {
    let producer =
        TransactionProducer::new(client, PRODUCER_GROUP, RandomOutcomeListener { random: random.clone() });
    let producer = producer.expect("a good name, and the only one of this client");
    while !stop.load(Ordering::Relaxed) {
        let key = format!("{:016x}", random.number());
        begun.0.lock().insert(key.clone(), false);
        let message = Message::new(topic, key.clone());
        if producer.send_message_in_transaction(&message, key.clone()).await.is_ok() {
            begun.0.lock().insert(key, true);
        }
        tokio::time::sleep(Duration::from_millis(random.below(TRANSACTION_PAUSE_MS_MAX))).await;
    }
    std::future::pending::<()>().await;
}

/// The half messages, decisions and committed messages that were read back from one broker group.
#[derive(Debug, Default)]
pub struct LoggedTransactions {
    /// Half messages by queue offset: the physical offset of the record, and the transaction's key.
    half_messages: BTreeMap<i64, (i64, String)>,
    /// The number of times that each half message was decided, by queue offset.
    decided: BTreeMap<i64, u32>,
    /// Messages of committed transactions: the physical offset of the half message, and the transaction's key.
    messages: Vec<(i64, String)>,
    check_limit_reached: usize,
}

impl LoggedTransactions {
    /// Reads the transactions of one broker group. Op messages are read before half messages, so that every half message that
    /// they list is found even while producers are still running.
    ///
    /// # Errors
    /// A queue cannot be read.
    pub async fn read(config: &ClientConfig, broker_name: &str, topic: &str, queues: u32) -> Result<Self> {
        let read = |topic, queues| read_all(config, broker_name, topic, queues);
        let text = |message: &MessageExt| String::from_utf8_lossy(&message.body).into_owned();
        let mut logged = Self::default();
        for message in read(TRANS_OP_HALF_TOPIC, 1).await? {
            let list = if message.tags() == Some("d") { text(&message) } else { String::new() };
            for offset in list.split(',').filter_map(|offset| offset.parse().ok()) {
                *logged.decided.entry(offset).or_default() += 1;
            }
        }
        let messages = read(topic, queues).await?;
        logged.messages = messages.iter().map(|m| (m.prepared_transaction_offset, text(m))).collect();
        for half in read(TRANS_HALF_TOPIC, 1).await? {
            logged.half_messages.insert(half.queue_offset, (half.physical_offset, text(&half)));
        }
        logged.check_limit_reached = read(TRANS_CHECK_MAX_TIME_TOPIC, 1).await?.len();
        Ok(logged)
    }

    /// Returns the number of undecided half messages.
    pub fn undecided_count(&self) -> usize {
        self.half_messages.keys().filter(|offset| !self.decided.contains_key(offset)).count()
    }

    /// Returns a description of each inconsistency in the log. If `may_expire` is true, a reference to a missing half message is
    /// allowed, because a half message expires before its op message and its committed message.
    pub fn violations(&self, may_expire: bool) -> Vec<String> {
        let mut violations = Vec::new();
        for (offset, times) in self.decided.iter().filter(|(_, times)| **times > 1) {
            violations.push(format!("half message {offset} was decided {times} times"));
        }
        let is_unknown = |offset: &&i64| !may_expire && !self.half_messages.contains_key(*offset);
        for offset in self.decided.keys().filter(is_unknown) {
            violations.push(format!("half message {offset} was decided but does not exist"));
        }
        let mut committed: BTreeMap<i64, u32> = BTreeMap::new();
        for (half, key) in &self.messages {
            *committed.entry(*half).or_default() += 1;
            if !is_committed(key) {
                violations.push(format!("transaction {key} was delivered although it is rolled back"));
            }
        }
        for (offset, (physical_offset, key)) in &self.half_messages {
            let times = committed.remove(physical_offset).unwrap_or(0);
            let expected = u32::from(is_committed(key) && self.decided.contains_key(offset));
            if times != expected {
                violations
                    .push(format!("transaction {key} was delivered {times} times, {expected} expected"));
            }
        }
        for half in committed.into_keys().filter(|_| !may_expire) {
            violations.push(format!("a message refers to the half message at {half}, which does not exist"));
        }
        if self.check_limit_reached > 0 {
            violations.push(format!("{} transactions reached the limit of checks", self.check_limit_reached));
        }
        violations
    }

    /// Returns the keys of all logged transactions.
    fn keys(&self) -> impl Iterator<Item = &str> {
        self.half_messages.values().map(|(_, key)| key.as_str())
    }
}

async fn read_all(
    config: &ClientConfig,
    broker_name: &str,
    topic: &str,
    queues: u32,
) -> Result<Vec<MessageExt>> {
    let mut all = Vec::new();
    let visit = |part| {
        if let QueuePart::Messages { messages, .. } = part {
            all.extend(messages);
        }
        Ok(())
    };
    read_topic(config.clone(), broker_name, topic, queues, visit).await?;
    Ok(all)
}

/// Returns descriptions of the transactions that were acknowledged before the logs were read, and that no log contains.
pub fn lost_transactions(acknowledged: &[String], logged: &[LoggedTransactions]) -> Vec<String> {
    let logged_keys: BTreeSet<_> = logged.iter().flat_map(LoggedTransactions::keys).collect();
    let lost = acknowledged.iter().filter(|key| !logged_keys.contains(key.as_str()));
    lost.map(|key| format!("transaction {key} was acknowledged and is lost")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a message key whose transaction is committed if `commits` is true, and rolled back otherwise.
    fn key_with_outcome(commits: bool) -> String {
        (0..).map(|n| format!("key {n}")).find(|key| is_committed(key) == commits).unwrap()
    }

    #[test]
    fn inconsistent_log_is_reported() {
        let good = || LoggedTransactions {
            half_messages: [
                (0, (100, key_with_outcome(true))),
                (1, (200, key_with_outcome(false))),
                (2, (300, key_with_outcome(true))),
            ]
            .into(),
            decided: [(0, 1), (1, 1)].into(),
            messages: vec![(100, key_with_outcome(true))],
            check_limit_reached: 0,
        };
        assert_eq!((good().violations(false), good().undecided_count()), (Vec::new(), 1));
        type LogChange = fn(&mut LoggedTransactions);
        let changes: [(LogChange, &str); 7] = [
            (|logged| logged.decided.extend([(0, 2)]), "decided 2 times"),
            (|logged| logged.decided.extend([(7, 1)]), "does not exist"),
            (|logged| logged.messages.push((100, key_with_outcome(true))), "delivered 2 times"),
            (|logged| logged.messages.clear(), "delivered 0 times"),
            (|logged| logged.messages.push((200, key_with_outcome(false))), "although it is rolled back"),
            (|logged| logged.messages.push((300, key_with_outcome(true))), "delivered 1 times, 0 expected"),
            (|logged| logged.check_limit_reached = 1, "limit of checks"),
        ];
        for (change, what) in changes {
            let mut logged = good();
            change(&mut logged);
            let violations = logged.violations(false);
            assert!(violations.iter().any(|breach| breach.contains(what)), "{what}: {violations:?}");
        }
        let begun = BegunTransactions::default();
        begun.0.lock().extend([
            (key_with_outcome(true), true),
            ("other".to_owned(), true),
            ("failed".to_owned(), false),
        ]);
        let lost = lost_transactions(&begun.acknowledged_keys(), &[good()]);
        assert!(lost.len() == 1 && lost[0].contains("other"), "{lost:?}");
    }
}
