# `scripts/check/chart --write` generates this from the chart. See docs/start/kubernetes.md.

# Kubernetes evicts one node at a time, so that the group keeps its majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftmq
  labels:
    app.kubernetes.io/name: raftmq
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: raftmq
