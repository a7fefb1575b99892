# A Prometheus configuration for the group of `raftmq cluster up`.
# docs/operate/monitoring.md shows how to use it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  # The alert rules expect this job name.
  - job_name: raftmq
    static_configs:
      # The address `admin` of every node, and not that of a load balancer: each node reports only its own figures.
      - targets: ["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]
