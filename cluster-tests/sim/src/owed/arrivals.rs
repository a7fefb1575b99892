//! Reads the queue to which delayed and transactional messages go, and compares it with what was sent.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use raftmq_message::RecordIter;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::PullResponse;

use super::consumer::pull_request;
use super::event::Event;
use super::session::{Session, TOOL, number_in};
use super::step::Filter;
use crate::promise::Promise;

/// The messages go to the first queue of this topic.
pub(super) const ARRIVAL_TOPIC: usize = 1;
/// Members take clocks for equal that differ by a second and a round trip.
pub(super) const CLOCK_PRECISION_MS: i64 = 1500;

#[derive(Default)]
pub(super) struct Arrivals {
    /// The due time of each message that has yet to arrive.
    pub(super) awaited: BTreeMap<usize, i64>,
    pub(super) arrived: BTreeSet<usize>,
    pub(super) may_be_early: bool,
    withdrawn: BTreeSet<usize>,
    next_offset: i64,
    /// The number of messages that expired before they were read.
    unread: usize,
}

impl Arrivals {
    pub(super) fn note(&mut self, time_ms: i64, event: &Event) {
        match *event {
            Event::Sent { message, topic: ARRIVAL_TOPIC, due_ms: Some(due_ms) } => {
                self.awaited.insert(message, due_ms);
            }
            Event::Committed { message } => drop(self.awaited.insert(message, time_ms)),
            Event::Withdrawn { message } => {
                self.awaited.remove(&message);
                self.withdrawn.insert(message);
            }
            _ => {}
        }
    }

    /// Reads the new messages, as far as the group answers.
    pub(super) async fn read(&mut self, session: &mut Session) -> Result<()> {
        let group = session.names.group(0);
        let topic = session.names.topic(ARRIVAL_TOPIC);
        loop {
            let request = pull_request(&group, (&topic, 0), self.next_offset, 32, Filter::All);
            let Ok(answer) = session.call(TOOL, request).await else {
                session.disconnect(TOOL);
                return Ok(());
            };
            if !matches!(answer.code, response::SUCCESS | response::PULL_OFFSET_MOVED) {
                return Ok(());
            }
            let next_offset = PullResponse::decode(&answer)?.next_begin_offset;
            ensure!(next_offset > self.next_offset, "a queue has shrunk to {next_offset} messages");
            self.unread += (next_offset - self.next_offset) as usize;
            self.next_offset = next_offset;
            for record in RecordIter::new(&answer.body) {
                self.unread -= 1;
                self.check_arrival(number_in(record?.body())?, session.now_ms())?;
            }
        }
    }

    fn check_arrival(&mut self, message: usize, now_ms: i64) -> Result<()> {
        let breach = |what: &str| Promise::Delayed.broken(format!("message {message} arrives {what}"));
        let early_ms = self.awaited.remove(&message).map_or(0, |due_ms| due_ms - now_ms);
        ensure!(self.may_be_early || early_ms <= CLOCK_PRECISION_MS, breach(&format!("{early_ms} ms early")));
        ensure!(self.arrived.insert(message), breach("twice"));
        ensure!(!self.withdrawn.contains(&message), breach("after its recall or rollback"));
        Ok(())
    }

    /// Fails unless all messages have arrived that were due at this time.
    pub(super) fn require_due(&self, time_ms: i64) -> Result<()> {
        let missing: Vec<_> = self.awaited.keys().filter(|own| self.awaited[own] <= time_ms).collect();
        ensure!(
            missing.len() <= self.unread,
            Promise::Delayed.broken(format!(
                "{} messages have arrived, and {} due ones have not, such as {}",
                self.next_offset,
                missing.len() - self.unread,
                missing[0]
            ))
        );
        Ok(())
    }
}
