{{- /* The objects that change the number of nodes and of broker groups while the pods keep running. */}}
{{- if include "raftmq.scalesAutomatically" . }}
{{- $name := include "raftmq.name" . }}
{{- $plan := include "raftmq.plan" . | fromJson }}
{{- $hosts := include "raftmq.nodeHosts" . | fromYamlArray }}
{{- $nameServers := list }}
{{- $peers := list }}
{{- range $index, $host := $hosts }}
  {{- /* The members add each other's name servers, so the list needs only nodes that rarely leave. */}}
  {{- if lt $index 3 }}{{ $nameServers = append $nameServers (print $host ":9876") }}{{ end }}
  {{- /*
  A founder that has lost its volume must find the later nodes, or it could found a second cluster. But named
  founders may still have to found the first one, which needs all nodes of this list.
  */}}
  {{- if or (lt $index (int $plan.founders)) (not ($.Values.scaling).founders) }}
    {{- $peers = append $peers (printf "%d=%s:10912" (add1 $index) $host) }}
  {{- end }}
{{- end }}
# These settings depend on the number of nodes. In the pod template, each change would restart all pods.
apiVersion: v1
kind: ConfigMap
{{ include "raftmq.metadata" (list . "-nodes") }}
data:
  plan.json: {{ toJson $plan | squote }}
  {{- range $index, $host := $hosts }}
  {{ add1 $index }}.toml: |
    namesrv = {{ join ";" $nameServers | quote }}
    {{- if lt $index (int $plan.founders) }}
    peers = {{ join "," $peers | quote }}
    found = true
    {{- else }}
    join_cluster = "{{ slice $hosts 0 (min $index 3 | int) | join ":8081," }}:8081"
    raft_advertise = "{{ $host }}:10912"
    {{- end }}
  {{- end }}

{{- $flags := list }}
{{- range .Values.groups }}
  {{- if .retired }}
    {{- $flags = append $flags (print "--retire=" .name) }}
  {{- else if hasKey $plan.addedGroups .name }}
    {{- $flags = append $flags (printf "--broker=%s=%d" .name (int .port)) }}
  {{- end }}
{{- end }}
{{- if or $flags (lt $plan.founders $plan.nodes) }}
{{- $next := include (print .Template.BasePath "/statefulset.yaml") . | fromYaml }}
{{- $pod := include "raftmq.applyPod" (list . $next $flags "OnFailure") }}
---
# This Job gives new nodes their replicas, and adds and retires broker groups.
# The pod of a Job cannot change, so each version of the pod gets a Job with another name.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ trunc 46 $name | trimSuffix "-" }}-apply-{{ sha256sum $pod | trunc 8 }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "raftmq.labels" . | nindent 4 }}
    {{- include "raftmq.jobSelector" . | nindent 4 }}
spec:
  # The command can be repeated, and new pods may wait long for a host.
  backoffLimit: 1000
  template:
    {{- $pod | nindent 4 }}
{{- end }}

{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and (include "raftmq.lastPlan" . | fromJson) (dig "status" "readyReplicas" 0 $running) }}
{{- if gt (int $running.spec.replicas) (int .Values.replicas) }}
---
# This Job decommissions nodes before their pods end. It logs in as the running pods do, because the Secrets
# of the new values may not exist yet.
apiVersion: batch/v1
kind: Job
{{ include "raftmq.metadata" (list . "-scale-in") }}
    {{- include "raftmq.jobSelector" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    {{- include "raftmq.applyPod" (list . $running list "Never") | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
