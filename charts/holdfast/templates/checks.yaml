{{- /* Renders nothing. Refuses values with which no pod would become ready, and an upgrade of pods that are too old. */}}
{{- $values := fromJson (toJson .Values) }}
{{- if eq (int (dig "port" 7443 $values)) (int (dig "metrics" "port" 7444 $values)) }}
  {{- fail "port: must differ from metrics.port" }}
{{- end }}
{{- if and (dig "enabled" true $values) (dig "voters" "enabled" true $values) }}
  {{- $label := dig "voters" "nodeLabel" "node-role.kubernetes.io/control-plane" $values }}
  {{- $key := first (splitList "=" $label) }}
  {{- /* Empty where the chart is rendered without a cluster. */}}
  {{- $nodes := (lookup "v1" "Node" "" "").items }}
  {{- $hasVoter := false }}
  {{- range $nodes }}
    {{- $labels := .metadata.labels | default dict }}
    {{- if and (hasKey $labels $key) (has $label (list $key (printf "%s=%s" $key (get $labels $key)))) }}
      {{- $hasVoter = true }}
    {{- end }}
  {{- end }}
  {{- if and $nodes (not $hasVoter) }}
    {{- $wanted := ternary "node-restriction.kubernetes.io/holdfast-voter" $label (hasPrefix "node-role." $label) }}
    {{- $assignment := ternary $wanted (printf "%s=" $wanted) (contains "=" $wanted) }}
    {{- fail (printf "no Node has the label %s, so no voter would start. Run `kubectl label node NODE... %s` for one or three Nodes, then repeat this command with --set voters.nodeLabel=%s" $label $assignment $wanted) }}
  {{- end }}
{{- end }}
{{- /* Only 0.15.0 undoes what earlier versions have changed on a node, and can run beside members older than 0.14.0. */}}
{{- if and .Release.IsUpgrade (dig "enabled" true $values) (not (dig "wipe" false $values)) }}
  {{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items }}
    {{- $isMember := has (dig "metadata" "labels" "app.kubernetes.io/component" "" $pod) (list "voter" "speaker") }}
    {{- $isOurs := eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $pod) "holdfast" }}
    {{- $old := regexFind `:v?0\.([0-9]|1[0-4])\.[0-9]+[^/]*$` (first $pod.spec.containers).image }}
    {{- if and $isMember $isOurs $old (not $pod.metadata.deletionTimestamp) }}
      {{- fail (printf "nothing was upgraded, because the pod %s runs %s, which is older than 0.15.0. Upgrade to the chart and the image of 0.15.0 first, wait until every pod has been replaced, and then repeat this command" $pod.metadata.name (trimPrefix ":" $old)) }}
    {{- end }}
  {{- end }}
{{- end }}
