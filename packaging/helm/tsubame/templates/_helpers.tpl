{{/* The prefix of all names. It leaves room for the suffixes that Kubernetes adds. */}}
{{- define "tsubame.name" -}}
{{- $name := ternary .Release.Name (printf "%s-tsubame" .Release.Name) (contains "tsubame" .Release.Name) -}}
{{- if gt (len $name) 50 }}{{ fail (printf "the name %s is longer than 50 characters; use a shorter release name" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* Selects the nodes, the proxies and the Jobs. */}}
{{- define "tsubame.releaseLabels" -}}
app.kubernetes.io/name: tsubame
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes. */}}
{{- define "tsubame.nodeLabels" -}}
{{ include "tsubame.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Selects the proxies of a replication group. */}}
{{- define "tsubame.proxyLabels" -}}
{{ include "tsubame.releaseLabels" . }}
app.kubernetes.io/component: proxy
{{- end }}

{{- define "tsubame.labels" -}}
{{ include "tsubame.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The number of replicas of each primary. */}}
{{- define "tsubame.replicas" -}}
{{ ternary 0 (ternary (sub .Values.group.members 1) .Values.replicasPerShard .Values.group.enabled) .Values.standalone }}
{{- end }}

{{- define "tsubame.podCount" -}}
{{ mul (ternary 1 .Values.shards (or .Values.standalone .Values.group.enabled)) (include "tsubame.replicas" . | add1) }}
{{- end }}

{{/* The DNS suffix of the Services. */}}
{{- define "tsubame.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS suffix of the pods. */}}
{{- define "tsubame.nodeDomain" -}}
{{ include "tsubame.name" . }}-nodes.{{ include "tsubame.domain" . }}
{{- end }}

{{/* HOST:PORT of all pods, separated by commas. */}}
{{- define "tsubame.addresses" -}}
{{- range until (include "tsubame.podCount" . | int) }}
{{- if . }},{{ end }}{{ include "tsubame.name" $ }}-{{ . }}.{{ include "tsubame.nodeDomain" $ }}:6379
{{- end }}
{{- end }}

{{- define "tsubame.authSecret" -}}
{{ .Values.auth.existingSecret | default (include "tsubame.name" .) }}
{{- end }}

{{- define "tsubame.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "tsubame.name" .)) }}
{{- end }}

{{/* The memory request and limit of a node, in MiB. */}}
{{- define "tsubame.memory" -}}
{{- $unit := ternary 1024 1 (hasSuffix "gb" .Values.maxmemory) -}}
{{- $mebibytes := mul (regexFind "^[0-9]+" .Values.maxmemory | atoi) $unit -}}
{{ add 128 (div (mul $mebibytes (add 100 .Values.memoryOverheadPercent)) 100) }}
{{- end }}

{{/* The CPU limit of a node, or else its request, rounded up. 0 if it has neither. */}}
{{- define "tsubame.cpus" -}}
{{- $cpu := ((.Values.resources).limits).cpu | default ((.Values.resources).requests).cpu | default 0 | toString -}}
{{ divf (trimSuffix "m" $cpu) (ternary 1000 1 (hasSuffix "m" $cpu)) | ceil | int }}
{{- end }}

{{/* The part of the volume that tiered storage uses. The file system needs the rest. */}}
{{- define "tsubame.tieredSize" -}}
{{- $size := .Values.tieredStorage.size -}}
{{- $unit := get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) (regexFind "[MGT]i$" $size) -}}
{{ div (mul (regexFind "^[0-9]+" $size | atoi) $unit 90) 100 }}mb
{{- end }}

{{/* The fields that all containers with the Tsubame image share. */}}
{{- define "tsubame.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "tsubame.containerSecurity" . }}
{{- end }}

{{- define "tsubame.jobResources" -}}
resources:
  requests: { cpu: 100m, memory: 128Mi }
  limits: { memory: 512Mi }
{{- end }}

{{/* The options with which a tool connects over TLS. */}}
{{- define "tsubame.tlsArgs" -}}
- --tls
- --cacert=/etc/tsubame-tls/ca.crt
- --cert=/etc/tsubame-tls/tls.crt
- --key=/etc/tsubame-tls/tls.key
{{- end }}

{{- define "tsubame.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "tsubame.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- range $field := list "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Not empty if the pods use their zone label, which Kubernetes 1.35 copies from the host. */}}
{{- define "tsubame.usesZoneLabel" -}}
{{ if and .Values.spreadByZone (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version) }}true{{ end }}
{{- end }}

{{/* Spreads the pods that the template named in `labels` selects. */}}
{{- define "tsubame.spread" -}}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include .labels .root | nindent 8 }}
  {{- if .root.Values.spreadByZone }}
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: {{ .zonePolicy }}
    labelSelector:
      matchLabels: {{- include .labels .root | nindent 8 }}
  {{- end }}
{{- end }}

{{- /* The settings contain passwords, so their hash is salted and slow (scrypt). */}}
{{- define "tsubame.settingsChecksum" -}}
{{- $settings := list (include "tsubame.config" .) .Values.acl .Values.auth | toJson }}
{{- derivePassword 1 "maximum" $settings (include "tsubame.name" .) .Release.Namespace | sha256sum }}
{{- end }}

{{- define "tsubame.config" -}}
dir /data
aclfile /data/users.acl
maxmemory {{ .Values.maxmemory }}
{{- if not (hasKey .Values.config "threads") }}
threads {{ include "tsubame.cpus" . }}
{{- end }}
{{- if .Values.group.enabled }}
{{- if and (eq .Values.group.consistency "strong") (le (int .Values.group.members) (int .Values.consistency.copiesMin)) }}
{{- fail "group.members must exceed consistency.copiesMin, or each pod restart stops writes" }}
{{- end }}
group-name {{ .Values.group.name }}
group-consistency {{ .Values.group.consistency }}
cluster-copies-min {{ .Values.consistency.copiesMin }}
{{- else if not .Values.standalone }}
cluster-enabled yes
{{- if eq .Values.consistency.mode "strong" }}
{{- if lt (int .Values.replicasPerShard) (int .Values.consistency.copiesMin) }}
{{- fail "replicasPerShard must be at least consistency.copiesMin, or each pod restart stops writes" }}
{{- end }}
cluster-consistency strong
cluster-copies-min {{ .Values.consistency.copiesMin }}
{{- end }}
# This name resolves to the nodes that have already joined.
cluster-join {{ include "tsubame.name" . }}-members.{{ include "tsubame.domain" . }}:6379
{{- end }}
# All endpoints except the probes require authentication.
admin-port 8079
admin-bind * -::*
{{- if not .Values.standalone }}
# A primary fails over to a replica before it stops, so no write is lost.
shutdown-on-sigterm failover
shutdown-timeout 20
{{- end }}
{{- if .Values.tls.enabled }}
port 0
tls-port 6379
tls-cert-file /etc/tsubame-tls/tls.crt
tls-key-file /etc/tsubame-tls/tls.key
tls-ca-cert-file /etc/tsubame-tls/ca.crt
tls-auth-clients {{ ternary "yes" "no" .Values.tls.requireClientCertificate }}
tls-auto-reload-interval 60
tls-cluster yes
tls-replication yes
admin-tls yes
# The certificate contains the names of the pods, not their addresses.
cluster-preferred-endpoint-type hostname
{{- end }}
{{- if .Values.tieredStorage.enabled }}
tiered-storage-path /tier/values
tiered-storage-size {{ include "tsubame.tieredSize" . }}
{{- end }}
{{- if .Values.backup.url }}
backup-url {{ quote .Values.backup.url }}
{{- if not (kindIs "invalid" .Values.backup.retentionSeconds) }}
backup-retention {{ int64 .Values.backup.retentionSeconds }}
{{- end }}
{{- end }}
{{- range $name, $value := .Values.config }}
{{- /* YAML reads an unquoted `yes` as a boolean, and Helm prints a large number with an exponent. */}}
{{- if kindIs "bool" $value }}
{{ $name }} {{ ternary "yes" "no" $value }}
{{- else if kindIs "string" $value }}
{{ $name }} {{ $value | default "\"\"" }}
{{- else }}
{{ $name }} {{ int64 $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The values of the volume claims, as given. Kubernetes rewrites the sizes in the claims themselves. */}}
{{- define "tsubame.volumeValues" -}}
persistence.size={{ .Values.persistence.size }},persistence.storageClass={{ .Values.persistence.storageClass }}
{{- if .Values.tieredStorage.enabled }},tieredStorage.storageClass={{ .Values.tieredStorage.storageClass }}{{ end }}
{{- end }}
