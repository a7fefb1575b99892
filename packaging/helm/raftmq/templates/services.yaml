{{- $service := .Values.service -}}
{{- /* The pods name only the ports of the broker groups in their settings. */ -}}
{{- $targets := dict -}}
{{- range $index, $group := include "raftmq.foundingGroups" . | fromJsonArray -}}
  {{- $_ := set $targets $group.name (include "raftmq.portName" $index) -}}
{{- end -}}
# Clients use this one address as their name server, and their routes name it as the broker.
apiVersion: v1
kind: Service
{{ include "raftmq.metadata" (list . "") }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne $service.type "ClusterIP" }}
  type: {{ $service.type }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy }}
  {{- end }}
  {{- with $service.loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "raftmq.selector" . | nindent 4 }}
  ports:
    {{- range $index, $group := .Values.groups }}
    - name: {{ include "raftmq.portName" $index }}
      port: {{ $group.port }}
      targetPort: {{ get $targets $group.name | default $group.port }}
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ $group.port }}
      {{- end }}
    {{- end }}
    {{- range include "raftmq.vipPorts" . | fromYamlArray }}
    - name: vip-{{ . }}
      port: {{ . }}
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
    - name: namesrv
      port: {{ $service.namesrvPort }}
      targetPort: namesrv
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ $service.namesrvPort }}
      {{- end }}
---
# This service gives each node a name, such as {{ include "raftmq.nodeHosts" . | fromYamlArray | first }}.
apiVersion: v1
kind: Service
{{ include "raftmq.metadata" (list . "-nodes") }}
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector:
    {{- include "raftmq.selector" . | nindent 4 }}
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
