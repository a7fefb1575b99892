{{- /* The nodes' certificate, from cert-manager or from an authority that the chart makes once. */}}
{{- if and (ne .Values.tls.mode "disabled") (not .Values.tls.existingSecret) }}
{{- $name := include "raftmq.name" . }}
{{- $hosts := include "raftmq.certificateHosts" . | fromYaml }}
{{- $storedAuthority := (lookup "v1" "Secret" .Release.Namespace (print $name "-ca")).data }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (print $name "-tls") }}
{{- $issuer := .Values.tls.issuerRef }}
{{- if .Values.tls.certManager }}
{{- $issuer = dict "name" $name "kind" "Issuer" }}
{{- if not $storedAuthority }}
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "raftmq.metadata" (list . "-self-signed") }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "raftmq.metadata" (list . "-authority") }}
spec:
  secretName: {{ $name }}-authority
  issuerRef: {name: {{ $name }}-self-signed, kind: Issuer}
  isCA: true
  commonName: {{ $name }} authority
  # Clients trust this authority, so it lasts for 20 years, and a renewal keeps its key.
  duration: 175200h
  privateKey: {rotationPolicy: Never}
---
{{- end }}
# If the chart has made an authority before, cert-manager goes on with that one.
apiVersion: cert-manager.io/v1
kind: Issuer
{{ include "raftmq.metadata" (list . "") }}
spec:
  ca:
    secretName: {{ $name }}-{{ if $storedAuthority }}ca{{ else }}authority{{ end }}
---
{{- end }}
{{- if $issuer }}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "raftmq.metadata" (list . "") }}
spec:
  secretName: {{ include "raftmq.tlsSecret" . }}
  issuerRef: {{ toJson $issuer }}
  commonName: {{ $name }}
  # A node is also a client of the others.
  usages: [digital signature, key encipherment, server auth, client auth]
  {{- toYaml $hosts | nindent 2 }}
{{- else }}
{{- $authority := "" }}
{{- if $storedAuthority }}
  {{- $authority = buildCustomCert (get $storedAuthority "tls.crt") (get $storedAuthority "tls.key") }}
{{- else if and $stored (not .Values.updates.force) }}
  {{- fail (printf "clients trust the authority of the Secret %s-tls, but the Secret %s-ca with its key is missing: restore it, or set updates.force=true to make a new authority" $name $name) }}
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
# The type of a Secret cannot change. So a tool that renders the chart without the cluster, and thus with
# another authority, gets an error instead of replacing the certificate.
type: {{ $stored.type | default (print "raftmq/signed-by-" (sha256sum $authority.Cert | trunc 16)) }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
{{- end }}
