//! Consumers of a group that share a topic.

use super::*;

#[test]
fn messages_are_delivered_once_without_faults_and_after_restart_of_consumers() {
    let group = start_group(&[]);
    let options = load_options(&group, 21);
    workload::prepare_topic(&options).unwrap();
    let consumer_options = TestConsumerOptions::new(group.name_servers(), &options.topic, "steady");
    // Each round has new consumers and a new run id. If the second round received messages of the first, `check_deliveries` would
    // report them as never sent.
    for run in [21, 24] {
        let log = Deliveries::default();
        let consumers = start_consumers(2, &consumer_options, &log);
        let history = stop_load(start_load(&WorkloadOptions { run, ..options.clone() }));
        check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 0, in_order: false });
        let shares = count_occurrences(log.all_deliveries().iter().map(|delivery| delivery.member));
        assert_eq!(shares.len(), 2, "{shares:?}");
    }
}

#[test]
fn killed_leader_and_crashed_consumer_lose_no_messages_or_offsets() {
    let mut group = start_group(&[]);
    let options = load_options(&group, 22);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let consumer_options = TestConsumerOptions::new(group.name_servers(), &options.topic, "deaths");
    let mut consumers = start_consumers(2, &consumer_options, &log);
    let workload = start_load(&options);
    kill_leader(&mut group, &workload);
    consumers.remove(0).crash();
    let history = stop_load(workload);
    check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 2, in_order: false });

    // A new consumer must continue at the offsets that the stopped consumers committed, even after another leader change.
    let next = WorkloadOptions { run: 23, ..options };
    let workload = Workload::start(next).unwrap();
    kill_leader(&mut group, &workload);
    let log = Deliveries::default();
    let consumer = TestConsumer::start(3, &consumer_options, &log).unwrap();
    let history = stop_load(workload);
    check_deliveries(&history, &log, vec![consumer], ConsumptionRules { disturbances: 1, in_order: false });
}
