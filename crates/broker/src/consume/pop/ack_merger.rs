//! Merges consecutive acknowledgements in one queue into one command. Clients acknowledge each message separately, and every
//! member pays for each command.
//!
//! A command has only one outcome, so an acknowledgement is merged only if it will have its effect.

use raftmq_world::hash::HashSet;

use super::plan::RoundPlan;
use crate::state::{PopCommand, QueueLeases, Receipt};

/// Adds the settlements of one round to its plan.
pub(super) struct AckMerger {
    /// False if an open round or another kind of settlement may change the applied leases first.
    knows_leases: bool,
    /// The deliveries that the round acknowledges so far, each with its queue id.
    acknowledged: HashSet<(u32, Receipt)>,
    /// The index of the last command whose receipts are all valid.
    valid_command: Option<usize>,
}

impl AckMerger {
    pub(super) fn new(round: &RoundPlan) -> Self {
        Self {
            knows_leases: round.changed_earlier.is_empty(),
            acknowledged: HashSet::default(),
            valid_command: None,
        }
    }

    /// Returns the index of the command that has the outcome of `command`. `leases` are those of its queue, if it may be merged.
    pub(super) fn push(
        &mut self,
        round: &mut RoundPlan,
        command: PopCommand,
        leases: Option<&QueueLeases>,
    ) -> usize {
        self.knows_leases &= matches!(command, PopCommand::Acknowledge { .. } | PopCommand::Postpone { .. });
        let PopCommand::Acknowledge { queue, receipts } = &command else { return round.push(command) };
        let Some(leases) = leases.filter(|_| self.knows_leases) else { return round.push(command) };
        let mut is_valid = true;
        for receipt in receipts {
            is_valid &=
                self.acknowledged.insert((queue.queue_id, *receipt)) && leases.terms_of(*receipt).is_some();
        }
        if !is_valid {
            return round.push(command);
        }
        match self.valid_command {
            Some(last) if last + 1 == round.commands.len() && round.extend_last(queue, receipts) => last,
            _ => *self.valid_command.insert(round.push(command)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{LeaseTerms, PopQueue};

    fn ack(group: &str, offset: u64, popped_ms: i64) -> PopCommand {
        let queue = PopQueue { group: group.into(), topic: "T".into(), queue_id: 0 };
        PopCommand::Acknowledge { queue, receipts: vec![Receipt { offset, popped_ms }] }
    }

    /// The offsets 0 to 9 are in flight since the time 7.
    fn indexes(round: &mut RoundPlan, commands: Vec<PopCommand>) -> Vec<usize> {
        let mut leases = QueueLeases::default();
        for offset in 0..10 {
            leases.insert(offset, LeaseTerms { popped_ms: 7, ..LeaseTerms::default() });
        }
        let mut merger = AckMerger::new(round);
        commands.into_iter().map(|command| merger.push(round, command, Some(&leases))).collect()
    }

    #[test]
    fn repeated_late_or_foreign_acknowledgement_keeps_its_own_outcome() {
        for odd in [ack("G", 1, 7), ack("G", 5, 6), ack("G", 10, 7), ack("H", 5, 7)] {
            let mut round = RoundPlan::new(0, 1 << 20);
            let commands = vec![ack("G", 0, 7), ack("G", 1, 7), odd, ack("G", 2, 7), ack("G", 3, 7)];
            assert_eq!(indexes(&mut round, commands), [0, 0, 1, 2, 2]);
            let PopCommand::Acknowledge { receipts, .. } = &round.commands[2] else { panic!() };
            assert_eq!(Vec::from_iter(receipts.iter().map(|receipt| receipt.offset)), [2, 3]);
        }
    }

    #[test]
    fn nothing_is_merged_while_the_leases_may_change() {
        let seek = PopCommand::Seek { group: "G".into(), topic: "T".into(), offsets: vec![(0, 1)] };
        assert_eq!(
            indexes(&mut RoundPlan::new(0, 1 << 20), vec![seek, ack("G", 0, 7), ack("G", 1, 7)]),
            [0, 1, 2]
        );
        let mut behind_another = RoundPlan::new(0, 1 << 20);
        behind_another.changed_earlier.push(Default::default());
        assert_eq!(indexes(&mut behind_another, vec![ack("G", 0, 7), ack("G", 1, 7)]), [0, 1]);
    }
}
