# Kubernetes evicts one node at a time, so that the group keeps its majority.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "raftmq.metadata" (list . "") }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "raftmq.selector" . | nindent 6 }}
