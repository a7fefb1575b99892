//! A normal simulation run: client programs use a cluster while faults are injected, and then all promises (the guarantees listed
//! in `Promise`) are checked.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_checks::checker::{
    Checker, ConsumptionRules, DelayChecker, Verdict, Violation, check_consumption, unconsumed_count,
};
use raftmq_checks::deliveries::Deliveries;
use raftmq_checks::history::SendHistory;
use raftmq_checks::readback::{feed_checker, feed_delay_checker, read_topic, read_topic_by_tags};
use raftmq_checks::transactions::{BegunTransactions, LoggedTransactions, lost_transactions};
use raftmq_client::{Client, ClientConfig, Message, Producer};
use raftmq_world::Random;

use crate::cluster::{BROKER_NAMES, Cluster, ClusterOptions, DATA_DIRS, LOG_DIRS, MEMBER_COUNT};
use crate::conditions::RunConditions;
use crate::disk::{ProcessEnd, SyncLatency};
use crate::equal_logs::check_logs;
use crate::fault::FaultKind;
use crate::log_copy::LogCopy;
use crate::membership;
use crate::metadata;
use crate::neighbours;
use crate::nemesis::Nemesis;
use crate::owed::{OperatedPrograms, OutlivingTimers, race_deletions, run_script};
use crate::pop_programs::PopPrograms;
use crate::programs::{
    ConsumeMode, DELAYED_TOPICS, PLAIN_TAG, ProducerHistories, ProgramState, QUEUES_PER_TOPIC,
    RECREATED_TOPICS, TRANSACTION_TOPIC, change_retention, change_roles, check_committed_offsets,
    client_config, consume, first_offsets, produce, produce_transactions, query_queue_ends, recreate_topic,
    watch_first_offset, workload,
};
use crate::promise::{Breaches, Promise};
use crate::report::{Report, ScenarioOptions};
use crate::retention::{DELETION_DELAY_MAX, ExpiryAllowance};
use crate::revocation::revoke_and_send;
use crate::scaling;
use crate::security::SECRET_PREFIX;
use crate::watermark_check::WatermarkCheck;

/// At most this many premature deletions of messages are reported.
const REPORTED_DELETIONS_MAX: usize = 5;
/// The default length of the period in which faults are injected.
const FAULT_TIME: Duration = Duration::from_secs(20);
/// The time limit for creating the topics.
const TOPIC_CREATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of programs that query the ends of queues.
const READER_COUNT: u32 = 4;
/// The consumer groups and the way in which each consumes.
const CONSUMER_GROUPS: [(&str, ConsumeMode); 3] =
    [("shared", ConsumeMode::Push), ("ordered", ConsumeMode::PushOrderly), ("polled", ConsumeMode::Poll)];
/// The number of consumers in each group.
const CONSUMERS_PER_GROUP: u32 = 2;
/// The number of producers of transactions.
const TRANSACTION_PRODUCERS: u32 = 2;
/// The time limit until all transactions are decided. Brokers check with the producers every second.
const TRANSACTIONS_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay that the producers request for every delayed message.
const MESSAGE_DELAY: Duration = Duration::from_secs(1);
/// The time limit until all delayed messages are delivered.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for reading a topic.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Producers must be served again within this time after the faults have ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit until everything is consumed. It is long because queue locks are held for 60 s.
const CONSUMPTION_TIMEOUT: Duration = Duration::from_secs(150);
/// The time limit for the producers to end.
const PRODUCERS_END_TIMEOUT: Duration = Duration::from_secs(90);
/// The time limit for the members' logs to become equal once no more messages are sent.
const EQUAL_LOGS_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces `EQUAL_LOGS_TIMEOUT` if files were corrupted or lost. It is longer because the members must repair those files, and
/// one member may have to start over with an empty directory.
const REPAIRED_LOGS_TIMEOUT: Duration = Duration::from_secs(40);
/// Messages may expire this much too early, because members do not correct a clock that is only about a minute off.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(90);

