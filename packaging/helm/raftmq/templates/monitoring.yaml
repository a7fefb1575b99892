{{- /* The objects for the Prometheus Operator and for Grafana's sidecar. */}}
{{- $monitoring := .Values.monitoring }}
{{- if $monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "raftmq.metadata" (list . "") }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "raftmq.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      interval: {{ $monitoring.interval }}
      relabelings:
        # The alerts expect this job, and an instance that stays the same when its pod is replaced.
        - targetLabel: job
          replacement: raftmq
        - targetLabel: instance
          sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
          separator: /
      {{- if ne .Values.tls.mode "disabled" }}
      {{- $secret := include "raftmq.tlsSecret" . }}
      scheme: https
      tlsConfig:
        serverName: {{ include "raftmq.name" . }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ $secret }}, key: ca.crt}
        {{- if eq .Values.tls.clientAuth "require" }}
        cert:
          secret: {name: {{ $secret }}, key: tls.crt}
        keySecret: {name: {{ $secret }}, key: tls.key}
        {{- end }}
      {{- end }}
      {{- with $monitoring.tokenSecret }}
      authorization:
        credentials: {name: {{ . }}, key: token}
      {{- end }}
{{- end }}
{{- if $monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "raftmq.metadata" (list . "") }}
    {{- with $monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yml" | nindent 2 }}
{{- end }}
{{- if $monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
{{ include "raftmq.metadata" (list . "-dashboard") }}
    {{- merge (dict) $monitoring.labels (dict "grafana_dashboard" "1") | toYaml | nindent 4 }}
data:
  raftmq.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
