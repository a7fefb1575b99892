{{- $name := include "raftmq.name" . -}}
{{- $scalesAutomatically := include "raftmq.scalesAutomatically" . -}}
{{- $secrets := dict -}}
{{- if ne .Values.tls.mode "disabled" -}}
  {{- $_ := set $secrets "tls" (include "raftmq.tlsSecret" .) -}}
{{- end -}}
{{- if ne .Values.acl.mode "disabled" -}}
  {{- $_ := set $secrets "acl" (.Values.acl.existingSecret | default (print $name "-acl")) -}}
{{- end -}}
# The nodes of RaftMQ, for Kubernetes 1.28 or later.
apiVersion: apps/v1
kind: StatefulSet
{{ include "raftmq.metadata" (list . "") }}
spec:
  serviceName: {{ $name }}-nodes
  # The members are in the group's log, so another number here does not change them.
  # See docs/operate/membership.md.
  replicas: {{ .Values.replicas }}
  # A pod's ordinal is its node's number, which starts at 1.
  ordinals:
    start: 1
  # The group is created only when all nodes answer, so no pod may wait for another one to be ready.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ .Values.updates.strategy }}
  selector:
    matchLabels:
      {{- include "raftmq.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "raftmq.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # This covers RAFTMQ_DRAIN, the leadership transfers and the last checkpoint.
      terminationGracePeriodSeconds: {{ add .Values.updates.drainSeconds 30 }}
      # Kubernetes would describe the services in RAFTMQ_* variables, which is the prefix of the settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- range list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations"
        "topologySpreadConstraints" }}
      {{- if get $.Values . }}
      {{- pick $.Values . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        {{- with .Values.nodeAffinity }}
        nodeAffinity:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        podAntiAffinity:
          {{- if .Values.separateHosts }}
          # Two nodes on one host would lose the majority with it.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "raftmq.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    {{- include "raftmq.selector" . | nindent 20 }}
      securityContext:
        {{- include "raftmq.podSecurityContext" . | nindent 8 }}
      containers:
        - name: raftmq
          image: {{ include "raftmq.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The supervisor restarts a broker at once and keeps its connections; Kubernetes would take seconds.
          args:
            - supervise
            - --
            {{- if not $scalesAutomatically }}
            - --found
            {{- end }}
            {{- /* A node refuses a misspelt flag, but only warns of a misspelt variable. */}}
            {{- range $key, $value := .Values.settings }}
            {{- $text := kindIs "string" $value | ternary $value (toJson $value) }}
            - {{ printf "--%s=%s" (replace "_" "-" $key) $text | quote }}
            {{- end }}
          {{- with (.Values.archive).existingSecret }}
          envFrom:
            - secretRef:
                name: {{ . | quote }}
          {{- end }}
          env:
            {{- include "raftmq.environment" . | nindent 12 }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            {{- range $index, $group := include "raftmq.foundingGroups" . | fromJsonArray }}
            - name: {{ include "raftmq.portName" $index }}
              containerPort: {{ $group.port }}
            {{- end }}
            - name: namesrv
              containerPort: 9876
            - name: raft
              containerPort: 10912
            - name: admin
              containerPort: 8081
          # If RAFTMQ_TLS is enforcing, each httpGet needs the scheme HTTPS.
          # After some crashes a start reads the whole log. This allows an hour for that.
          startupProbe:
            {{- include "raftmq.probe" (list . "health" "") | nindent 12 }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          # The supervisor handles hangs. This probe is patient, as a restarted broker may read the whole log.
          livenessProbe:
            {{- include "raftmq.probe" (list . "health" "") | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          # An election ends long before three probes have failed.
          # The leader stays in the service while disks are full, because consumers still need it.
          readinessProbe:
            {{- include "raftmq.probe" (list . "ready" .Values.updates.readyGroup) | nindent 12 }}
            {{- if gt (include "raftmq.plan" . | fromJson | dig "nodesMax" 1 | int) 1 }}
            # DNS caches must learn this pod's address before an update or an eviction stops the next pod.
            # Evictions ignore minReadySeconds, and with Parallel so do the updates of older versions.
            initialDelaySeconds: {{ .Values.updates.settleSeconds }}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: data
              mountPath: /var/lib/raftmq
            - name: secret
              mountPath: /etc/raftmq
              readOnly: true
            {{- if $scalesAutomatically }}
            - name: node-settings
              mountPath: /etc/raftmq-nodes
              readOnly: true
            {{- end }}
            {{- range $volume, $_ := $secrets }}
            - name: {{ $volume }}
              mountPath: /etc/raftmq-{{ $volume }}
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ .Values.members.existingSecret | default $name }}
            # This is 0440, in the notation that JSON and every version of YAML share.
            defaultMode: 288
        {{- if $scalesAutomatically }}
        - name: node-settings
          configMap:
            name: {{ $name }}-nodes
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret:
            secretName: {{ $secret }}
            defaultMode: 288
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