/// Simulates the normal run of a seed: programs use a cluster while faults are injected, and then all promises are checked.
pub fn run(seed: u64, options: &ScenarioOptions) -> Report {
    let random = Random::seeded(seed ^ 0x7363_656e_6172_696f);
    let drawn = Random::seeded(seed).below(options.kinds.len().max(1) as u64);
    if let Some(kind) = options.kinds.get(drawn as usize).filter(|kind| kind.has_script()) {
        return match kind {
            FaultKind::Neighbours => neighbours::run(seed, options),
            FaultKind::Metadata => metadata::run(seed, options),
            FaultKind::Scaling => scaling::run(seed, options),
            _ => run_script(seed, options, *kind),
        };
    }
    let kinds: Vec<_> = options.kinds.iter().copied().filter(|kind| !kind.has_script()).collect();
    let mut nemesis = Nemesis::new(seed, &kinds, &options.skip);
    nemesis.aim = options.aim;
    if nemesis.kinds().iter().any(|kind| kind.needs_membership_run()) {
        return membership::run(seed, options, nemesis.kinds().to_vec());
    }
    let conditions = RunConditions::of(seed, options, &random, |kind| nemesis.is_enabled(kind));
    let may_expire = conditions.may_expire();
    let brokers = conditions.broker_names();
    let mut cluster =
        Cluster::new(seed, ClusterOptions { is_secure: options.is_secure, ..conditions.cluster_options() });
    conditions.set_disk_sizes(&cluster);
    let watermark_check = (!nemesis.may_lose_durable_data()).then(|| WatermarkCheck::start(&cluster));
    nemesis.inject_initial_faults(&mut cluster);
    let shared = ProgramState::new(conditions.retention);
    let producing = {
        let shared = shared.clone();
        cluster.start_program(move |world| produce(world, workload(seed, conditions), conditions, shared))
    };
    let mut breaches = Breaches::default();
    if !cluster.run_until(TOPIC_CREATION_TIMEOUT, |_| shared.ready.load(Ordering::Relaxed)) {
        breaches.add(
            Promise::Service,
            format_args!("the topics were not created within {TOPIC_CREATION_TIMEOUT:?}"),
        );
    }
    // A program does not run if the promises that it serves are left out.
    let is_checked = |promise| options.checks(promise);
    let mut popping = None;
    if options.checks_any(PopPrograms::PROMISES) {
        popping = PopPrograms::start(&mut cluster, seed, options.drain_timeout, client_config);
        if popping.is_none() {
            breaches.add(Promise::Service, "the popped topics were not created");
        }
    }
    let groups = CONSUMER_GROUPS.into_iter().filter(|_| is_checked(Promise::Consumed));
    let groups: Vec<_> =
        groups.map(|(group, mode)| (group, mode, Deliveries::new(cluster.clock()))).collect();
    for (group, mode, log) in &groups {
        for number in 0..CONSUMERS_PER_GROUP {
            let (group, mode, log) = (*group, *mode, log.clone());
            cluster.start_restartable_program(move |world| consume(world, number, group, mode, log.clone()));
        }
    }
    let operated = is_checked(Promise::Owed).then(|| OperatedPrograms::start(&mut cluster, seed, may_expire));
    let may_be_early = nemesis.is_enabled(FaultKind::ClockJump) || nemesis.is_enabled(FaultKind::ClockDrift);
    let timers = (may_expire && conditions.has_delays)
        .then(|| OutlivingTimers::start(&mut cluster, shared.stop.clone(), may_be_early));
    let begun = BegunTransactions::default();
    for _ in (0..TRANSACTION_PRODUCERS).filter(|_| is_checked(Promise::Transactions)) {
        let (shared, random, begun) = (shared.clone(), random.clone(), begun.clone());
        cluster.start_restartable_program(move |world| {
            produce_transactions(world, random.clone(), begun.clone(), shared.clone())
        });
    }
    for _ in (0..READER_COUNT).filter(|_| is_checked(Promise::FreshReads)) {
        let (shared, random) = (shared.clone(), random.clone());
        cluster.start_program(move |world| query_queue_ends(world, random, shared));
    }
    if is_checked(Promise::Offsets) {
        let (shared, random) = (shared.clone(), random.clone());
        cluster.start_program(move |world| check_committed_offsets(world, random, shared));
    }
    if options.is_secure {
        let shared = shared.clone();
        cluster.start_program(move |world| revoke_and_send(world, shared));
    }
    // Some runs also change the members' roles. Runs in which a disk loses data do not, because with only two voters there would
    // be no majority left that has all data.
    if seed % 4 == 3 && !nemesis.may_lose_durable_data() {
        let (shared, random) = (shared.clone(), random.clone());
        cluster.start_program(move |world| change_roles(world, random, brokers, shared));
    }
    // If messages can expire, the first offsets are watched to detect premature deletions. Topics are recreated only in the other
    // runs, because that program would report an expired message as lost.
    let mut topic_programs = Vec::new();
    if may_expire {
        for queue in 0..QUEUES_PER_TOPIC {
            let (shared, clock) = (shared.clone(), cluster.clock());
            cluster.start_program(move |world| watch_first_offset(world, queue, shared, clock));
        }
    }
    if conditions.expires {
        let (shared, random, clock) = (shared.clone(), random.clone(), cluster.clock());
        topic_programs
            .push(cluster.start_program(move |world| change_retention(world, random, shared, clock)));
    } else if !may_expire && is_checked(Promise::Deleted) {
        cluster.start_program(|world| race_deletions(world, shared.clone()));
        topic_programs.extend(RECREATED_TOPICS.map(|topic| {
            let shared = shared.clone();
            cluster.start_program(move |world| async move { recreate_topic(world, topic, shared).await })
        }));
    }
    nemesis.inject_faults(&mut cluster, options.faults.unwrap_or(FAULT_TIME));
    nemesis.finish(&mut cluster);

    let before = shared.acknowledged_count();
    if !cluster.run_until(RECOVERY_TIMEOUT, |_| {
        shared.acknowledged_count() >= before + 2 * u64::from(conditions.plain_producers)
    }) {
        let more = shared.acknowledged_count() - before;
        let what =
            format_args!("within {RECOVERY_TIMEOUT:?} after the faults only {more} sends were acknowledged");
        breaches.add(Promise::Service, what);
    }
    shared.stop.store(true, Ordering::Relaxed);
    popping.iter().for_each(PopPrograms::stop_producers);
    operated.iter().for_each(OperatedPrograms::stop);
    // From now on, expiry cannot be relied on to free space, so the disks' size limits are lifted for the remaining writes.
    (0..MEMBER_COUNT).for_each(|member| cluster.machine(member).set_size(None));
    if !cluster.run_until(PRODUCERS_END_TIMEOUT, |cluster| cluster.has_program_ended(producing)) {
        breaches
            .add(Promise::Service, format_args!("producers did not end within {PRODUCERS_END_TIMEOUT:?}"));
    }
    if !cluster.run_until(PRODUCERS_END_TIMEOUT, |cluster| {
        topic_programs.iter().all(|program| cluster.has_program_ended(*program))
    }) {
        breaches
            .add(Promise::Service, format_args!("topics were not deleted within {PRODUCERS_END_TIMEOUT:?}"));
    }
    if conditions.forces_cleaning {
        // Nodes may still be deleting messages because a disk was full.
        cluster.run_for(DELETION_DELAY_MAX);
    }
    let first = if may_expire { cluster.run_to_completion(READ_TIMEOUT, first_offsets) } else { None };
    let first = first.unwrap_or_default();
    let clocks_were_right = !nemesis.done.keys().any(|kind| kind.affects_clocks());
    let load = workload(seed, conditions);
    let history = |histories: &ProducerHistories| {
        let mut histories = histories.lock().clone();
        histories.sort_by_key(|(number, _)| *number);
        SendHistory {
            run: seed,
            began_us: shared.ack_gaps().map_or(0, |ack_gaps| ack_gaps.began_us()),
            body_bytes: load.body_bytes,
            producers: histories.into_iter().map(|(_, producer)| producer).collect(),
            // Brokers recognize a retried send as a duplicate only for a limited time, which they measure with their own clocks.
            // The checker can therefore rely on that only if no clock was wrong.
            has_client_timeouts: load.has_client_timeouts() && clocks_were_right,
            first_offsets: first.clone(),
        }
    };
    let delayed: Vec<SendHistory> = shared.delayed.iter().map(history).collect();
    let history = history(&shared.plain);
    if conditions.plain_producers > 0 {
        check_queues(&mut cluster, &history, &mut breaches);
    }
    let clock_error_max = if clocks_were_right { Duration::ZERO } else { CLOCK_ERROR_MAX };
    let allowance = ExpiryAllowance { full_disk_times: cluster.full_disk_times(), clock_error_max };
    let expired_early = shared.retention.expired_early(&history, shared.producers_started_at(), &allowance);
    expired_early.iter().take(REPORTED_DELETIONS_MAX).for_each(|what| breaches.add(Promise::Retained, what));

    let mut operations = history.acknowledged_count() + shared.reads.load(Ordering::Relaxed);
    for ((broker, topic, _), history) in DELAYED_TOPICS.iter().zip(&delayed) {
        operations += 2 * history.acknowledged_count();
        if conditions.has_delays && !may_expire {
            check_delayed(&mut cluster, (broker, topic), history, clocks_were_right, &mut breaches);
        }
    }
    let acknowledged = begun.acknowledged_keys();
    operations += 2 * acknowledged.len() as u64;
    if is_checked(Promise::Transactions) {
        check_transactions(&mut cluster, brokers, &acknowledged, may_expire, &mut breaches);
    }
    for (group, mode, log) in &groups {
        // Counting the unconsumed messages is expensive, so it is done every 250 ms instead of in every simulation tick.
        let end = cluster.now() + CONSUMPTION_TIMEOUT;
        while unconsumed_count(&history, &log.all_deliveries()) > 0 && cluster.now() < end {
            cluster.run_for(Duration::from_millis(250));
        }
        let deliveries = log.all_deliveries();
        operations += deliveries.len() as u64;
        let disturbances =
            (nemesis.affected_processes + cluster.triggered_power_losses()) as u32 + 2 * CONSUMERS_PER_GROUP;
        let rules = ConsumptionRules { disturbances, in_order: *mode == ConsumeMode::PushOrderly };
        for breach in check_consumption(&history, &deliveries, rules).violations {
            breaches.add(Promise::Consumed, format_args!("group {group}: {breach}"));
        }
    }
    operations +=
        popping.map_or(0, |popping| popping.check(&mut cluster, client_config, may_expire, &mut breaches));
    operated.iter().for_each(|operated| operated.check(&mut cluster, &mut breaches));
    timers.into_iter().for_each(|timers| timers.check(&mut cluster, &mut breaches));
    let disks_were_whole = !nemesis.has_lost_durable_data();
    if is_checked(Promise::SlowDisks) {
        check_slow_disks(&mut cluster, &mut breaches);
    } else if !disks_were_whole {
        // Restart all nodes, because a node might not notice its corrupt files until it starts again.
        (0..MEMBER_COUNT).for_each(|member| cluster.kill(member, ProcessEnd::Killed, true));
    }
    let equal_max = if disks_were_whole { EQUAL_LOGS_TIMEOUT } else { REPAIRED_LOGS_TIMEOUT };
    let are_steady = |cluster: &Cluster| (0..MEMBER_COUNT).all(|member| cluster.is_steady(member));
    if !cluster.run_until(equal_max, are_steady) {
        let down: Vec<_> = (0..MEMBER_COUNT).filter(|member| !cluster.is_steady(*member)).collect();
        breaches.add(Promise::Service, format_args!("members {down:?} do not start again"));
    }
    // A member is expected to exit after a failed sync, but never for lack of space.
    let disks_worked = disks_were_whole && !nemesis.done.contains_key(&FaultKind::FailedSync);
    if disks_worked && let Some(ended) = cluster.member_failures().first() {
        breaches.add(Promise::Service, ended);
    }
    cluster.terms_with_two_leaders().iter().for_each(|leaders| breaches.add(Promise::OneLeader, leaders));
    cluster.lease_check.overlaps().iter().for_each(|overlap| breaches.add(Promise::OneLeader, overlap));
    watermark_check.into_iter().for_each(|check| check.finish(&mut breaches));
    let log_dirs = &LOG_DIRS[..brokers.len()];
    let compared_dirs = log_dirs.iter().filter(|_| is_checked(Promise::EqualLogs));
    let compared = compared_dirs.map(|dir| check_logs(&mut cluster, dir, equal_max, &mut breaches)).sum();
    let segments_of = |member, dir| {
        LogCopy::read_intact_entries(&cluster.machine(member).copy_files(), dir).start as u64
            / conditions.segment_bytes
    };
    let expired = log_dirs.iter().flat_map(|dir| (0..MEMBER_COUNT).map(move |member| (member, *dir)));
    let expired = expired.map(|(member, dir)| segments_of(member, dir)).sum();
    if options.checks_any(&[Promise::EqualStates, Promise::Service, Promise::Authorized]) {
        check_states(&mut cluster, &mut breaches);
    }
    if options.is_secure {
        check_secrets(&cluster, &mut breaches);
    }
    let read = std::mem::take(&mut *shared.breaches.lock()).into_vec();
    let mut breaches: Vec<_> = breaches.into_vec().into_iter().chain(read).collect();
    breaches.retain(|breach| options.checks(breach.promise));
    let (simulated, starts, elections) = (cluster.now(), cluster.start_count(), cluster.election_count());
    Report {
        seed,
        simulated,
        operations,
        drawn: nemesis.drawn,
        faults: nemesis.done,
        starts,
        elections,
        compared,
        expired,
        recycled: (0..MEMBER_COUNT).map(|member| cluster.machine(member).rename_count()).sum(),
        snapshot_restores: cluster.snapshot_restores(),
        disks: cluster.disk_checksum(),
        breaches,
        trace: cluster.end().lines(),
    }
}

