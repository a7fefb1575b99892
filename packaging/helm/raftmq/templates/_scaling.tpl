{{/* Decides how each node and each broker group enters the cluster. */}}

{{/* Is "true" unless the operator adds and removes members by hand. */}}
{{- define "raftmq.scalesAutomatically" -}}
{{- $isOff := eq (toString (.Values.scaling).automatic) "false" -}}
{{- /* A node reads only one file of settings, so it cannot have the operator's and the chart's. */ -}}
{{- $hasOwnFile := not (empty (.Values.settings).config) -}}
{{- range .Values.extraEnv -}}
  {{- $hasOwnFile = or $hasOwnFile (eq (toString .name) "RAFTMQ_CONFIG") -}}
{{- end -}}
{{- $lacksCommands := regexMatch ":v?0\\.[0-3]\\.[^/]*$" (include "raftmq.image" .) -}}
{{- if not (or $isOff $hasOwnFile $lacksCommands) }}true{{ end -}}
{{- end -}}

{{/* The ports that running nodes can give to a new broker group, as a YAML list. */}}
{{- define "raftmq.groupPorts" -}}
{{- $port := (first .Values.groups).port -}}
{{- $default := printf "%d-%d" (add $port 10) (add $port 99) -}}
{{- $range := (.Values.settings).group_ports | default $default | toString | splitList "-" -}}
{{- untilStep (first $range | int) (last $range | add1 | int) 5 | toJson -}}
{{- end -}}

{{/* The result of raftmq.plan at the last installation or upgrade. It is empty under `helm template`. */}}
{{- define "raftmq.lastPlan" -}}
{{- if include "raftmq.scalesAutomatically" . -}}
{{- lookup "v1" "ConfigMap" .Release.Namespace (print (include "raftmq.name" .) "-nodes")
  | dig "data" "plan.json" "{}" -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/*
Returns JSON with these fields:
  nodes, nodesMax  the number of nodes, and the highest that it has ever been
  founders         the nodes up to this number have the setting `peers`, and the others `join_cluster`
  foundingGroups   the broker groups in the pods' settings; a change of this list restarts the pods
  addedGroups      the other broker groups, each with the distance of its port from the first of raftmq.groupPorts
  retiredGroups    the broker groups of both kinds that have to be deleted
Without an earlier plan, all nodes and broker groups are founders. That is right for existing volumes too,
because a node with data founds nothing.
*/}}
{{- define "raftmq.plan" -}}
{{- $last := include "raftmq.lastPlan" . | fromJson -}}
{{- $named := (.Values.scaling).founders | default dict -}}
{{- $nodes := int .Values.replicas -}}
{{- $founders := min $nodes ($last.founders | default $nodes) -}}
{{- if and $last (gt $nodes (int $last.nodes)) -}}
  {{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "raftmq.name" .) -}}
  {{- /* There may be no cluster yet that the new nodes could join. */ -}}
  {{- if not (dig "status" "readyReplicas" 0 $running) }}{{ $founders = $nodes }}{{ end -}}
{{- end -}}

{{- $ports := include "raftmq.groupPorts" . | fromJsonArray -}}
{{- $founding := list -}}
{{- $added := dict -}}
{{- $retired := list -}}
{{- range $index, $group := .Values.groups -}}
  {{- $isFounding := true -}}
  {{- if $named -}}
    {{- $isFounding = has .name $named.groups -}}
  {{- else if and $last $index (not (has .name $last.foundingGroups)) -}}
    {{- $needsRestart := or $.Values.updates.readyGroup (not (has (float64 .port) $ports)) -}}
    {{- $isFounding = and $needsRestart (not (hasKey $last.addedGroups .name)) -}}
    {{- /* All pods restart with this broker group, and they found it together. */ -}}
    {{- if $isFounding }}{{ $founders = $nodes }}{{ end -}}
  {{- end -}}
  {{- if $isFounding -}}
    {{- $founding = append $founding .name -}}
  {{- else -}}
    {{- $_ := set $added .name (sub .port (first $ports)) -}}
  {{- end -}}
  {{- if .retired }}{{ $retired = append $retired .name }}{{ end -}}
{{- end -}}
{{- if $named }}{{ $founders = min $nodes $named.nodes }}{{ end -}}
{{- dict "nodes" $nodes "nodesMax" (max $nodes ($last.nodesMax | default 0)) "founders" $founders
  "foundingGroups" $founding "addedGroups" $added "retiredGroups" $retired | toJson -}}
{{- end -}}

