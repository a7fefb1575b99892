{{- /* The random secrets. They are made once and outlive the release, as the volumes do that need them. */}}
{{- $keys := dict }}
{{- if not .Values.members.existingSecret }}
  {{- $_ := set $keys "" "secret" }}
{{- end }}
{{- if and (ne .Values.acl.mode "disabled") (not .Values.acl.existingSecret) }}
  {{- $_ := set $keys "-acl" "acl.key" }}
{{- end }}
{{- range $suffix, $key := $keys }}
{{- $stored := lookup "v1" "Secret" $.Release.Namespace (print (include "raftmq.name" $) $suffix) }}
---
apiVersion: v1
kind: Secret
{{ include "raftmq.metadata" (list $ $suffix) }}
  annotations:
    helm.sh/resource-policy: keep
# A tool that renders the chart without the cluster gets an error, and cannot replace the value.
immutable: true
data:
  {{ $key }}: {{ dig "data" $key (randAlphaNum 48 | b64enc) $stored }}
{{- end }}