/// Reads all plain messages, selected by their common tag, and checks them.
fn check_queues(cluster: &mut Cluster, history: &SendHistory, breaches: &mut Breaches) {
    let shown = history.clone();
    let outcome = cluster.run_to_completion(READ_TIMEOUT, |world| async move {
        let mut checker = Checker::new(&shown);
        let show = |part| feed_checker(&mut checker, part);
        read_topic_by_tags(client_config(world), BROKER_NAMES[0], "Plain", QUEUES_PER_TOPIC, PLAIN_TAG, show)
            .await?;
        anyhow::Ok(checker.finish())
    });
    add_breaches(Promise::Stored, "Plain", outcome, |_| true, breaches);
}

/// Records the outcome of checking a topic. Each violation that `counts` accepts is a breach of `promise`. A read that failed or
/// timed out (`None`) is a breach of [`Promise::Service`].
fn add_breaches(
    promise: Promise,
    topic: &str,
    outcome: Option<anyhow::Result<Verdict>>,
    counts: impl Fn(&Violation) -> bool,
    breaches: &mut Breaches,
) {
    match outcome {
        Some(Ok(verdict)) => {
            for breach in verdict.violations.iter().filter(|breach| counts(breach)) {
                breaches.add(promise, format_args!("{topic}: {breach}"));
            }
        }
        Some(Err(error)) => {
            breaches.add(Promise::Service, format_args!("{topic} could not be read: {error:#}"));
        }
        None => {
            breaches.add(Promise::Service, format_args!("{topic} could not be read within {READ_TIMEOUT:?}"));
        }
    }
}

