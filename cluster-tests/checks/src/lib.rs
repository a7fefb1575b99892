//! Workloads and checkers for real and simulated clusters. The workloads record the messages that were acknowledged, and the
//! checkers compare them with the messages that the cluster has stored and delivered.
//!
//! | module | content |
//! |---|---|
//! | [`sequential_producer`] | a producer with one message in flight, which records the outcome of every send attempt |
//! | [`history`], [`body`] | the recorded messages and acknowledgements; the content of test messages |
//! | [`deliveries`], [`listener`] | a log of deliveries to consumers; a listener that writes it |
//! | [`checker`] | pure functions that compare the history with stored and delivered messages |
//! | [`readback`] | reads all messages of a topic |
//! | [`frames`] | reads the frame headers in the members' commit logs |
//! | [`ack_gap_monitor`] | the longest time without an acknowledgement |
//! | [`topic_recreation`] | deletes and recreates a topic repeatedly |
//! | [`transactions`] | transactional producers that commit or roll back late, or never |
//! | [`pop`] | consumers that pop, producers that recall, and their checker |
//! | `leader_calls` | single requests to the leader |
//! | [`rng`] | random numbers from a seed |
//!
//! The checkers do not depend on the way in which the messages were sent, nor on the faults that happened meanwhile.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        clippy::disallowed_types,
        reason = "tests use the operating system directly"
    )
)]

pub mod ack_gap_monitor;
pub mod body;
pub mod checker;
pub mod deliveries;
pub mod frames;
pub mod history;
mod leader_calls;
pub mod listener;
pub mod pop;
pub mod readback;
pub mod rng;
pub mod sequential_producer;
pub mod topic_recreation;
pub mod transactions;
