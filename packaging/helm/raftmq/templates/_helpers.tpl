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

{{/*
Is "true" if the chart opens the VIP ports although no value asks for them. It does so for a new installation, and keeps them
open afterwards. A tool that renders the chart without the cluster calls every run an installation, so it opens no port.
*/}}
{{- define "raftmq.opensVipByDefault" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftmq.name" .) -}}
{{- /* Only a cluster answers with a list, even an empty one. Helm may list Secrets, because it keeps its releases in them. */ -}}
{{- $isOpen := and .Release.IsInstall (not $running) (hasKey (lookup "v1" "Secret" .Release.Namespace "") "items") -}}
{{- if $running -}}
  {{- range (first $running.spec.template.spec.containers).env -}}
    {{- $isOpen = or $isOpen (and (eq .name "RAFTMQ_VIP") (eq (toString .value) "true")) -}}
  {{- end -}}
{{- end -}}
{{- /* A node port may be taken by another service, which would make the installation fail. */ -}}
{{- $isLeftOut := or (hasKey (.Values.settings | default dict) "vip") (eq .Values.service.type "NodePort") -}}
{{- range .Values.extraEnv -}}
  {{- $isLeftOut = or $isLeftOut (eq (toString .name) "RAFTMQ_VIP") -}}
{{- end -}}
{{- $taken := list 8081 9876 10912 (int .Values.service.namesrvPort) -}}
{{- range .Values.groups }}{{ $taken = append $taken (int .port) }}{{ end -}}
{{- range .Values.groups -}}
  {{- $isLeftOut = or $isLeftOut (has (sub .port 2 | int) $taken) -}}
{{- end -}}
{{- if and $isOpen (not $isLeftOut) }}true{{ end -}}
{{- end -}}

{{/* The VIP ports, as a YAML list. It is empty if they are closed. */}}
{{- define "raftmq.vipPorts" -}}
{{- if or (eq (toString (.Values.settings).vip) "true") (include "raftmq.opensVipByDefault" .) -}}
{{- range .Values.groups }}
- {{ sub .port 2 }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes the root and a port, and returns the address on which a node listens there, as a YAML text. */}}
{{- define "raftmq.listenAddress" -}}
{{- if (first .).Values.ipv6 }}"[::]:{{ last . }}"{{ else }}0.0.0.0:{{ last . }}{{ end -}}
{{- end -}}

{{/* service.advertisedHost as it is written before a port, where an IPv6 address needs brackets. */}}
{{- define "raftmq.advertisedHost" -}}
{{- with .Values.service.advertisedHost }}{{ if contains ":" . }}[{{ . }}]{{ else }}{{ . }}{{ end }}{{ end -}}
{{- end -}}

{{/* OpenShift gives each pod ids from the range of its namespace, and refuses a pod that names others. */}}
{{- define "raftmq.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict -}}
{{- if .Values.openShift }}{{ $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}{{ end -}}
{{- toYaml $context -}}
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

{{/* Takes a text, and is "true" if the text is an IPv6 address in hexadecimal groups, without brackets. */}}
{{- define "raftmq.isIpv6Address" -}}
{{- $groups := "[0-9A-Fa-f]{1,4}(:[0-9A-Fa-f]{1,4})*" -}}
{{- $count := splitList ":" . | compact | len -}}
{{- $isFull := and (regexMatch (printf "^%s$" $groups) .) (eq $count 8) -}}
{{- $isShortened := and (regexMatch (printf "^(%s)?::(%s)?$" $groups $groups) .) (lt $count 8) -}}
{{- if or $isFull $isShortened }}true{{ end -}}
{{- end -}}

{{/* The dnsNames and ipAddresses of the certificate. Loopback serves `kubectl exec` and `port-forward`. */}}
{{- define "raftmq.certificateHosts" -}}
{{- $names := list "localhost" -}}
{{- $addresses := list "127.0.0.1" -}}
{{- if .Values.ipv6 }}{{ $addresses = append $addresses "::1" }}{{ end -}}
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
