{{- /* A generated value is read back from the installed Secret, so an upgrade does not change it. */}}
{{- $name := include "tsubame.name" . }}
{{- if or (not .Values.auth.existingSecret) (and .Values.tls.enabled (not .Values.tls.existingSecret)) }}
{{- /* Without access to the cluster, even a list is empty. With access, it has the key `items`. */}}
{{- if not (lookup "v1" "Secret" .Release.Namespace "") }}
{{- fail "this render cannot read the installed Secrets, and would replace them with new ones; set auth.existingSecret, and tls.existingSecret with TLS, or use --dry-run=server" }}
{{- end }}
{{- end }}
{{- $auth := dict }}
{{- $tls := dict }}
{{- if not .Values.auth.existingSecret }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $_ := set $auth "password" (b64enc .Values.auth.password | default $installed.password | default (randAlphaNum 40 | b64enc)) }}
{{- $_ := set $auth "bus-secret" (get $installed "bus-secret" | default (randAlphaNum 48 | b64enc)) }}
{{- /* Shared users on the volumes override the Secret, and the check can ask only running nodes. */}}
{{- $volume := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) }}
{{- $ready := dig "status" "readyReplicas" 0 (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if and $volume (not $volume.metadata.deletionTimestamp) (not $ready) (not .Values.standalone) }}
{{- if and $installed (ne $auth.password (get $installed "password")) }}
{{- fail (printf "no pod is ready to confirm the new auth.password; start the pods with the password in the Secret %s, and change it afterwards" $name) }}
{{- else if not (or $installed .Values.auth.password) }}
{{- fail (printf "the volumes of %s exist, but its Secret does not; set auth.password to the former password, or delete the volumes" $name) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  # The volumes outlive the release too.
  annotations: { helm.sh/resource-policy: keep }
data: {{- toYaml $auth | nindent 2 }}
{{- end }}
---
{{- $installed := (lookup "v1" "Secret" .Release.Namespace (printf "%s-users" $name)).data | default dict }}
{{- $metricsPassword := get $installed "metrics-password" | b64dec | default (randAlphaNum 40) }}
{{- $users := printf "user metrics on #%s +info\n" (sha256sum $metricsPassword) }}
{{- range $user, $rules := .Values.acl.users }}
{{- if $rules }}
{{- $users = printf "%suser %s %s\n" $users $user $rules }}
{{- end }}
{{- end }}
{{- /* The shared users of a replication group override the ACL file, so a change would have no effect. */}}
{{- if and .Values.group.enabled .Release.IsUpgrade $installed (ne (b64enc $users) (get $installed "users.acl")) }}
{{- fail "acl.users has only the initial users of a replication group; change users with ACL SETUSER" }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-users
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  {{- if .Values.group.enabled }}
  # The shared users on the volumes have this password for `metrics`.
  annotations: { helm.sh/resource-policy: keep }
  {{- end }}
data:
  users.acl: {{ b64enc $users | quote }}
  metrics-username: {{ b64enc "metrics" | quote }}
  metrics-password: {{ b64enc $metricsPassword | quote }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
{{- $tls = (lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name)).data }}
{{- if not $tls }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) "localhost" }}
{{- $hosts = append $hosts (printf "%s.%s" $name (include "tsubame.domain" .)) }}
{{- $hosts = append $hosts (printf "*.%s" (include "tsubame.nodeDomain" .)) }}
{{- if .Values.group.enabled }}
{{- $sentinel := printf "%s-sentinel" $name }}
{{- $hosts = concat $hosts (list $sentinel (printf "%s.%s" $sentinel .Release.Namespace) (printf "%s.%s.svc" $sentinel .Release.Namespace)) }}
{{- $hosts = append $hosts (printf "%s.%s" $sentinel (include "tsubame.domain" .)) }}
{{- end }}
{{- $authority := genCA (printf "%s CA" $name) 3650 }}
{{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts 3650 $authority }}
{{- $tls = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $certificate.Cert) "tls.key" (b64enc $certificate.Key) }}
{{- end }}
data: {{- toYaml $tls | nindent 2 }}
{{- end }}
---
# What the Secrets above will contain, for the Job that checks it before they change.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-check
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data: {{- merge (dict "users.acl" (b64enc $users)) $auth $tls | toYaml | nindent 2 }}
