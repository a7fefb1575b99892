//! Chooses the queues of a consumer that lets the broker assign them. The results equal those of RocketMQ's broker, so a topic may
//! be on brokers of both kinds.

use std::collections::BTreeSet;

/// The strategies that RocketMQ's broker has.
#[derive(Clone, Copy, Debug)]
pub enum Strategy {
    /// Each consumer gets consecutive queues.
    Ranges,
    /// The queues are dealt to the consumers in turn.
    Circle,
}

impl Strategy {
    pub fn named(name: &str) -> Option<Self> {
        match name {
            "AVG" => Some(Self::Ranges),
            "AVG_BY_CIRCLE" => Some(Self::Circle),
            _ => None,
        }
    }

    /// Returns the positions of the queues of the consumer at position `consumer`, in the sorted lists of both.
    pub fn share(self, consumer: usize, consumers: usize, queues: usize) -> BTreeSet<usize> {
        let each = queues / consumers;
        let rest = queues % consumers;
        match self {
            Self::Ranges => {
                (consumer * each + consumer.min(rest)..).take(each + usize::from(consumer < rest)).collect()
            }
            Self::Circle => (consumer..queues).step_by(consumers).collect(),
        }
    }

    /// Like [`share`](Self::share), for a consumer that also pops the queues of the next `shared_with` consumers. Returns `None`
    /// if it pops all queues.
    pub fn pop_share(
        self,
        consumer: usize,
        consumers: usize,
        queues: usize,
        shared_with: i32,
    ) -> Option<BTreeSet<usize>> {
        let others = usize::try_from(shared_with)
            .ok()
            .filter(|others| (1..consumers - 1).contains(others) && queues > 0)?;
        if consumers > queues {
            return Some([consumer % queues].into());
        }
        Some(
            (consumer..=consumer + others)
                .flat_map(|at| self.share(at % consumers, consumers, queues))
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_is_pulled_by_one_consumer() {
        for (strategy, consumers, queues) in [
            (Strategy::Ranges, 3, 8),
            (Strategy::Circle, 3, 8),
            (Strategy::Ranges, 5, 2),
            (Strategy::Circle, 2, 0),
        ] {
            let mut all: Vec<_> =
                (0..consumers).flat_map(|consumer| strategy.share(consumer, consumers, queues)).collect();
            all.sort_unstable();
            assert_eq!(all, Vec::from_iter(0..queues));
        }
        assert_eq!(
            [Strategy::Ranges, Strategy::Circle].map(|strategy| strategy.share(1, 3, 8)),
            [[3, 4, 5].into(), [1, 4, 7].into()]
        );
    }

    #[test]
    fn popping_consumers_share_queues_with_their_neighbours() {
        assert_eq!(Strategy::Ranges.pop_share(3, 4, 8, 1), Some([0, 1, 6, 7].into()));
        assert_eq!(Strategy::Ranges.pop_share(3, 4, 2, 1), Some([1].into()));
        assert_eq!(
            [-1, 0, 3].map(|shared_with| Strategy::Ranges.pop_share(3, 4, 8, shared_with)),
            [None, None, None]
        );
    }
}
