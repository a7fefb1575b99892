apiVersion: v2
name: raftmq
description: A message broker for Apache RocketMQ clients whose commit log is a Raft log
type: application
version: 0.5.0
appVersion: 0.5.0
# Pods have a label with their ordinal from this version on.
kubeVersion: ">=1.28.0-0"
keywords: [rocketmq, messaging, raft]
