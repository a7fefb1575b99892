{{- /* Refuses an upgrade that would cost the running nodes their majority, or that could not finish. */}}
{{- $name := include "raftmq.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- /* Nodes that are all down have nothing to lose, and the upgrade may be their repair. */}}
{{- if and (dig "status" "readyReplicas" 0 $running) (not .Values.updates.force) }}
  {{- $override := "(updates.force=true skips this check)" }}
  {{- $wanted := int .Values.replicas }}
  {{- $plan := include "raftmq.plan" . | fromJson }}
  {{- $last := include "raftmq.lastPlan" . | fromJson }}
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
    {{- else if and (gt $node $wanted) $isReady (not $last) }}
      {{- fail (cat $pod "is still a member: first run raftmq member remove" $node $override) }}
    {{- end }}
  {{- end }}
  {{- range untilStep (add1 $last.nodes | int) (min $wanted $last.nodesMax | add1 | int) 1 }}
    {{- $claim := printf "data-%s-%d" $name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (cat "a decommissioned node cannot join with its old volume: first run kubectl delete pvc"
        $claim $override) }}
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
  {{- $added := $last.addedGroups | default dict }}
  {{- range splitList "," $old.RAFTMQ_GROUP | compact | concat (keys $added) }}
    {{- $group := splitList "=" . | first }}
    {{- $wasRetired := has $group ($last.retiredGroups | default list) }}
    {{- if has $group $groups }}
      {{- if and $wasRetired (not (has $group $plan.retiredGroups)) (not (hasKey $added $group)) }}
        {{- fail (cat $group "is retired: to use its name again, first remove it from groups" $override) }}
      {{- end }}
    {{- else if $wasRetired }}
      {{- $isGone := false }}
      {{- range (lookup "batch/v1" "Job" $.Release.Namespace "").items }}
        {{- if and (dig "metadata" "labels" "app.kubernetes.io/name" "" . | eq $name) .status.succeeded }}
          {{- $flags := (first .spec.template.spec.containers).args | default list }}
          {{- $isGone = or $isGone (has (print "--retire=" $group) $flags) }}
        {{- end }}
      {{- end }}
      {{- if not $isGone }}
        {{- fail (cat "consumers may still need" $group "so keep it in groups until its Job is complete" $override) }}
      {{- end }}
    {{- else }}
      {{- fail (cat "no pod would serve the messages of" $group "any more: keep it in groups, with retired: true"
        "if you want to delete it" $override) }}
    {{- end }}
  {{- end }}
  {{- range $group, $distance := $plan.addedGroups }}
    {{- if has $group ($last.foundingGroups | default list) }}
      {{- fail (cat "the pods would stop serving" $group "so add it to scaling.founders.groups" $override) }}
    {{- else if and (hasKey $added $group) (ne (get $added $group) $distance) }}
      {{- fail (cat "the port of" $group "is in the cluster's layout: keep it, and keep the first port of"
        "group_ports" $override) }}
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
    {{- range rest $plan.foundingGroups }}
      {{- $exists := or (contains (print "," . "=") (print "," $old.RAFTMQ_GROUP)) (hasKey $added .) }}
      {{- if not (or $exists $.Values.updates.readyGroup) }}
        {{- $remedy := printf "set updates.readyGroup=%s for this upgrade" $old.RAFTMQ_BROKER_NAME }}
        {{- if $last }}
          {{- $remedy = cat "give it one of the ports" (include "raftmq.groupPorts" $) "or" $remedy }}
        {{- end }}
        {{- fail (cat . "is founded only when all pods have restarted with it:" $remedy $override) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
