# `scripts/check/chart --write` generates this from the chart. See docs/start/kubernetes.md.

# Clients use this one address as their name server, and their routes name it as the broker.
apiVersion: v1
kind: Service
metadata:
  name: raftmq
  labels:
    app.kubernetes.io/name: raftmq
spec:
  selector:
    app.kubernetes.io/name: raftmq
  ports:
    - name: clients
      port: 10911
      targetPort: clients
    - name: namesrv
      port: 9876
      targetPort: namesrv
---
# This service gives each node a name, such as raftmq-1.raftmq-nodes.
apiVersion: v1
kind: Service
metadata:
  name: raftmq-nodes
  labels:
    app.kubernetes.io/name: raftmq
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: raftmq
  ports:
    - name: raft
      port: 10912
      targetPort: raft
    - name: namesrv
      port: 9876
      targetPort: namesrv
    - name: admin
      port: 8081
      targetPort: admin
