{{- /* The nodes' certificate, from cert-manager or from an authority that the chart makes once. */}}
{{- if and (ne .Values.tls.mode "disabled") (not .Values.tls.existingSecret) }}
{{- $name := include "raftmq.name" . }}
{{- $hosts := include "raftmq.certificateHosts" . | fromYaml }}
{{- if .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "raftmq.metadata" (list . "") }}
spec:
  secretName: {{ include "raftmq.tlsSecret" . }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  commonName: {{ $name }}
  # A node is also a client of the others.
  usages: [digital signature, key encipherment, server auth, client auth]
  {{- toYaml $hosts | nindent 2 }}
{{- else }}
{{- $authority := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
  {{- $authority = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
  {{- $authority = genCA (print $name " authority") 7300 }}
{{- end }}
{{- $certificate := genSignedCert $name $hosts.ipAddresses $hosts.dnsNames 730 $authority }}
# No pod mounts the authority's key.
apiVersion: v1
kind: Secret
{{ include "raftmq.metadata" (list . "-ca") }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
immutable: true
data:
  tls.crt: {{ b64enc $authority.Cert }}
  tls.key: {{ b64enc $authority.Key }}
---
# Each upgrade renews this certificate, and the nodes read it without a restart.
apiVersion: v1
kind: Secret
{{ include "raftmq.metadata" (list . "-tls") }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
