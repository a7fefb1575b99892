//! Chooses the values for the fields of a request.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_checks::rng::Rng;

use super::client::Attempt;

/// Each row gets at most this many requests with random values in all fields.
const RANDOM_ATTEMPTS: usize = 8;

/// The meaning of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Topic,
    Group,
    /// A topic that the request may change or delete. A's other requests do not need it.
    ScratchTopic,
    ScratchGroup,
    /// The topic and the group of a request about lite topics.
    Parent,
    LiteGroup,
    ClientId,
    PhysicalOffset,
    /// An offset message id, or a unique key.
    MessageId,
    Properties,
    /// The time of a delivery, which is the secret part of a receipt.
    PopTime,
    RecallHandle,
    Cursor,
    /// A field whose meaning this test does not know.
    Unknown,
}

/// The values of each kind. The first one is harmless, and the others aim at B.
pub(super) type Values = BTreeMap<Kind, Vec<String>>;

/// The requests for one row of a protocol's table. The first one has the first value in each field.
pub(super) struct Row {
    pub(super) name: String,
    pub(super) attempts: Vec<Attempt>,
}

pub(super) struct Chooser {
    values: Values,
    rng: Rng,
    /// The choice for each field of the request that is being built.
    plan: Vec<usize>,
    /// The number of alternatives of each field that this request has so far.
    counts: Vec<usize>,
}

impl Chooser {
    pub(super) fn new(values: Values, seed: u64) -> Self {
        Self { values, rng: Rng::new(seed), plan: Vec::new(), counts: Vec::new() }
    }

    pub(super) fn values_of(&self, kind: Kind) -> Vec<String> {
        self.values[&kind].clone()
    }

    pub(super) fn value(&mut self, kind: Kind) -> String {
        self.one_of(&self.values_of(kind))
    }

    pub(super) fn one_of<T: Clone>(&mut self, alternatives: &[T]) -> T {
        let choice = self.plan.get(self.counts.len()).copied().unwrap_or(0);
        self.counts.push(alternatives.len());
        alternatives[choice].clone()
    }

    /// Builds a request for each value of each field, and some with random values in all fields. `build` has
    /// to ask for the same fields each time.
    pub(super) fn row(&mut self, name: String, build: impl Fn(&mut Self) -> Attempt) -> Row {
        let follow = |chooser: &mut Self, plan| {
            chooser.plan = plan;
            chooser.counts.clear();
            build(chooser)
        };
        follow(self, Vec::new());
        let mut plans = BTreeSet::<Vec<usize>>::new();
        for (field, count) in self.counts.iter().enumerate() {
            for choice in 0..*count {
                let mut plan = vec![0; self.counts.len()];
                plan[field] = choice;
                plans.insert(plan);
            }
        }
        for _ in 0..RANDOM_ATTEMPTS {
            plans.insert(self.counts.iter().map(|count| self.rng.below(*count as u64) as usize).collect());
        }
        Row { name, attempts: plans.into_iter().map(|plan| follow(self, plan)).collect() }
    }
}
