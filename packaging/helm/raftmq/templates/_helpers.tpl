{{/* Names, labels and other parts that several objects share. */}}

{{- define "raftmq.name" -}}
{{- $suffix := contains "raftmq" .Release.Name | ternary "" "-raftmq" -}}
{{- .Values.fullnameOverride | default (print .Release.Name $suffix) -}}
{{- end -}}

{{/* A selector cannot change, and the plain manifests have this one label. So it tells releases apart. */}}
{{- define "raftmq.selector" -}}
app.kubernetes.io/name: {{ include "raftmq.name" . }}
{{- end -}}

{{- define "raftmq.labels" -}}
{{ include "raftmq.selector" . }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* Takes the root and the suffix of the object's name. It ends with the labels, so more can follow. */}}
{{- define "raftmq.metadata" -}}
{{- $root := first . -}}
metadata:
  name: {{ include "raftmq.name" $root }}{{ last . }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- include "raftmq.labels" $root | nindent 4 }}
{{- end -}}

{{- define "raftmq.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end -}}

{{/* Takes the index of a group. */}}
{{- define "raftmq.portName" -}}
clients{{ if . }}-{{ add1 . }}{{ end }}
{{- end -}}

{{/* The further ports that the setting `vip` opens, as a YAML list. */}}
{{- define "raftmq.vipPorts" -}}
{{- if eq (toString (.Values.settings).vip) "true" -}}
{{- range .Values.groups }}
- {{ sub .port 2 }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The names by which the nodes reach each other, as a YAML list. */}}
{{- define "raftmq.nodeHosts" -}}
{{- $name := include "raftmq.name" . -}}
{{- range until (int .Values.replicas) }}
- {{ $name }}-{{ add1 . }}.{{ $name }}-nodes
{{- end -}}
{{- end -}}

{{- define "raftmq.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "raftmq.name" .) "-tls") }}
{{- end -}}

{{/* The dnsNames and ipAddresses of the certificate. Loopback serves `kubectl exec` and `port-forward`. */}}
{{- define "raftmq.certificateHosts" -}}
{{- $names := list "localhost" -}}
{{- $addresses := list "127.0.0.1" -}}
{{- range append (include "raftmq.nodeHosts" . | fromYamlArray) (include "raftmq.name" .) -}}
  {{- $host := print . "." $.Release.Namespace -}}
  {{- $full := print $host ".svc." $.Values.clusterDomain -}}
  {{- $names = concat $names (list . $host (print $host ".svc") $full) -}}
{{- end -}}
{{- range append .Values.tls.extraHosts .Values.service.advertisedHost | compact -}}
  {{- if regexMatch "^[0-9.]+$|:" . -}}
    {{- $addresses = append $addresses . -}}
  {{- else -}}
    {{- $names = append $names . -}}
  {{- end -}}
{{- end -}}
{{- dict "dnsNames" (uniq $names) "ipAddresses" (uniq $addresses) | toYaml -}}
{{- end -}}

{{/*
Takes the root, "health" or "ready", and a group or "" for all. The kubelet has no client certificate, so a
command asks a node that requires one.
*/}}
{{- define "raftmq.probe" -}}
{{- $tls := (first .).Values.tls -}}
{{- $question := index . 1 -}}
{{- $isReadiness := eq $question "ready" -}}
{{- $group := last . -}}
{{- /* The service sends the clients of every broker group to every ready pod. */ -}}
{{- $needsReplicas := and $isReadiness (not $group) (include "raftmq.scalesAutomatically" (first .)) -}}
{{- if and (eq $tls.mode "enforcing") (eq $tls.clientAuth "require") -}}
exec:
  command: [raftmq, admin, {{ $question }}{{ if $isReadiness }}, --full-disks-ok{{ end }}
    {{- if $needsReplicas }}, --all-replicas{{ end }}
    {{- with $group }}, --broker={{ . }}{{ end }}]
{{- else -}}
httpGet:
  path: {{ with $group }}/brokers/{{ . }}{{ end }}/health{{ if $isReadiness }}/ready?full_disks=ok{{ end }}
    {{- if $needsReplicas }}&replicas=all{{ end }}
  port: admin
  {{- if eq $tls.mode "enforcing" }}
  scheme: HTTPS
  {{- end }}
{{- end -}}
{{- end -}}
