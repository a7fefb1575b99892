//! Runs many cases in parallel, and repeats those with differences to confirm them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;

use crate::cases::Case;
use crate::catalog::Catalog;
use crate::compare::{AcceptedDifference, Verdict, judge};
use crate::report::{Findings, difference_kind};
use crate::script::CaseNames;
use crate::session::{SentRequest, Session, TargetBroker};

/// When a case is repeated to confirm a difference, its `wait` steps take this many times as long, so that a broker that is
/// merely slow does not count as different.
const CONFIRM_SLOWNESS: u32 = 4;
/// The number of cases between two progress reports.
const CASES_PER_REPORT: usize = 1000;
/// The number of cases that are repeated in parallel. This number is low, so that the brokers are not busy.
const CONFIRM_WORKERS: usize = 40;
/// Runs test cases against a set of brokers.
pub struct Runner<'a> {
    pub catalog: &'a Catalog,
    /// The tested brokers: RaftMQ first, and then the Java brokers from the newest version to the oldest.
    pub targets: &'a [TargetBroker],
    pub accepted: &'a [AcceptedDifference],
    run: u32,
    next: AtomicU32,
}

/// The results of a run.
#[derive(Debug, Default)]
pub struct RunTotals {
    /// The number of cases that ran.
    pub cases: usize,
    /// The number of requests to each broker.
    pub requests: usize,
    /// How often each entry of [`Runner::accepted`], the list of known and intended differences, was matched.
    pub accepted: Vec<usize>,
    /// The differences that match no entry of that list.
    pub faults: Findings,
    /// The places where RaftMQ differs from the newest Java broker, but replies like an older one.
    pub matches_older: Findings,
    /// The last error that prevented a case from running.
    pub last_error: Option<String>,
}

impl RunTotals {
    /// Adds a case's result to the totals. `accepted` is the length of the list of accepted differences.
    fn add_verdict(&mut self, case: &Case, verdict: &Verdict, accepted: usize) {
        self.cases += 1;
        self.requests += verdict.requests;
        self.accepted.resize(accepted, 0);
        verdict.accepted.iter().for_each(|at| self.accepted[*at] += 1);
        verdict.faults.iter().for_each(|difference| self.faults.add(case, difference));
        verdict.matches_older.iter().for_each(|difference| self.matches_older.add(case, difference));
    }
}

impl<'a> Runner<'a> {
    /// Creates a runner. The current time becomes part of the names of all topics and groups, so that each run has its own names.
    pub fn new(
        catalog: &'a Catalog,
        targets: &'a [TargetBroker],
        accepted: &'a [AcceptedDifference],
    ) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { catalog, targets, accepted, run: (since.as_secs() % 10_000) as u32, next: AtomicU32::new(1) }
    }

    /// Runs one case, with its `wait` steps taking `slowness` times as long. Returns the topic, group and client names that it
    /// used, and its requests with their replies.
    pub fn run_case(&self, case: &Case, slowness: u32) -> Result<(CaseNames, Vec<SentRequest>)> {
        let names = CaseNames::new(self.run, self.next.fetch_add(1, Ordering::Relaxed));
        let sent = Session::new(self.catalog, self.targets, names.clone()).run_case(case, slowness)?;
        Ok((names, sent))
    }

    /// Runs a case, with its `wait` steps taking `slowness` times as long, and compares the servers' replies.
    fn run_and_judge(&self, case: &Case, slowness: u32) -> Result<Verdict> {
        let (names, sent) = self.run_case(case, slowness)?;
        Ok(judge(case, &sent, &names, self.accepted))
    }

    /// Runs `case(number)` for each of `numbers`, `workers` at a time, and adds the results to `totals`. If a case hits a failed
    /// Java broker or a connection error, its result is discarded and no further case starts. Returns the numbers of the
    /// discarded and unstarted cases. `report_progress` regularly gets the totals so far, so that an interrupted run still leaves
    /// results.
    pub fn run_cases(
        &self,
        numbers: &[usize],
        workers: usize,
        case: impl Fn(usize) -> Case + Sync,
        report_progress: impl Fn(&RunTotals) + Sync,
        totals: &mut RunTotals,
    ) -> Vec<usize> {
        let (totals, left) = (Mutex::new(totals), Mutex::new(Vec::new()));
        let pauses = |at: usize| case(numbers[at]).pause_s() > 0;
        for_each_parallel(workers, numbers.len(), pauses, |at| {
            let leave = || lock(&left).push(numbers[at]);
            if !lock(&left).is_empty() {
                return leave();
            }
            let case = case(numbers[at]);
            match self.run_and_judge(&case, 1) {
                Ok(verdict) if !verdict.has_failed_broker => {
                    let mut totals = lock(&totals);
                    totals.add_verdict(&case, &verdict, self.accepted.len());
                    if totals.cases.is_multiple_of(CASES_PER_REPORT) {
                        report_progress(&totals);
                    }
                }
                Ok(_) => leave(),
                Err(error) => {
                    lock(&totals).last_error = Some(format!("{}: {error:#}", case.id));
                    leave();
                }
            }
        });
        left.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Repeats one case for each kind of difference, more slowly and under less load, and marks the kind as confirmed if it
    /// occurs again. A difference that does not recur is attributed to the load, not to the brokers.
    pub fn confirm_differences(&self, totals: &mut RunTotals) {
        let groups: Vec<_> =
            totals.faults.groups.iter().map(|(group, found)| (group.clone(), found.case.clone())).collect();
        let seen = Mutex::new(Vec::new());
        let pauses = |number: usize| groups[number].1.pause_s() > 0;
        for_each_parallel(CONFIRM_WORKERS, groups.len(), pauses, |number| {
            let (wanted, case) = &groups[number];
            let Ok(verdict) = self.run_and_judge(case, CONFIRM_SLOWNESS) else { return };
            if verdict.faults.iter().any(|difference| difference_kind(difference) == *wanted) {
                lock(&seen).push(wanted.clone());
            }
        });
        for group in lock(&seen).iter() {
            if let Some(found) = totals.faults.groups.get_mut(group) {
                found.confirmed = true;
            }
        }
    }
}

/// Calls `work` with every number below `count`, `workers` at a time. The numbers for which `pauses` returns true stand for cases
/// that mostly wait, so each of them gets its own thread and starts at once.
pub fn for_each_parallel(
    workers: usize,
    count: usize,
    pauses: impl Fn(usize) -> bool,
    work: impl Fn(usize) + Sync,
) {
    let (pausing, others): (Vec<_>, Vec<_>) = (0..count).partition(|number| pauses(*number));
    let (work, next) = (&work, AtomicUsize::new(0));
    let all = || {
        while let Some(number) = others.get(next.fetch_add(1, Ordering::Relaxed)) {
            work(*number);
        }
    };
    std::thread::scope(|scope| {
        for number in pausing {
            scope.spawn(move || work(number));
        }
        for _ in 0..workers {
            scope.spawn(all);
        }
    });
}

/// Locks a mutex and ignores poisoning, as the panic that caused it ends the run anyway.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn cases_with_pauses_run_in_parallel() {
        const PAUSING_CASES: usize = 3;
        let (all_pausing, done) = (Barrier::new(PAUSING_CASES), AtomicUsize::new(0));
        let work = |number: usize| {
            if number < PAUSING_CASES {
                all_pausing.wait();
            }
            done.fetch_add(1, Ordering::Relaxed);
        };
        for_each_parallel(1, 5, |number| number < PAUSING_CASES, work);
        assert_eq!(done.into_inner(), 5);
    }
}
