//! Asks the broker groups for what the overview compares: their definitions, and the changes that they have missed.

use std::time::Duration;

use futures_util::future::{join, join_all};
use raftmq_api::tr;
use raftmq_api::{Broker, Finding, Problem, ProblemKind};
use raftmq_cluster::call::Call;
use raftmq_cluster::fan_out::FanOut;
use tokio::time::timeout;

use crate::definitions::{self, Definitions};

/// The overview waits this long for a broker group that had a leader a moment ago.
const PATIENCE: Duration = Duration::from_secs(1);

/// Compares the broker groups that have a leader. The overview names the others anyway, and must not wait for them.
pub(super) async fn findings(fan_out: &FanOut<'_>, brokers: &[Broker]) -> Vec<Finding> {
    if brokers.len() < 2 {
        return Vec::new();
    }
    let with_leader = brokers.iter().filter(|broker| broker.leader.is_some());
    let names: Vec<_> = with_leader.map(|broker| broker.name.as_str()).collect();
    let ask = async |name: &str| {
        let answer = fan_out.brokers.call::<Definitions>(&fan_out.directory, name, &Call::Definitions);
        Some((name.to_owned(), answer_or_warning(fan_out, answer).await?))
    };
    let answers = join_all(names.iter().map(|name| ask(name)));
    let (answers, missed) =
        join(answers, answer_or_warning(fan_out, raftmq_cluster::behind_findings(fan_out, &names))).await;
    let answers: Vec<_> = answers.into_iter().flatten().collect();
    [missed.unwrap_or_default(), definitions::findings(&answers)].concat()
}

/// A missing answer must not look as if the broker groups were equal.
async fn answer_or_warning<T>(
    fan_out: &FanOut<'_>,
    answer: impl Future<Output = Result<T, Problem>>,
) -> Option<T> {
    match timeout(PATIENCE, answer).await {
        Ok(Ok(answer)) => return Some(answer),
        // A member of an earlier release does not know the question, and asking again does not help.
        Ok(Err(problem)) if problem.kind == ProblemKind::Refused => {}
        _ => fan_out.warn(tr!("answer-comparison-incomplete")),
    }
    None
}