/// Checks that delayed messages are delivered once, and not early if the clocks were right.
fn check_delayed(
    cluster: &mut Cluster,
    (broker, topic): (&'static str, &'static str),
    history: &SendHistory,
    clocks_were_right: bool,
    breaches: &mut Breaches,
) {
    let history = history.clone();
    let outcome = cluster.run_to_completion(READ_TIMEOUT, |world| async move {
        let (clock, began) = (world.clock.clone(), world.clock.monotonic());
        loop {
            let mut checker = DelayChecker::new(&history, MESSAGE_DELAY);
            let show = |part| feed_delay_checker(&mut checker, part, &*clock);
            read_topic(client_config(world.clone()), broker, topic, QUEUES_PER_TOPIC, show).await?;
            if checker.missing_count() == 0 || clock.monotonic() >= began + DELIVERY_TIMEOUT {
                return anyhow::Ok(checker.finish());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    let counts = |breach: &Violation| clocks_were_right || !matches!(breach, Violation::Early { .. });
    add_breaches(Promise::Delayed, topic, outcome, counts, breaches);
}

/// Checks that every transaction is decided once and correctly.
fn check_transactions(
    cluster: &mut Cluster,
    brokers: &'static [&'static str],
    acknowledged: &[String],
    may_expire: bool,
    breaches: &mut Breaches,
) {
    let outcome = cluster.run_to_completion(TRANSACTIONS_TIMEOUT + READ_TIMEOUT, |world| async move {
        let (clock, config) = (world.clock.clone(), client_config(world));
        let end = clock.monotonic() + TRANSACTIONS_TIMEOUT;
        loop {
            let mut logged = Vec::new();
            for broker in brokers {
                logged.push(
                    LoggedTransactions::read(&config, broker, TRANSACTION_TOPIC, QUEUES_PER_TOPIC).await?,
                );
            }
            if clock.monotonic() >= end || logged.iter().all(|logged| logged.undecided_count() == 0) {
                return anyhow::Ok(logged);
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    });
    match outcome {
        Some(Ok(logged)) => {
            for (transactions, broker) in logged.iter().zip(brokers) {
                let pending = transactions.undecided_count();
                if pending > 0 {
                    let what = format_args!(
                        "{broker}: {pending} transactions are still pending after {TRANSACTIONS_TIMEOUT:?}"
                    );
                    breaches.add(Promise::Transactions, what);
                }
                for what in transactions.violations(may_expire) {
                    breaches.add(Promise::Transactions, format_args!("{broker}: {what}"));
                }
            }
            if !may_expire {
                lost_transactions(acknowledged, &logged)
                    .iter()
                    .for_each(|what| breaches.add(Promise::Transactions, what));
            }
        }
        Some(Err(error)) => {
            breaches.add(Promise::Service, format_args!("transactions could not be read: {error:#}"));
        }
        None => breaches.add(Promise::Service, "transactions could not be read in time"),
    }
}

/// Checks that a group elects a leader and stores messages if all disks are slow, but not so slow that an operator would replace
/// them.
fn check_slow_disks(cluster: &mut Cluster, breaches: &mut Breaches) {
    const SYNC_TIME: Duration = Duration::from_millis(80);
    const SERVE_TIMEOUT: Duration = Duration::from_secs(5);
    for member in 0..MEMBER_COUNT {
        cluster.machine(member).set_sync_latency(SyncLatency { min: SYNC_TIME, max: SYNC_TIME });
    }
    // All members restart, so that the group has to elect a leader.
    (0..MEMBER_COUNT).for_each(|member| cluster.kill(member, ProcessEnd::Killed, true));
    let stored = cluster.run_to_completion(SERVE_TIMEOUT, |world| async move {
        let client =
            Client::new(ClientConfig { try_timeout: Duration::from_secs(3), ..client_config(world) });
        let producer = Producer::new(client, "slow").expect("a good name");
        while producer.send(&Message::new("Plain", "slow")).await.is_err() {}
    });
    if stored.is_none() {
        let what = format_args!("with syncs of {SYNC_TIME:?} nothing was stored within {SERVE_TIMEOUT:?}");
        breaches.add(Promise::SlowDisks, what);
    }
    (0..MEMBER_COUNT).for_each(|member| cluster.machine(member).set_sync_latency(SyncLatency::default()));
}

/// Checks that no file of a member has a secret in plain text.
fn check_secrets(cluster: &Cluster, breaches: &mut Breaches) {
    for member in 0..MEMBER_COUNT {
        for (path, content) in cluster.machine(member).copy_files().files() {
            if String::from_utf8_lossy(&content.bytes).contains(SECRET_PREFIX) {
                breaches.add(
                    Promise::Authorized,
                    format_args!("{} of member {member} has a secret", path.display()),
                );
            }
        }
    }
}

/// Stops the members gracefully, and checks that their replicated states after the same log entry are equal.
fn check_states(cluster: &mut Cluster, breaches: &mut Breaches) {
    const STOP_TIMEOUT: Duration = Duration::from_secs(15);
    (0..MEMBER_COUNT).for_each(|member| cluster.stop(member, false));
    if !cluster.run_until(STOP_TIMEOUT, |cluster| (0..MEMBER_COUNT).all(|member| !cluster.is_up(member))) {
        breaches.add(Promise::Service, format_args!("members did not stop within {STOP_TIMEOUT:?}"));
        return;
    }
    for dir in DATA_DIRS {
        check_states_in(cluster, &format!("{dir}/metadata"), breaches);
    }
}

/// Checks that the state file at `path` is identical on members that saved it after the same log entry.
fn check_states_in(cluster: &Cluster, path: &str, breaches: &mut Breaches) {
    let states: Vec<_> = (0..MEMBER_COUNT)
        .filter_map(|member| {
            let copy = cluster.machine(member).copy_files();
            let found = copy.files().find(|(file, _)| *file == Path::new(path));
            found.map(|(_, content)| (member, content.bytes.clone()))
        })
        .collect();
    let others = |at: usize| states[at + 1..].iter().map(move |other| (at, other));
    for (at, (other, other_state)) in (0..states.len()).flat_map(others) {
        let (one, state) = &states[at];
        if state != other_state
            && last_applied_entry(state).is_some()
            && last_applied_entry(state) == last_applied_entry(other_state)
        {
            let as_of = last_applied_entry(state);
            breaches.add(
                Promise::EqualStates,
                format_args!("{path} of members {one} and {other} differ as of {as_of:?}"),
            );
        }
    }
}

/// Returns the term and index of the last log entry applied to a saved state. In the file, they follow a checksum, the version
/// and the group id.
fn last_applied_entry(state: &[u8]) -> Option<(u64, u64)> {
    /// The version, the group id, and the term and index of the last applied entry.
    type StateHeader = (u8, Option<[u8; 16]>, Option<(u64, u64)>);
    let (head, _): (StateHeader, _) =
        bincode::serde::decode_from_slice(state.get(4..)?, bincode::config::standard()).ok()?;
    head.2
}
