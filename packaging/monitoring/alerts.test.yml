# Tests of alerts.yml, which `scripts/check/monitoring --rules` runs. Each alert fires in one test at least, and stays silent in
# one. A series has a value for each minute; "1x5" stands for six times 1, and "0+2x5" for 0, 2, ... 10.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: missing job is reported
    interval: 1m
    input_series:
      - {series: 'up{job="raftmq", instance="n1"}', values: '1x9 stale'}
      - {series: 'up{job="other"}', values: '1x20'}
    alert_rule_test:
      - {alertname: RaftMQNotScraped, eval_time: 9m, exp_alerts: []}
      - alertname: RaftMQNotScraped
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq}
            exp_annotations:
              summary: "Prometheus has no target in the job raftmq"
              runbook: docs/operate/monitoring.md#nodes-without-metrics

  - name: node that stays down is reported, and a restart is not
    interval: 1m
    input_series:
      - {series: 'up{job="raftmq", instance="n1"}', values: '1 0 1 1 0x5'}
      - {series: 'up{job="other"}', values: '0x9'}
    alert_rule_test:
      - {alertname: RaftMQNodeDown, eval_time: 1m, exp_alerts: []}
      - alertname: RaftMQNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1}
            exp_annotations:
              summary: "n1 does not answer scrapes"
              runbook: docs/operate/monitoring.md#nodes-without-metrics

  - name: group without a lease is reported, and an election is not
    interval: 1m
    input_series:
      - {series: 'up{job="raftmq", instance="n1"}', values: '1x9'}
      - {series: 'up{job="raftmq", instance="n2"}', values: '1x9'}
      - {series: 'raftmq_member_running{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1x9'}
      - {series: 'raftmq_member_running{job="raftmq", instance="n2", cluster="c", broker_name="a"}', values: '1x9'}
      - {series: 'raftmq_member_running{job="raftmq", instance="n1", cluster="c", broker_name="b"}', values: '1x9'}
      - {series: 'raftmq_lease_held{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1 0x8'}
      - {series: 'raftmq_lease_held{job="raftmq", instance="n2", cluster="c", broker_name="a"}', values: '0 0 1 1 0x5'}
      - {series: 'raftmq_lease_held{job="raftmq", instance="n1", cluster="c", broker_name="b"}', values: '1x9'}
    alert_rule_test:
      - {alertname: RaftMQNoLeader, eval_time: 1m, exp_alerts: []}
      - {alertname: RaftMQNoLeader, eval_time: 3m, exp_alerts: []}
      - alertname: RaftMQNoLeader
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, broker_name: a}
            exp_annotations:
              summary: "a has no leader, so it stores no messages"
              runbook: docs/operate/monitoring.md#no-leader

  - name: group whose nodes are all down has no leader until its targets are removed
    interval: 1m
    input_series:
      - {series: 'up{job="raftmq", instance="n1"}', values: '1 1 0x60 stale'}
      - {series: 'raftmq_member_running{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1 1 stale'}
      - {series: 'raftmq_lease_held{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1 1 stale'}
    alert_rule_test:
      - alertname: RaftMQNoLeader
        eval_time: 1h
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, broker_name: a}
            exp_annotations:
              summary: "a has no leader, so it stores no messages"
              runbook: docs/operate/monitoring.md#no-leader
      - {alertname: RaftMQNoLeader, eval_time: 65m, exp_alerts: []}

  - name: member that stays stopped is reported
    interval: 1m
    input_series:
      - {series: 'raftmq_member_running{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1 0 1 0x5'}
    alert_rule_test:
      - {alertname: RaftMQMemberStopped, eval_time: 1m, exp_alerts: []}
      - alertname: RaftMQMemberStopped
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The member of a on n1 does not run"
              runbook: docs/operate/monitoring.md#member-stopped

  - name: member that does not catch up is reported
    interval: 1m
    input_series:
      - {series: 'raftmq_member_ready{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '0x20'}
      - {series: 'raftmq_member_ready{job="raftmq", instance="n2", cluster="c", broker_name="a"}', values: '0x9 1x10'}
    alert_rule_test:
      - {alertname: RaftMQMemberNotReady, eval_time: 9m, exp_alerts: []}
      - alertname: RaftMQMemberNotReady
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The member of a on n1 is not ready"
              runbook: docs/operate/monitoring.md#lost-redundancy

  - name: group of three loses its redundancy with one member, also across a change of leader
    interval: 1m
    input_series:
      - {series: 'raftmq_voters{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '3x20'}
      - {series: 'raftmq_voters{job="raftmq", instance="n2", cluster="c", broker_name="a"}', values: '3x20'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="2", voter="true"}', values: '1x7 stale'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="3", voter="true"}', values: '1 1 0x5 stale'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n2", cluster="c", broker_name="a", peer="3", voter="true"}', values: '_x8 0x12'}
    alert_rule_test:
      - {alertname: RaftMQMemberUnreachable, eval_time: 3m, exp_alerts: []}
      - alertname: RaftMQMemberUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a, peer: "3"}
            exp_annotations:
              summary: "Node 3 stores no entries from the leader of a"
              runbook: docs/operate/monitoring.md#member-unreachable
      - {alertname: RaftMQRedundancyLost, eval_time: 11m, exp_alerts: []}
      - alertname: RaftMQRedundancyLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, broker_name: a}
            exp_annotations:
              summary: "a stops if one more member fails"
              runbook: docs/operate/monitoring.md#lost-redundancy

  - name: group of five loses its redundancy with two members
    interval: 1m
    input_series:
      - {series: 'raftmq_voters{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '5x30'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="4", voter="true"}', values: '0x30'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="5", voter="true"}', values: '1x14 0x15'}
    alert_rule_test:
      - {alertname: RaftMQRedundancyLost, eval_time: 14m, exp_alerts: []}
      - alertname: RaftMQRedundancyLost
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, broker_name: a}
            exp_annotations:
              summary: "a stops if one more member fails"
              runbook: docs/operate/monitoring.md#lost-redundancy

  - name: single voter has no redundancy to lose
    interval: 1m
    input_series:
      - {series: 'raftmq_voters{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1x20'}
      - {series: 'raftmq_peer_online{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="1", voter="true"}', values: '1x20'}
    alert_rule_test:
      - {alertname: RaftMQRedundancyLost, eval_time: 20m, exp_alerts: []}

  - name: repeated elections are reported, and a jump of the term is not
    interval: 1m
    input_series:
      - {series: 'raftmq_term{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1 1 20x20 21+1x5'}
    alert_rule_test:
      - {alertname: RaftMQFrequentElections, eval_time: 10m, exp_alerts: []}
      - alertname: RaftMQFrequentElections
        eval_time: 27m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a}
            exp_annotations:
              summary: "a has had 5 or more elections in 15 minutes"
              runbook: docs/operate/monitoring.md#frequent-elections

  - name: third restart is reported
    interval: 1m
    input_series:
      - {series: 'process_cpu_seconds_total{job="raftmq", instance="n1"}', values: '9 1 2 1 2 1 2'}
    alert_rule_test:
      - {alertname: RaftMQFrequentRestarts, eval_time: 4m, exp_alerts: []}
      - alertname: RaftMQFrequentRestarts
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1}
            exp_annotations:
              summary: "The broker on n1 has restarted 3 times in an hour"
              runbook: docs/operate/monitoring.md#broker-restarted

  - name: clock that is behind is reported
    interval: 1m
    input_series:
      - {series: 'raftmq_peer_clock_ahead_seconds{job="raftmq", instance="n1", cluster="c", broker_name="a", peer="2"}', values: '0.5x9 -2x9'}
    alert_rule_test:
      - {alertname: RaftMQClockSkew, eval_time: 9m, exp_alerts: []}
      - alertname: RaftMQClockSkew
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a, peer: "2"}
            exp_annotations:
              summary: "The clocks of node 2 and the leader of a differ by 2s"
              runbook: docs/operate/monitoring.md#clock-skew

  - name: upgrade is reported after a day, until it is finished
    interval: 1m
    input_series:
      - {series: 'raftmq_highest_feature_level{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '3x1500'}
      - {series: 'raftmq_feature_level{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '2x1460 3x40'}
    alert_rule_test:
      - {alertname: RaftMQUpgradeUnfinished, eval_time: 23h, exp_alerts: []}
      - alertname: RaftMQUpgradeUnfinished
        eval_time: 24h10m
        exp_alerts:
          - exp_labels: {severity: info, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The upgrade of a has not been finished for a day"
              runbook: docs/operate/monitoring.md#upgrade-unfinished
      - {alertname: RaftMQUpgradeUnfinished, eval_time: 25h, exp_alerts: []}

  - name: falling disk space is reported once the disk is 70 % full
    interval: 1m
    input_series:
      - {series: 'raftmq_disk_free_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '400-2x90'}
      - {series: 'raftmq_disk_size_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1000x90'}
      - {series: 'raftmq_disk_reserve_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '10x90'}
    alert_rule_test:
      - {alertname: RaftMQDiskFilling, eval_time: 50m, exp_alerts: []}
      - alertname: RaftMQDiskFilling
        eval_time: 75m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The disk of n1 is filling: 25% is free"
              runbook: docs/operate/monitoring.md#disk-full

  - name: steady disk space is reported only below 10 %
    interval: 1m
    input_series:
      - {series: 'raftmq_disk_free_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '150x40 50x49'}
      - {series: 'raftmq_disk_size_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '1000x90'}
      - {series: 'raftmq_disk_reserve_bytes{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '10x90'}
    alert_rule_test:
      - {alertname: RaftMQDiskFilling, eval_time: 40m, exp_alerts: []}
      - alertname: RaftMQDiskFilling
        eval_time: 90m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The disk of n1 is filling: 5% is free"
              runbook: docs/operate/monitoring.md#disk-full

  - name: full disk is reported
    interval: 1m
    input_series:
      - {series: 'raftmq_disk_full{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '0 0 1x3'}
    alert_rule_test:
      - {alertname: RaftMQDiskFull, eval_time: 1m, exp_alerts: []}
      - alertname: RaftMQDiskFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The member of a on n1 stores nothing, as disks are full"
              runbook: docs/operate/monitoring.md#disk-full

  - name: corrupt entry is reported unless it is repaired
    interval: 1m
    input_series:
      - {series: 'raftmq_log_corrupt_frames{job="raftmq", instance="n1", cluster="c", broker_name="a"}', values: '0 1 1 0 2x9'}
    alert_rule_test:
      - {alertname: RaftMQLogCorrupt, eval_time: 2m, exp_alerts: []}
      - alertname: RaftMQLogCorrupt
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "The log of a on n1 has corrupt entries that are not repaired"
              runbook: docs/operate/monitoring.md#corrupt-data

  - name: slow syncs are reported
    interval: 1m
    input_series:
      - {series: 'raftmq_sync_seconds_bucket{job="raftmq", instance="n1", cluster="c", broker_name="a", le="0.25"}', values: '0+100x20 2090+90x19'}
      - {series: 'raftmq_sync_seconds_bucket{job="raftmq", instance="n1", cluster="c", broker_name="a", le="0.5"}', values: '0+100x40'}
      - {series: 'raftmq_sync_seconds_bucket{job="raftmq", instance="n1", cluster="c", broker_name="a", le="+Inf"}', values: '0+100x40'}
    alert_rule_test:
      - {alertname: RaftMQSlowSyncs, eval_time: 20m, exp_alerts: []}
      - alertname: RaftMQSlowSyncs
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, cluster: c, broker_name: a}
            exp_annotations:
              summary: "1 % of the syncs of a on n1 take over 250 ms"
              runbook: docs/operate/monitoring.md#slow-syncs

  - name: table is reported from 80 % of its limit
    interval: 1m
    input_series:
      - {series: 'raftmq_table_entries{job="raftmq", instance="n1", cluster="c", broker_name="a", table="topics"}', values: '79x9 80x9'}
      - {series: 'raftmq_table_entries_limit{job="raftmq", instance="n1", cluster="c", broker_name="a", table="topics"}', values: '100x19'}
    alert_rule_test:
      - {alertname: RaftMQTableNearLimit, eval_time: 9m, exp_alerts: []}
      - alertname: RaftMQTableNearLimit
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a, table: topics}
            exp_annotations:
              summary: "The topics of a are at 80% of their limit"
              runbook: docs/operate/monitoring.md#table-limit

  - name: budget is reported when it stays at 80 % of its limit
    interval: 1m
    input_series:
      - {series: 'raftmq_budget_used{job="raftmq", instance="n1", budget="held_pulls"}', values: '99x4 79x9 80x14'}
      - {series: 'raftmq_budget_limit{job="raftmq", instance="n1", budget="held_pulls"}', values: '100x29'}
    alert_rule_test:
      - {alertname: RaftMQBudgetNearLimit, eval_time: 14m, exp_alerts: []}
      - alertname: RaftMQBudgetNearLimit
        eval_time: 27m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, budget: held_pulls}
            exp_annotations:
              summary: "The clients of n1 use 80% of its held_pulls"
              runbook: docs/operate/monitoring.md#budgets-near-their-limits

  - name: lasting refusals are reported by their cause, and those of an election are not
    interval: 1m
    input_series:
      - {series: 'raftmq_refused_sends_total{job="raftmq", instance="n1", cluster="c", broker_name="a", reason="unavailable"}', values: '0 0 500x30'}
      - {series: 'raftmq_refused_sends_total{job="raftmq", instance="n1", cluster="c", broker_name="a", reason="busy"}', values: '0x9 1+1x20'}
      - {series: 'raftmq_refused_sends_total{job="raftmq", instance="n1", cluster="c", broker_name="a", reason="no_topic"}', values: '0+1x30'}
    alert_rule_test:
      - {alertname: RaftMQSendsRefused, eval_time: 7m, exp_alerts: []}
      - {alertname: RaftMQInvalidSends, eval_time: 7m, exp_alerts: []}
      - alertname: RaftMQSendsRefused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, broker_name: a, reason: busy}
            exp_annotations:
              summary: "a refuses valid sends: busy"
              runbook: docs/operate/monitoring.md#refused-sends
      - alertname: RaftMQInvalidSends
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a, reason: no_topic}
            exp_annotations:
              summary: "Producers keep sending messages that a cannot accept: no_topic"
              runbook: docs/operate/monitoring.md#refused-sends

  - name: consumer group that has stopped is reported
    interval: 1m
    input_series:
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{job="raftmq", cluster="c", node_id="a", consumer_group="g", topic="T", is_system="false"}', values: '0+60000x20'}
      - {series: 'rocketmq_consumer_lag_latency_milliseconds{job="raftmq", cluster="c", node_id="a", consumer_group="s", topic="T", is_system="true"}', values: '0+60000x20'}
    alert_rule_test:
      - {alertname: RaftMQConsumerLag, eval_time: 10m, exp_alerts: []}
      - alertname: RaftMQConsumerLag
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, broker_name: a, consumer_group: g, topic: T}
            exp_annotations:
              summary: "g is 20m 0s behind in T on a"
              runbook: docs/operate/monitoring.md#consumer-lag

  - name: first and later dead letters are reported
    interval: 1m
    input_series:
      - {series: 'rocketmq_send_to_dlq_messages_total{job="raftmq", cluster="c", node_id="a", consumer_group="g"}', values: '_x5 1x30 2x9'}
    alert_rule_test:
      - alertname: RaftMQDeadLetters
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: info, cluster: c, broker_name: a, consumer_group: g}
            exp_annotations:
              summary: "g has new dead letters on a"
              runbook: docs/operate/monitoring.md#dead-letters
      - {alertname: RaftMQDeadLetters, eval_time: 30m, exp_alerts: []}
      - alertname: RaftMQDeadLetters
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: info, cluster: c, broker_name: a, consumer_group: g}
            exp_annotations:
              summary: "g has new dead letters on a"
              runbook: docs/operate/monitoring.md#dead-letters

  - name: events are reported for 15 minutes, except those of a planned restart
    interval: 1m
    input_series:
      - {series: 'raftmq_log_events_total{job="raftmq", instance="n1", event="two-groups"}', values: '0x19 1x20'}
      - {series: 'raftmq_log_events_total{job="raftmq", instance="n1", event="early-deletion"}', values: '0x19 1x20'}
      - {series: 'raftmq_log_events_total{job="raftmq", instance="n1", event="member-unreachable"}', values: '0x19 1x20'}
    alert_rule_test:
      - {alertname: RaftMQCriticalEvent, eval_time: 19m, exp_alerts: []}
      - {alertname: RaftMQEvent, eval_time: 19m, exp_alerts: []}
      - alertname: RaftMQCriticalEvent
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, job: raftmq, instance: n1, event: two-groups}
            exp_annotations:
              summary: "n1 has logged the event two-groups"
              runbook: docs/operate/monitoring.md#two-groups
      - alertname: RaftMQEvent
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, event: early-deletion}
            exp_annotations:
              summary: "n1 has logged the event early-deletion"
              runbook: docs/operate/monitoring.md#early-deletion
      - {alertname: RaftMQEvent, eval_time: 40m, exp_alerts: []}

  - name: event before the first scrape is reported, and again after a restart
    interval: 1m
    input_series:
      - {series: 'raftmq_log_events_total{job="raftmq", instance="n1", event="host-setup"}', values: '1x50'}
      - {series: 'process_cpu_seconds_total{job="raftmq", instance="n1"}', values: '1+1x29 1+1x20'}
    alert_rule_test:
      - alertname: RaftMQEvent
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, event: host-setup}
            exp_annotations:
              summary: "n1 has logged the event host-setup"
              runbook: docs/operate/monitoring.md#host-setup
      - {alertname: RaftMQEvent, eval_time: 25m, exp_alerts: []}
      - alertname: RaftMQEvent
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: raftmq, instance: n1, event: host-setup}
            exp_annotations:
              summary: "n1 has logged the event host-setup"
              runbook: docs/operate/monitoring.md#host-setup

  - name: task stalls and recovers
    interval: 1m
    input_series:
      - {series: 'raftmq_task_stalled_seconds{broker_name="a", task="timers"}', values: '0+60x3 0'}
    alert_rule_test:
      - {alertname: RaftMQTaskStalled, eval_time: 2m, exp_alerts: []}
      - alertname: RaftMQTaskStalled
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, broker_name: a, task: timers}
            exp_annotations:
              summary: >-
                The task timers of a makes no progress:
                `raftmq status` names the cause and the remedy
              runbook: docs/operate/monitoring.md#task-stalled
      - {alertname: RaftMQTaskStalled, eval_time: 4m, exp_alerts: []}

  - name: inodes run out
    interval: 1m
    input_series:
      - {series: 'raftmq_disk_inodes{instance="n1"}', values: '100x40'}
      - {series: 'raftmq_disk_free_inodes{instance="n1"}', values: '11x19 8x20'}
    alert_rule_test:
      - {alertname: RaftMQFewInodes, eval_time: 30m, exp_alerts: []}
      - alertname: RaftMQFewInodes
        eval_time: 36m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "Only 8% of the inodes of n1 are free"
              runbook: docs/operate/monitoring.md#disk-full

  - name: no second member finds the objects of the archive
    interval: 1m
    input_series:
      - {series: 'raftmq_leader{broker_name="a", instance="n1"}', values: '1x30'}
      - {series: 'raftmq_archive_unconfirmed_bytes{broker_name="a", instance="n1"}', values: '0 9 0x7 9x20'}
    alert_rule_test:
      - {alertname: RaftMQArchiveUnconfirmed, eval_time: 12m, exp_alerts: []}
      - alertname: RaftMQArchiveUnconfirmed
        eval_time: 22m
        exp_alerts:
          - exp_labels: {severity: warning, broker_name: a}
            exp_annotations:
              summary: "Only the leader of a finds the newest objects of its archive"
              runbook: docs/operate/monitoring.md#archive-failing

  - name: archive fails for a moment, and then for long
    interval: 1m
    input_series:
      - {series: 'raftmq_leader{broker_name="a", instance="n1"}', values: '1x50'}
      - {series: 'raftmq_leader{broker_name="a", instance="n2"}', values: '0x50'}
      - {series: 'raftmq_archive_failing{broker_name="a", instance="n1"}', values: '0 1 0x7 1x30 0x9'}
      - series: 'raftmq_archive_lag_seconds{broker_name="a", instance="n1"}'
        values: '0 9000 0x7 0+60x30 0x9'
      - {series: 'raftmq_archive_lag_seconds{broker_name="a", instance="n2"}', values: '9000x50'}
      - {series: 'raftmq_archive_damaged_objects{broker_name="a", instance="n2"}', values: '0x44 1x5'}
      - {series: 'raftmq_log_events_total{event="archive-failing", instance="n1"}', values: '0 1x49'}
    alert_rule_test:
      - {alertname: RaftMQArchiveFailing, eval_time: 1m, exp_alerts: []}
      - {alertname: RaftMQArchiveBehind, eval_time: 1m, exp_alerts: []}
      - {alertname: RaftMQEvent, eval_time: 3m, exp_alerts: []}
      - alertname: RaftMQArchiveFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, broker_name: a, instance: n1}
            exp_annotations:
              summary: "n1 cannot use the archive of a"
              runbook: docs/operate/monitoring.md#archive-failing
      - alertname: RaftMQArchiveBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, broker_name: a}
            exp_annotations:
              summary: "The archive of a is 25m 0s behind"
              runbook: docs/operate/monitoring.md#archive-failing
      - {alertname: RaftMQArchiveBehind, eval_time: 42m, exp_alerts: []}
      - {alertname: RaftMQArchiveDamaged, eval_time: 42m, exp_alerts: []}
      - alertname: RaftMQArchiveDamaged
        eval_time: 46m
        exp_alerts:
          - exp_labels: {severity: critical, broker_name: a}
            exp_annotations:
              summary: "The archive of a has corrupt or missing objects"
              runbook: docs/operate/monitoring.md#archive-damaged

  - name: trend of a disk counts only once its archive is behind
    interval: 1m
    input_series:
      - {series: 'raftmq_disk_size_bytes{instance="n1"}', values: '1000x50'}
      - {series: 'raftmq_disk_reserve_bytes{instance="n1"}', values: '10x50'}
      - {series: 'raftmq_disk_free_bytes{instance="n1"}', values: '290-1x50'}
      - {series: 'raftmq_archive_lag_seconds{instance="n1"}', values: '0x29 900x20'}
    alert_rule_test:
      - {alertname: RaftMQDiskFilling, eval_time: 29m, exp_alerts: []}
      - alertname: RaftMQDiskFilling
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is filling: 24% is free"
              runbook: docs/operate/monitoring.md#disk-full
