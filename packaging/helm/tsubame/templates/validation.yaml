{{- /* Refuses combinations and changes of values that cannot work. Renders nothing. */}}
{{- $isCluster := not (or .Values.standalone .Values.group.enabled) }}

{{- if .Values.standalone }}
{{- if .Values.group.enabled }}
{{- fail "set only one of standalone and group.enabled" }}
{{- else if eq .Values.consistency.mode "strong" }}
{{- fail "strong consistency needs replicas; set group.enabled instead of standalone" }}
{{- else if .Values.spreadByZone }}
{{- fail "spreadByZone needs several pods; set group.enabled instead of standalone" }}
{{- end }}
{{- end }}

{{- if ne .Values.service.type "ClusterIP" }}
{{- if $isCluster }}
{{- fail "a cluster redirects clients to pod addresses, so service.type must be ClusterIP; set standalone or group.enabled for external clients" }}
{{- end }}
{{- if and .Values.networkPolicy.enabled (not (contains "\"ipBlock\":" (toJson .Values.networkPolicy.clients))) }}
{{- fail "the NetworkPolicy would block external clients; add an ipBlock to networkPolicy.clients" }}
{{- end }}
{{- end }}

{{- if .Values.spreadByZone }}
{{- if .Values.topologySpreadConstraints }}
{{- fail "set only one of spreadByZone and topologySpreadConstraints" }}
{{- else if and $isCluster (not (include "tsubame.usesZoneLabel" .)) }}
{{- fail "spreadByZone needs Kubernetes 1.35 for a cluster; earlier versions do not label pods with their zone, so a whole shard could be in one zone" }}
{{- end }}
{{- end }}

{{- $variables := list "POD_IP" "POD_NAME" "ZONE" "TMPDIR" "GROUP_MEMBERS" "REDISCLI_AUTH" "SERVER_PASSWORD" "BUS_SECRET" "PREVIOUS_BUS_SECRET" }}
{{- range .Values.extraEnv }}
{{- if has .name $variables }}
{{- fail (printf "extraEnv cannot set %s, because the chart or an earlier entry sets it" .name) }}
{{- end }}
{{- $variables = append $variables .name }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "tsubame.name" .) }}
{{- $installed := dig "spec" "template" "metadata" "annotations" "tsubame.conf" "" . }}
{{- $fixed := dict "(group-name|cluster-enabled)" "standalone, group.enabled and group.name" "tiered-storage-size" "tieredStorage" }}
{{- if not $.Values.standalone }}{{ $_ := set $fixed "tls-port" "tls.enabled" }}{{ end }}
{{- range $directive, $values := $fixed }}
{{- $line := printf "(?m)^%s .*$" $directive }}
{{- if ne (regexFind $line $installed) (regexFind $line (include "tsubame.config" $)) }}
{{- fail (printf "%s cannot be changed; install another release" $values) }}
{{- end }}
{{- end }}
{{- $volumes := dig "metadata" "annotations" "tsubame/volumes" "" . }}
{{- if ne $volumes (include "tsubame.volumeValues" $) }}
{{- fail (printf "the volumes cannot be changed; keep %s, and enlarge each volume with kubectl edit pvc" $volumes) }}
{{- end }}
{{- end }}