{{/* The entries of `groups` that are in the pods' settings, as a JSON list. */}}
{{- define "raftmq.foundingGroups" -}}
{{- $names := (include "raftmq.plan" . | fromJson).foundingGroups -}}
{{- $groups := list -}}
{{- range .Values.groups -}}
  {{- if has .name $names }}{{ $groups = append $groups . }}{{ end -}}
{{- end -}}
{{- toJson $groups -}}
{{- end -}}

{{/* The labels of the Jobs' pods. They lack raftmq.selector, so that nothing takes them for nodes. */}}
{{- define "raftmq.jobSelector" -}}
app.kubernetes.io/part-of: {{ include "raftmq.name" . }}
app.kubernetes.io/component: scaling
{{- end -}}

{{/*
The pod of a Job that runs `raftmq cluster apply`. Takes the root, a StatefulSet whose image and login it uses,
the command's further flags, and the restart policy.
*/}}
{{- define "raftmq.applyPod" -}}
{{- $root := first . -}}
{{- $pod := (index . 1).spec.template -}}
{{- $node := first $pod.spec.containers -}}
{{- $addresses := list -}}
{{- $founders := (include "raftmq.plan" $root | fromJson).founders | int -}}
{{- range slice (include "raftmq.nodeHosts" $root | fromYamlArray) 0 $founders -}}
  {{- $addresses = append $addresses (print . ":8081") -}}
{{- end -}}
{{- $flags := list (print "--addr=" (join "," $addresses)) (print "--nodes=" $root.Values.replicas) -}}
{{- $login := list -}}
{{- range $node.env -}}
  {{- if regexMatch "^RAFTMQ_CLIENT_(CA|CERT|KEY|ACL_KEY)_FILE$" .name }}{{ $login = append $login . }}{{ end -}}
{{- end -}}
{{- $mounts := list -}}
{{- $volumes := list -}}
{{- range $mount := $node.volumeMounts -}}
  {{- if has .mountPath (list "/etc/raftmq-tls" "/etc/raftmq-acl") -}}
    {{- $mounts = append $mounts . -}}
    {{- range $pod.spec.volumes -}}
      {{- if eq .name $mount.name }}{{ $volumes = append $volumes . }}{{ end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
metadata:
  labels:
    {{- $labels := omit $pod.metadata.labels "app.kubernetes.io/name" }}
    {{- merge (include "raftmq.jobSelector" $root | fromYaml) $labels | toYaml | nindent 4 }}
  {{- with $root.Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: {{ last . }}
  {{- pick $pod.spec "enableServiceLinks" "automountServiceAccountToken" "serviceAccountName" "priorityClassName"
    "nodeSelector" "tolerations" "imagePullSecrets" "securityContext" | toYaml | nindent 2 }}
  {{- with $pod.spec.affinity.nodeAffinity }}
  affinity:
    nodeAffinity: {{ toJson . }}
  {{- end }}
  containers:
    - name: apply
      {{- pick $node "image" "imagePullPolicy" "securityContext" "terminationMessagePolicy" | toYaml | nindent 6 }}
      args: {{ concat (list "cluster" "apply" "--yes") $flags (index . 2) | toJson }}
      env: {{ toJson $login }}
      resources:
        requests: {cpu: 50m, memory: 64Mi}
        limits: {cpu: 500m, memory: 256Mi}
      volumeMounts: {{ toJson $mounts }}
  volumes: {{ toJson $volumes }}
{{- end -}}
