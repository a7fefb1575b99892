# `scripts/check/chart --write` generates this from the chart. See docs/start/kubernetes.md.

# The nodes of RaftMQ, for Kubernetes 1.28 or later.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftmq
  labels:
    app.kubernetes.io/name: raftmq
spec:
  serviceName: raftmq-nodes
  # The members are in the group's log, so another number here does not change them.
  # See docs/operate/membership.md.
  replicas: 3
  # A pod's ordinal is its node's number, which starts at 1.
  ordinals:
    start: 1
  # The group is created only when all nodes answer, so no pod may wait for another one to be ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: raftmq
  template:
    metadata:
      labels:
        app.kubernetes.io/name: raftmq
    spec:
      # This covers RAFTMQ_DRAIN, the leadership transfers and the last checkpoint.
      terminationGracePeriodSeconds: 70
      # Kubernetes would describe the services in RAFTMQ_* variables, which is the prefix of the settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          # Two nodes on one host would lose the majority with it.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: raftmq
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: raftmq
      securityContext:
        fsGroup: 10911
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10911
        runAsNonRoot: true
        runAsUser: 10911
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: raftmq
          image: localhost/raftmq:0.5.0
          imagePullPolicy: IfNotPresent
          # The supervisor restarts a broker at once and keeps its connections; Kubernetes would take seconds.
          args:
            - supervise
            - --
            - --found
          env:
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RAFTMQ_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: RAFTMQ_DIR
              value: /var/lib/raftmq/data
            - name: RAFTMQ_SECRET_FILE
              value: /etc/raftmq/secret
            - name: RAFTMQ_LISTEN
              value: 0.0.0.0:10911
            - name: RAFTMQ_RAFT
              value: 0.0.0.0:10912
            - name: RAFTMQ_ADMIN
              value: 0.0.0.0:8081
            - name: RAFTMQ_NAMESRV_LISTEN
              value: 0.0.0.0:9876
            - name: RAFTMQ_ADVERTISE
              value: raftmq.$(NAMESPACE).svc:10911
            - name: RAFTMQ_PEERS
              value: 1=raftmq-1.raftmq-nodes:10912,2=raftmq-2.raftmq-nodes:10912,3=raftmq-3.raftmq-nodes:10912
            - name: RAFTMQ_NAMESRV
              value: raftmq-1.raftmq-nodes:9876;raftmq-2.raftmq-nodes:9876;raftmq-3.raftmq-nodes:9876
            - name: RAFTMQ_DRAIN
              value: "40"
            - name: RAFTMQ_CLUSTER
              value: "DefaultCluster"
            - name: RAFTMQ_BROKER_NAME
              value: "broker-a"
          ports:
            - name: clients
              containerPort: 10911
            - name: namesrv
              containerPort: 9876
            - name: raft
              containerPort: 10912
            - name: admin
              containerPort: 8081
          # If RAFTMQ_TLS is enforcing, each httpGet needs the scheme HTTPS.
          # After some crashes a start reads the whole log. This allows an hour for that.
          startupProbe:
            httpGet:
              path: /health
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          # The supervisor handles hangs. This probe is patient, as a restarted broker may read the whole log.
          livenessProbe:
            httpGet:
              path: /health
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          # An election ends long before three probes have failed.
          # The leader stays in the service while disks are full, because consumers still need it.
          readinessProbe:
            httpGet:
              path: /health/ready?full_disks=ok
              port: admin
            # DNS caches must learn this pod's address before an update or an eviction stops the next pod.
            # Evictions ignore minReadySeconds, and with Parallel so do the updates of older versions.
            initialDelaySeconds: 30
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: data
              mountPath: /var/lib/raftmq
            - name: secret
              mountPath: /etc/raftmq
              readOnly: true
      volumes:
        - name: secret
          secret:
            secretName: raftmq
            # This is 0440, in the notation that JSON and every version of YAML share.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 50Gi
