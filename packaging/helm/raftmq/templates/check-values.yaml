{{- /* Refuses values that contradict each other. values.schema.json checks each value alone. */}}
{{- $name := include "raftmq.name" . }}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
  {{- fail (cat $name "is no name for a StatefulSet and its service: set fullnameOverride to at most 52"
    "letters, digits and hyphens, with a letter first") }}
{{- end }}

{{- if regexMatch "[:@][^/]*$" .Values.image.repository }}
  {{- fail "image.repository ends with a tag or a digest: move that to image.tag or image.digest" }}
{{- end }}

{{- $archive := (.Values.archive).url | default "" }}
{{- if and (.Values.archive).existingSecret (not $archive) }}
  {{- fail "archive.existingSecret has no effect: set archive.url" }}
{{- else if hasPrefix "/" $archive }}
  {{- $isShared := false }}
  {{- range $mount := .Values.extraVolumeMounts }}
    {{- $isBelow := hasPrefix (printf "%s/" (clean $mount.mountPath)) (printf "%s/" (clean $archive)) }}
    {{- range $.Values.extraVolumes }}
      {{- $isPrivate := or (hasKey . "emptyDir") (hasKey . "ephemeral") }}
      {{- $isShared = or $isShared (and $isBelow (eq .name $mount.name) (not $isPrivate)) }}
    {{- end }}
  {{- end }}
  {{- if not $isShared }}
    {{- fail "archive.url is on no volume that all pods share: add one to extraVolumes and mount it there" }}
  {{- end }}
{{- end }}

{{- $service := .Values.service }}
{{- with $service.advertisedHost }}
  {{- if not (or (regexMatch "^[A-Za-z0-9.-]+$" .) (include "raftmq.isIpv6Address" .)) }}
    {{- fail (cat "service.advertisedHost is" (quote .) "but has to be a host without a port and without brackets,"
      "such as mq.example.com, 192.0.2.1 or 2001:db8::1") }}
  {{- end }}
{{- end }}
{{- $ports := list 8081 9876 10912 (int $service.namesrvPort) }}
{{- $groups := list }}
{{- range .Values.groups }}
  {{- if has .name $groups }}
    {{- fail (cat "groups has" .name "twice: give each group a name of its own") }}
  {{- else if has (int .port) $ports }}
    {{- fail (cat "the port" .port "of" .name "is taken: choose one that is not in" (uniq $ports)) }}
  {{- end }}
  {{- $groups = append $groups .name }}
  {{- $ports = append $ports (int .port) }}
{{- end }}
{{- range include "raftmq.vipPorts" . | fromYamlArray }}
  {{- if has (int .) $ports }}
    {{- fail (cat "settings.vip needs the port" . "which is taken: move the group two above it") }}
  {{- end }}
  {{- /* A cluster can allow lower node ports than the default, so only a port just below that range is refused. */}}
  {{- if and (eq $service.type "NodePort") (has (int .) (list 29998 29999)) }}
    {{- $nodePorts := list }}
    {{- range lookup "v1" "Service" $.Release.Namespace $name | dig "spec" "ports" list }}
      {{- $nodePorts = append $nodePorts (int .nodePort) }}
    {{- end }}
    {{- if not (has (int .) $nodePorts) }}
      {{- fail (cat "settings.vip needs the node port" . "but node ports begin at 30000: change the port" (add . 2)
        "in groups to 30002 or higher, or set settings.vip=false") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and .Values.updates.readyGroup (not (has .Values.updates.readyGroup $groups)) }}
  {{- fail (cat "updates.readyGroup names no group: choose one of" $groups) }}
{{- end }}

{{- $plan := include "raftmq.plan" . | fromJson }}
{{- $founders := (.Values.scaling).founders }}
{{- if and (or $plan.retiredGroups $founders) (not (include "raftmq.scalesAutomatically" .)) }}
  {{- fail (cat "scaling.founders and retired broker groups need scaling.automatic=true, an image of 0.4.0 or"
    "later, and no file of settings of your own") }}
{{- else if has (first $groups) $plan.retiredGroups }}
  {{- fail (cat (first $groups) "keeps the layout of the cluster and cannot be retired: retire another one") }}
{{- else if has .Values.updates.readyGroup $plan.retiredGroups }}
  {{- fail "updates.readyGroup names a retired broker group: choose another one" }}
{{- end }}
{{- with $founders }}
  {{- if not (has (first $groups) .groups) }}
    {{- fail (cat "scaling.founders.groups lacks the first broker group: add" (first $groups)) }}
  {{- else if and (eq (int .nodes) 1) (gt (int $.Values.replicas) 1) }}
    {{- fail (cat "a single founder would found a second cluster if it lost its volume: set"
      "scaling.founders.nodes=3, and add nodes 2 and 3 with raftmq member add") }}
  {{- end }}
  {{- range .groups }}
    {{- if not (has . $groups) }}
      {{- fail (cat "scaling.founders.groups names" . "which is not in groups: correct or remove it") }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $groupPorts := include "raftmq.groupPorts" . | fromJsonArray }}
{{- range .Values.groups }}
  {{- if and (hasKey $plan.addedGroups .name) (not (has (float64 .port) $groupPorts)) }}
    {{- fail (cat "running nodes cannot give" .name "the port" .port "so choose one of" $groupPorts) }}
  {{- end }}
{{- end }}

