{{- if .Values.networkPolicy.enabled -}}
# Without access control, the HTTP port changes the group for anyone who reaches it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "raftmq.metadata" (list . "") }}
spec:
  podSelector:
    matchLabels:
      {{- include "raftmq.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "raftmq.selector" . | nindent 14 }}
    {{- if include "raftmq.scalesAutomatically" . }}
    - ports:
        - port: 8081
      from:
        - podSelector:
            matchLabels:
              {{- include "raftmq.jobSelector" . | nindent 14 }}
    {{- end }}
    - ports:
        - port: 9876
        {{- range .Values.groups }}
        - port: {{ .port }}
        {{- end }}
        {{- range include "raftmq.vipPorts" . | fromYamlArray }}
        - port: {{ . }}
        {{- end }}
      {{- with .Values.networkPolicy.clientsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.networkPolicy.adminFrom }}
    - ports:
        - port: 8081
      from:
        {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
