{{/* The variables of a node: the settings that the chart decides, and the login for `kubectl exec`. */}}
{{- define "raftmq.environment" -}}
{{- $first := first .Values.groups -}}
{{- $service := print (include "raftmq.name" .) ".$(NAMESPACE).svc" -}}
{{- $peers := list -}}
{{- $nameServers := list -}}
{{- range $index, $host := include "raftmq.nodeHosts" . | fromYamlArray -}}
  {{- $peers = append $peers (printf "%d=%s:10912" (add1 $index) $host) -}}
  {{- $nameServers = append $nameServers (print $host ":9876") -}}
{{- end -}}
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
  value: {{ include "raftmq.listenAddress" (list . $first.port) }}
- name: RAFTMQ_RAFT
  value: {{ include "raftmq.listenAddress" (list . 10912) }}
- name: RAFTMQ_ADMIN
  value: {{ include "raftmq.listenAddress" (list . 8081) }}
- name: RAFTMQ_NAMESRV_LISTEN
  value: {{ include "raftmq.listenAddress" (list . 9876) }}
- name: RAFTMQ_ADVERTISE
  {{- $advertised := print (include "raftmq.advertisedHost" . | default $service) ":" $first.port }}
  value: {{ if hasPrefix "[" $advertised }}{{ quote $advertised }}{{ else }}{{ $advertised }}{{ end }}
{{- if include "raftmq.scalesAutomatically" . }}
- name: RAFTMQ_CONFIG
  value: /etc/raftmq-nodes/$(RAFTMQ_ID).toml
{{- else }}
- name: RAFTMQ_PEERS
  value: {{ join "," $peers }}
- name: RAFTMQ_NAMESRV
  value: {{ join ";" $nameServers }}
{{- end }}
- name: RAFTMQ_DRAIN
  value: {{ .Values.updates.drainSeconds | quote }}
- name: RAFTMQ_CLUSTER
  value: {{ .Values.cluster | quote }}
- name: RAFTMQ_BROKER_NAME
  value: {{ $first.name | quote }}
{{- with include "raftmq.foundingGroups" . | fromJsonArray | rest }}
- name: RAFTMQ_GROUP
  value: {{ range $index, $_ := . }}{{ if $index }},{{ end }}{{ .name }}={{ $.Values.ipv6 | default false | ternary "[::]" "0.0.0.0" }}:{{ .port }}{{ end }}
{{- end }}
{{- if include "raftmq.opensVipByDefault" . }}
- name: RAFTMQ_VIP
  value: "true"
{{- end }}
{{- with (.Values.archive).url }}
- name: RAFTMQ_ARCHIVE
  value: {{ . | quote }}
{{- end }}
{{- if ne .Values.tls.mode "disabled" }}
- name: RAFTMQ_TLS
  value: {{ .Values.tls.mode }}
- name: RAFTMQ_TLS_CLIENT_AUTH
  value: {{ .Values.tls.clientAuth }}
{{- range list "TLS" "CLIENT" }}
- name: RAFTMQ_{{ . }}_CA_FILE
  value: /etc/raftmq-tls/ca.crt
- name: RAFTMQ_{{ . }}_CERT_FILE
  value: /etc/raftmq-tls/tls.crt
- name: RAFTMQ_{{ . }}_KEY_FILE
  value: /etc/raftmq-tls/tls.key
{{- end }}
{{- end }}
{{- if ne .Values.acl.mode "disabled" }}
- name: RAFTMQ_ACL
  value: {{ eq .Values.acl.mode "enforcing" | quote }}
- name: RAFTMQ_ACL_KEY_FILE
  value: /etc/raftmq-acl/acl.key
- name: RAFTMQ_CLIENT_ACL_KEY_FILE
  value: /etc/raftmq-acl/acl.key
{{- end }}
{{- end -}}