{{- $owners := dict
  "^(id|peers|found|join|join_as_learner|join_cluster|namesrv)$" "replicas"
  "^(listen|group|broker_name)$" "groups"
  "^(advertise|namesrv_listen|raft|admin)$" "service"
  "^(secret_file|no_secret)$" "members" "^archive$" "archive"
  "^cluster$" "cluster" "^dir$" "storage" "^drain$" "updates" "^tls" "tls" "^acl" "acl" }}
{{- range $key, $value := .Values.settings }}
  {{- if and (has $key (list "never_lead" "preferred" "raft_advertise")) (ne (toString $value) "false") }}
    {{- fail (printf "settings.%s is for single nodes, but all pods would get it: remove it" $key) }}
  {{- end }}
  {{- range $pattern, $owner := $owners }}
    {{- if regexMatch $pattern $key }}
      {{- fail (printf "the chart decides settings.%s: remove it, and see the value `%s`" $key $owner) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- range .Values.extraEnv }}
  {{- $variable := toString .name }}
  {{- $key := trimPrefix "RAFTMQ_" $variable | lower }}
  {{- if eq $variable "RAFTMQ_GROUP_PORTS" }}
    {{- fail "the chart has to know RAFTMQ_GROUP_PORTS: move it from extraEnv to settings.group_ports" }}
  {{- end }}
  {{- range $pattern, $owner := $owners }}
    {{- if and (hasPrefix "RAFTMQ_" $variable) (regexMatch $pattern $key) }}
      {{- fail (printf "the chart decides %s: remove it from extraEnv, and see `%s`" $variable $owner) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- with .Values.tls }}
  {{- if and .existingSecret .issuerRef }}
    {{- fail "tls.existingSecret and tls.issuerRef both provide the certificate: set only one" }}
  {{- else if and .certManager (or .existingSecret .issuerRef) }}
    {{- fail "tls.certManager makes an issuer of its own: remove it, or remove tls.existingSecret and tls.issuerRef" }}
  {{- else if and .issuerRef (not .issuerRef.name) }}
    {{- fail "tls.issuerRef names no issuer: set tls.issuerRef.name" }}
  {{- else if and (eq .mode "disabled") (or .existingSecret .issuerRef .certManager (ne .clientAuth "none")) }}
    {{- fail "tls has values that do nothing while TLS is disabled: set tls.mode" }}
  {{- end }}
{{- end }}
{{- if and .Values.acl.existingSecret (eq .Values.acl.mode "disabled") }}
  {{- fail "acl.existingSecret does nothing while access control is disabled: set acl.mode" }}
{{- end }}

{{- range list "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- if and (get $service .) (ne $service.type "LoadBalancer") }}
    {{- fail (printf "service.%s needs a load balancer: remove it, or set service.type=LoadBalancer" .) }}
  {{- end }}
{{- end }}
{{- $hasLogins := eq .Values.acl.mode "enforcing" }}
{{- if ne $service.type "ClusterIP" }}
  {{- if not $service.advertisedHost }}
    {{- fail "clients outside the cluster cannot resolve the service's name: set service.advertisedHost" }}
  {{- else if not (or $hasLogins $service.allowUnsecured) }}
    {{- fail (cat "anyone who reaches the" $service.type "could read and delete all messages:"
      "set acl.mode=enforcing, or service.allowUnsecured=true") }}
  {{- end }}
{{- end }}

{{- if .Values.monitoring.podMonitor }}
  {{- if and $hasLogins (not .Values.monitoring.tokenSecret) }}
    {{- fail "Prometheus needs a login: set monitoring.tokenSecret; the Secret can be created later" }}
  {{- else if and .Values.networkPolicy.enabled (not .Values.networkPolicy.adminFrom) }}
    {{- fail "the network policy would block Prometheus: name its pods in networkPolicy.adminFrom" }}
  {{- end }}
{{- end }}
