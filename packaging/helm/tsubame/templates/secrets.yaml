{{- /* A generated value is read back from the installed Secret, so an upgrade does not change it. */}}
{{- $name := include "tsubame.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $installed := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  # The volumes outlive the release too.
  annotations: { helm.sh/resource-policy: keep }
data:
  password: {{ b64enc .Values.auth.password | default $installed.password | default (randAlphaNum 40 | b64enc) | quote }}
  bus-secret: {{ get $installed "bus-secret" | default (randAlphaNum 48 | b64enc) | quote }}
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
{{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name)).data }}
data: {{ toJson . }}
{{- else }}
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
data:
  ca.crt: {{ b64enc $authority.Cert | quote }}
  tls.crt: {{ b64enc $certificate.Cert | quote }}
  tls.key: {{ b64enc $certificate.Key | quote }}
{{- end }}
{{- end }}
