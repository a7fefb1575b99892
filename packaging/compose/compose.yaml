# Three RaftMQ nodes on one machine, for development and for trying failover. Security is off, so the ports
# are published on loopback only. A route names one address for a node, so choose where the clients run:
#
#   in this network   docker compose up --wait
#                     name servers: raftmq-1:9876;raftmq-2:9876;raftmq-3:9876
#   on the host       ADVERTISED_HOST=127.0.0.1 docker compose up --wait
#                     name servers: 127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878
name: raftmq

x-node: &node
  image: ${RAFTMQ_IMAGE:-localhost/raftmq:0.5.0}
  command: [supervise, --, --found]
  restart: unless-stopped
  # A stopping node serves its clients for up to 40 s.
  stop_grace_period: 70s
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  healthcheck:
    test: [CMD, raftmq, admin, ready]
    interval: 2s
    timeout: 2s
    start_period: 60s

x-settings: &settings
  RAFTMQ_DIR: /var/lib/raftmq/data
  RAFTMQ_RAFT: 0.0.0.0:10912
  RAFTMQ_ADMIN: 0.0.0.0:8081
  RAFTMQ_NAMESRV_LISTEN: 0.0.0.0:9876
  RAFTMQ_PEERS: 1=raftmq-1:10912,2=raftmq-2:10912,3=raftmq-3:10912
  RAFTMQ_NAMESRV: raftmq-1:9876;raftmq-2:9876;raftmq-3:9876
  # rocketmq-dashboard also uses the port two below each client port.
  RAFTMQ_VIP: "true"
  RAFTMQ_NO_SECRET: "true"
  RAFTMQ_SEGMENT_SIZE: 64MiB

services:
  raftmq-1:
    <<: *node
    environment:
      <<: *settings
      RAFTMQ_ID: 1
      RAFTMQ_LISTEN: 0.0.0.0:10911
      RAFTMQ_ADVERTISE: ${ADVERTISED_HOST:-raftmq-1}:10911
    ports: ["127.0.0.1:10909:10909", "127.0.0.1:10911:10911", "127.0.0.1:9876:9876", "127.0.0.1:8081:8081"]
    volumes: ["data-1:/var/lib/raftmq"]
  raftmq-2:
    <<: *node
    environment:
      <<: *settings
      RAFTMQ_ID: 2
      RAFTMQ_LISTEN: 0.0.0.0:11011
      RAFTMQ_ADVERTISE: ${ADVERTISED_HOST:-raftmq-2}:11011
    ports: ["127.0.0.1:11009:11009", "127.0.0.1:11011:11011", "127.0.0.1:9877:9876", "127.0.0.1:8082:8081"]
    volumes: ["data-2:/var/lib/raftmq"]
  raftmq-3:
    <<: *node
    environment:
      <<: *settings
      RAFTMQ_ID: 3
      RAFTMQ_LISTEN: 0.0.0.0:11111
      RAFTMQ_ADVERTISE: ${ADVERTISED_HOST:-raftmq-3}:11111
    ports: ["127.0.0.1:11109:11109", "127.0.0.1:11111:11111", "127.0.0.1:9878:9876", "127.0.0.1:8083:8081"]
    volumes: ["data-3:/var/lib/raftmq"]

volumes:
  data-1:
  data-2:
  data-3:
