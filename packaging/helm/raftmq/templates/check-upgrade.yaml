{{- /* Refuses an upgrade that would cost the running nodes their majority, or that could not finish. */}}
{{- $name := include "raftmq.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Nodes that are all down have nothing to lose, and the upgrade may be their repair. */}}
{{- if and (dig "status" "readyReplicas" 0 $running) (not .Values.updates.force) }}
  {{- $override := "(updates.force=true skips this check)" }}
  {{- $wanted := int .Values.replicas }}
  {{- range until (int $running.spec.replicas) }}
    {{- $node := add1 . }}
    {{- $pod := printf "%s-%d" $name $node }}
    {{- $isReady := false }}
    {{- range lookup "v1" "Pod" $.Release.Namespace $pod | dig "status" "conditions" list }}
      {{- if eq .type "Ready" }}{{ $isReady = eq .status "True" }}{{ end }}
    {{- end }}
    {{- /* With Parallel, Kubernetes stops the last pod without looking at those before it. */}}
    {{- if and (lt $node $wanted) (not $isReady) }}
      {{- fail (cat $pod "is not ready, and the update would stop another node: repair it first" $override) }}
    {{- else if and (gt $node $wanted) $isReady }}
      {{- fail (cat $pod "is still a member: first run raftmq member remove" $node $override) }}
    {{- end }}
  {{- end }}

  {{- $old := dict "RAFTMQ_CLUSTER" "DefaultCluster" "RAFTMQ_BROKER_NAME" "broker-a" "RAFTMQ_GROUP" ""
    "RAFTMQ_TLS" "disabled" }}
  {{- range (first $running.spec.template.spec.containers).env }}
    {{- $_ := set $old .name .value }}
  {{- end }}
  {{- $first := first .Values.groups }}
  {{- if or (ne $old.RAFTMQ_CLUSTER .Values.cluster) (ne $old.RAFTMQ_BROKER_NAME $first.name) }}
    {{- fail (cat "the volumes belong to the cluster" $old.RAFTMQ_CLUSTER "with the first group"
      $old.RAFTMQ_BROKER_NAME "and cannot be renamed: keep these names" $override) }}
  {{- end }}
  {{- $groups := list }}
  {{- range .Values.groups }}{{ $groups = append $groups .name }}{{ end }}
  {{- range splitList "," $old.RAFTMQ_GROUP | compact }}
    {{- $group := splitList "=" . | first }}
    {{- if not (has $group $groups) }}
      {{- fail (cat "no pod would serve the messages of" $group "any more: keep it in groups" $override) }}
    {{- end }}
  {{- end }}

  {{- /* Another secret splits the nodes. Another key locks all users out, although each pod is ready. */}}
  {{- $secrets := dict "secret" (.Values.members.existingSecret | default $name) }}
  {{- if ne .Values.acl.mode "disabled" }}
    {{- $_ := set $secrets "acl" (.Values.acl.existingSecret | default (print $name "-acl")) }}
  {{- end }}
  {{- range $running.spec.template.spec.volumes }}
    {{- if and .secret (hasKey $secrets .name) }}
      {{- $key := eq .name "acl" | ternary "acl.key" "secret" }}
      {{- $next := get $secrets .name }}
      {{- $used := lookup "v1" "Secret" $.Release.Namespace .secret.secretName | dig "data" $key "" }}
      {{- if and $used (lookup "v1" "Secret" $.Release.Namespace $next | dig "data" $key "" | ne $used) }}
        {{- fail (cat "the Secret" $next "lacks the" $key "that the nodes use: copy it from"
          .secret.secretName $override) }}
      {{- end }}
    {{- end }}
  {{- end }}

  {{- if gt (int $running.spec.replicas) 1 }}
    {{- $modes := list $old.RAFTMQ_TLS .Values.tls.mode }}
    {{- if and (has "disabled" $modes) (has "enforcing" $modes) }}
      {{- fail (cat "old and new pods could not connect: first upgrade to tls.mode=permissive" $override) }}
    {{- else if and (eq .Values.acl.mode "enforcing") (not $old.RAFTMQ_ACL_KEY_FILE) }}
      {{- fail (cat "new pods would refuse the old ones: first upgrade to acl.mode=prepared" $override) }}
    {{- end }}
    {{- range rest .Values.groups }}
      {{- $exists := contains (print "," .name "=") (print "," $old.RAFTMQ_GROUP) }}
      {{- if not (or $exists $.Values.updates.readyGroup) }}
        {{- fail (cat .name "is founded only when all pods have it, so the first would never be ready:"
          (printf "set updates.readyGroup=%s for this upgrade" $old.RAFTMQ_BROKER_NAME) $override) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
