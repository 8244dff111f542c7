{{- /*
Refuses values, combinations and changes that cannot work. Renders nothing. The schema checks only
names, types and ranges, because its errors cannot name a remedy.
*/}}
{{- range list
  (list "maxmemory" .Values.maxmemory "^[1-9][0-9]*(mb|gb)$" "a whole number with mb or gb, such as 512mb")
  (list "tieredStorage.size" (ternary .Values.tieredStorage.size "1Gi" (.Values.tieredStorage.enabled | default false)) "^[1-9][0-9]*[MGT]i$" "a whole number with Mi, Gi or Ti, such as 100Gi")
  (list "group.name" (ternary .Values.group.name "unused" (.Values.group.enabled | default false)) "^[A-Za-z0-9._-]+$" "only letters, digits, dots, hyphens and underscores")
  (list "backup.url" (.Values.backup.url | default "") "^$|^(s3://|file:///)\\S+$" "s3://BUCKET/PREFIX or file:///PATH")
}}
{{- if not (regexMatch (index . 2) (index . 1 | toString)) }}
{{- fail (printf "%s is invalid; use %s" (first .) (last .)) }}
{{- end }}
{{- end }}

{{- if or (hasKey ((.Values.resources).requests | default dict) "memory") (hasKey ((.Values.resources).limits | default dict) "memory") }}
{{- fail "resources cannot set memory; set maxmemory and memoryOverheadPercent, from which it follows" }}
{{- end }}

{{- if and .Values.auth.sentinelPasswordKey (not .Values.auth.existingSecret) }}
{{- fail "auth.sentinelPasswordKey names a key of auth.existingSecret; set that too" }}
{{- end }}

{{- $remedies := dict
  "aclfile|user" "set acl.users instead"
  "admin-tls|tls-port" "set tls.enabled instead"
  "availability-zone" "set spreadByZone instead"
  "backup-url" "set backup.url instead"
  "cluster-bus-secret" "set auth.existingSecret instead"
  "cluster-bus-previous-secret" "set auth.previousBusSecretKey instead"
  "sentinel-password" "set auth.sentinelPasswordKey instead"
  "tls-.*key-file-pass" "put an unencrypted key into tls.existingSecret instead"
  "cluster-enabled" "set standalone or group.enabled instead"
  "group-(consistency|members|name)" "set the values of group instead"
  "masterauth|primaryauth|requirepass" "set auth.password instead"
  "maxmemory" "set maxmemory instead"
  "tiered-storage-(path|size)" "set tieredStorage instead"
  "dir|(admin-)?bind|(admin-|cluster-|sentinel-(announce-)?)?port|cluster-(announce-(hostname|ip)|join)" "remove it"
}}
{{- range $directive, $_ := .Values.config }}
{{- if not (regexMatch "^[a-z0-9-]+$" $directive) }}
{{- fail (printf "config.%s is not a directive; use lower case and hyphens, as in maxmemory-policy" $directive) }}
{{- end }}
{{- range $pattern, $remedy := $remedies }}
{{- if regexMatch (printf "^(%s)$" $pattern) $directive }}
{{- fail (printf "config.%s is managed by the chart; %s" $directive $remedy) }}
{{- end }}
{{- end }}
{{- end }}

{{- range $user, $rules := .Values.acl.users }}
{{- if has $user (list "default" "metrics") }}
{{- fail (printf "the user %s is managed by the chart; choose another name in acl.users" $user) }}
{{- else if or (not (regexMatch "^\\S+$" $user)) (regexMatch "[\\r\\n]" ($rules | default "")) }}
{{- fail (printf "acl.users.%s is invalid; use a name without spaces, and put its rules on one line" $user) }}
{{- end }}
{{- end }}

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

{{- $variables := list "POD_IP" "POD_NAME" "ZONE" "TMPDIR" "GROUP_MEMBERS" "REDISCLI_AUTH" "SERVER_PASSWORD" "BUS_SECRET" "PREVIOUS_BUS_SECRET" "SENTINEL_PASSWORD" }}
{{- range .Values.extraEnv }}
{{- if has .name $variables }}
{{- fail (printf "extraEnv cannot set %s, because the chart or an earlier entry sets it; remove that entry" .name) }}
{{- else if eq (hasKey . "value") (hasKey . "valueFrom") }}
{{- fail (printf "give %s in extraEnv either a value or a valueFrom" .name) }}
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
