# Prometheus alert rules for RaftMQ. They expect the job name "raftmq". The annotation `runbook` names the section of the
# documentation that has the remedy. `scripts/check/monitoring --rules` runs their tests, which are in alerts.test.yml.
groups:
  - name: raftmq-members
    rules:
      - alert: RaftMQNotScraped
        expr: absent(up{job="raftmq"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no target in the job raftmq"
          runbook: docs/operate/monitoring.md#nodes-without-metrics

      - alert: RaftMQNodeDown
        expr: up{job="raftmq"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes"
          runbook: docs/operate/monitoring.md#nodes-without-metrics

      # The rule looks back a day, so that it also knows a group whose nodes are all down. It forgets targets that are removed.
      - alert: RaftMQNoLeader
        expr: |
          group by (cluster, broker_name) (last_over_time(raftmq_member_running[1d]) and on (job, instance) up)
          unless on (cluster, broker_name) raftmq_lease_held == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.broker_name }} has no leader, so it stores no messages"
          runbook: docs/operate/monitoring.md#no-leader

      - alert: RaftMQMemberStopped
        expr: raftmq_member_running == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The member of {{ $labels.broker_name }} on {{ $labels.instance }} does not run"
          runbook: docs/operate/monitoring.md#member-stopped

      - alert: RaftMQMemberUnreachable
        expr: max by (cluster, broker_name, peer) (raftmq_peer_online) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} stores no entries from the leader of {{ $labels.broker_name }}"
          runbook: docs/operate/monitoring.md#member-unreachable

      - alert: RaftMQMemberNotReady
        expr: raftmq_member_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The member of {{ $labels.broker_name }} on {{ $labels.instance }} is not ready"
          runbook: docs/operate/monitoring.md#lost-redundancy

      # A group of 2n + 1 voters can lose n of them.
      - alert: RaftMQRedundancyLost
        expr: |
          max by (cluster, broker_name) (
            count without (peer, voter) (raftmq_peer_online{voter="true"} == 0) >= floor((raftmq_voters - 1) / 2)
          )
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.broker_name }} stops if one more member fails"
          runbook: docs/operate/monitoring.md#lost-redundancy

      # A rolling upgrade takes one or two elections.
      - alert: RaftMQFrequentElections
        expr: max by (cluster, broker_name) (changes(raftmq_term[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.broker_name }} has had {{ $value }} or more elections in 15 minutes"
          runbook: docs/operate/monitoring.md#frequent-elections

      # The CPU time begins at 0 in each new process.
      - alert: RaftMQFrequentRestarts
        expr: resets(process_cpu_seconds_total{job="raftmq"}[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "The broker on {{ $labels.instance }} has restarted {{ $value }} times in an hour"
          runbook: docs/operate/monitoring.md#broker-restarted

      - alert: RaftMQClockSkew
        expr: max by (cluster, broker_name, peer) (abs(raftmq_peer_clock_ahead_seconds)) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of node {{ $labels.peer }} and the leader of {{ $labels.broker_name }} differ by {{ $value | humanizeDuration }}"
          runbook: docs/operate/monitoring.md#clock-skew

      - alert: RaftMQUpgradeUnfinished
        expr: max by (cluster, broker_name) (raftmq_highest_feature_level) > max by (cluster, broker_name) (raftmq_feature_level)
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The upgrade of {{ $labels.broker_name }} has not been finished for a day"
          runbook: docs/operate/monitoring.md#upgrade-unfinished

  - name: raftmq-storage
    rules:
      # Retention deletes whole segments, so free space rises and falls. A trend counts only on a disk that is 70 % full.
      # It does not count while an archive keeps up, as archived segments leave a disk that needs space.
      - alert: RaftMQDiskFilling
        expr: |
          raftmq_disk_free_bytes / raftmq_disk_size_bytes < 0.1
          or raftmq_disk_free_bytes / raftmq_disk_size_bytes < 0.3
            and predict_linear(raftmq_disk_free_bytes[1h], 6 * 3600) < raftmq_disk_reserve_bytes
            unless raftmq_archive_lag_seconds < 600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling: {{ $value | humanizePercentage }} is free"
          runbook: docs/operate/monitoring.md#disk-full

      - alert: RaftMQFewInodes
        expr: raftmq_disk_free_inodes / raftmq_disk_inodes < 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the inodes of {{ $labels.instance }} are free"
          runbook: docs/operate/monitoring.md#disk-full

      - alert: RaftMQTaskStalled
        expr: raftmq_task_stalled_seconds > 120
        labels: {severity: critical}
        annotations:
          summary: >-
            The task {{ $labels.task }} of {{ $labels.broker_name }} makes no progress:
            `raftmq status` names the cause and the remedy
          runbook: docs/operate/monitoring.md#task-stalled

      - alert: RaftMQDiskFull
        expr: raftmq_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The member of {{ $labels.broker_name }} on {{ $labels.instance }} stores nothing, as disks are full"
          runbook: docs/operate/monitoring.md#disk-full

      - alert: RaftMQLogCorrupt
        expr: raftmq_log_corrupt_frames > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The log of {{ $labels.broker_name }} on {{ $labels.instance }} has corrupt entries that are not repaired"
          runbook: docs/operate/monitoring.md#corrupt-data

      - alert: RaftMQArchiveFailing
        expr: raftmq_archive_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the archive of {{ $labels.broker_name }}"
          runbook: docs/operate/monitoring.md#archive-failing

      # A member that is behind knows neither the latest segments nor the latest uploads.
      - alert: RaftMQArchiveBehind
        expr: max by (cluster, broker_name) (raftmq_archive_lag_seconds and raftmq_leader == 1) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.broker_name }} is {{ $value | humanizeDuration }} behind"
          runbook: docs/operate/monitoring.md#archive-failing

      # Each segment waits a moment for a second member, so only a lasting wait counts.
      - alert: RaftMQArchiveUnconfirmed
        expr: max by (cluster, broker_name) (raftmq_archive_unconfirmed_bytes and raftmq_leader == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Only the leader of {{ $labels.broker_name }} finds the newest objects of its archive"
          runbook: docs/operate/monitoring.md#archive-failing

      - alert: RaftMQArchiveDamaged
        expr: max by (cluster, broker_name) (raftmq_archive_damaged_objects) > 0
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.broker_name }} has corrupt or missing objects"
          runbook: docs/operate/monitoring.md#archive-damaged

      - alert: RaftMQSlowSyncs
        expr: histogram_quantile(0.99, rate(raftmq_sync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the syncs of {{ $labels.broker_name }} on {{ $labels.instance }} take over 250 ms"
          runbook: docs/operate/monitoring.md#slow-syncs

      - alert: RaftMQTableNearLimit
        expr: max by (cluster, broker_name, table) (raftmq_table_entries / raftmq_table_entries_limit) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.table }} of {{ $labels.broker_name }} are at {{ $value | humanizePercentage }} of their limit"
          runbook: docs/operate/monitoring.md#table-limit

  - name: raftmq-clients
    rules:
      - alert: RaftMQBudgetNearLimit
        expr: raftmq_budget_used / (raftmq_budget_limit > 0) >= 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clients of {{ $labels.instance }} use {{ $value | humanizePercentage }} of its {{ $labels.budget }}"
          runbook: docs/operate/monitoring.md#budgets-near-their-limits
      # The refusals of one election leave the window before the alert fires.
      - alert: RaftMQSendsRefused
        expr: |
          sum by (cluster, broker_name, reason) (
            rate(raftmq_refused_sends_total{reason=~"disk_full|busy|unavailable|outcome_unknown|corrupt"}[2m])
          ) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.broker_name }} refuses valid sends: {{ $labels.reason }}"
          runbook: docs/operate/monitoring.md#refused-sends

      - alert: RaftMQInvalidSends
        expr: |
          sum by (cluster, broker_name, reason) (
            rate(raftmq_refused_sends_total{reason!~"disk_full|busy|unavailable|outcome_unknown|corrupt"}[5m])
          ) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Producers keep sending messages that {{ $labels.broker_name }} cannot accept: {{ $labels.reason }}"
          runbook: docs/operate/monitoring.md#refused-sends

      - alert: RaftMQConsumerLag
        expr: |
          max by (cluster, broker_name, consumer_group, topic) (
            label_replace(rocketmq_consumer_lag_latency_milliseconds{job="raftmq", is_system="false"}, "broker_name", "$1", "node_id", "(.*)")
          ) / 1000 > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer_group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }} on {{ $labels.broker_name }}"
          runbook: docs/operate/monitoring.md#consumer-lag

      # A series begins with its first dead letter, which increase() misses. The second term finds such series.
      - alert: RaftMQDeadLetters
        expr: |
          group by (cluster, broker_name, consumer_group) (label_replace(
            increase(rocketmq_send_to_dlq_messages_total{job="raftmq"}[15m]) > 0
            or rocketmq_send_to_dlq_messages_total{job="raftmq"} > 0 unless rocketmq_send_to_dlq_messages_total offset 15m,
            "broker_name", "$1", "node_id", "(.*)"
          ))
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.consumer_group }} has new dead letters on {{ $labels.broker_name }}"
          runbook: docs/operate/monitoring.md#dead-letters

  - name: raftmq-events
    rules:
      # increase() misses the events that a process logs before its first scrape. The other terms find them on a new target and
      # after a restart.
      - record: raftmq:log_events:recent
        expr: |
          increase(raftmq_log_events_total[15m]) > 0
          or raftmq_log_events_total > 0 unless raftmq_log_events_total offset 15m
          or raftmq_log_events_total > 0 and on (job, instance) resets(process_cpu_seconds_total{job="raftmq"}[15m]) > 0

      - alert: RaftMQCriticalEvent
        expr: raftmq:log_events:recent{event=~"two-groups|disk-failure"}
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has logged the event {{ $labels.event }}"
          runbook: "docs/operate/monitoring.md#{{ $labels.event }}"

      # This leaves out the events whose state another rule watches. Some of them also occur in every planned restart.
      - alert: RaftMQEvent
        expr: |
          raftmq:log_events:recent{
            event!~"two-groups|disk-failure|task-stalled|archive-failing|archive-damaged",
            event!~"no-leader|member-unreachable|clock-skew|disk-full|overload|upgrade-unfinished|name-server-unreachable"
          }
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has logged the event {{ $labels.event }}"
          runbook: "docs/operate/monitoring.md#{{ $labels.event }}"
