{{/* The pod of a node, and the parts that it shares with the Job that checks an upgrade. */}}

{{- define "tsubame.nodeSpec" -}}
{{- $name := include "tsubame.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- $memory := dict "memory" (printf "%sMi" (include "tsubame.memory" .)) }}
{{- $resources := mergeOverwrite (deepCopy .Values.resources) (dict "requests" $memory "limits" $memory) }}
{{- include "tsubame.pod" . }}
terminationGracePeriodSeconds: 60
{{- with .Values.affinity }}
affinity: {{ toJson . }}
{{- end }}
{{- with .Values.topologySpreadConstraints }}
topologySpreadConstraints: {{ toJson . }}
{{- else }}
{{ include "tsubame.spread" (dict "root" . "labels" "tsubame.nodeLabels" "zonePolicy" "DoNotSchedule") }}
{{- end }}
initContainers:
  - name: users
    {{- include "tsubame.usersContainer" . | nindent 4 }}
    resources: {{ toJson $resources }}
containers:
  - name: tsubame
    {{- include "tsubame.serverContainer" . | nindent 4 }}
    args: {{- include "tsubame.serverArgs" . | nindent 6 }}
    env:
      - name: POD_NAME
        valueFrom: { fieldRef: { fieldPath: metadata.name } }
      # For the tools in `kubectl exec`. An emptyDir at /tmp would obstruct `kubectl drain`.
      - { name: TMPDIR, value: /data }
      - name: REDISCLI_AUTH
        valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" . }}, key: password } }
      {{- if .Values.group.enabled }}
      - name: GROUP_MEMBERS
        valueFrom: { configMapKeyRef: { name: {{ $name }}, key: group-members } }
      {{- end }}
      {{- include "tsubame.serverEnv" (dict "root" . "auth" (include "tsubame.authSecret" .)) | nindent 6 }}
    ports:
      - { name: clients, containerPort: 6379 }
      {{- if not .Values.standalone }}
      - { name: bus, containerPort: 16379 }
      {{- end }}
      - { name: admin, containerPort: 8079 }
      {{- if .Values.group.enabled }}
      - { name: sentinel, containerPort: 26379 }
      {{- end }}
    # /health succeeds while the data is loading, so a large dataset causes no restart.
    startupProbe:
      httpGet: { path: /health, port: admin, scheme: {{ $scheme }} }
      periodSeconds: 2
      failureThreshold: 60
    livenessProbe:
      httpGet: { path: /health, port: admin, scheme: {{ $scheme }} }
      periodSeconds: 10
      timeoutSeconds: 5
      failureThreshold: 6
    readinessProbe:
      httpGet: { path: /ready, port: admin, scheme: {{ $scheme }} }
      periodSeconds: 2
    resources: {{ toJson $resources }}
volumes:
  {{- include "tsubame.serverVolumes" (dict "root" . "users" (printf "%s-users" $name) "tls" (include "tsubame.tlsSecret" .)) | nindent 2 }}
  {{- with .Values.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* A label that changes exactly when an upgrade replaces the pods. */}}
{{- define "tsubame.revisionLabel" -}}
{{- $template := list (include "tsubame.nodeSpec" . | fromYaml) (include "tsubame.settingsChecksum" .) .Values.podLabels .Values.podAnnotations -}}
checksum/template: {{ toJson $template | sha256sum | trunc 16 | quote }}
{{- end }}

{{/* Each pod carries its configuration file. A ConfigMap would also change under the former pods. */}}
{{- define "tsubame.configAnnotation" -}}
tsubame.conf: |
  {{- include "tsubame.config" . | nindent 2 }}
{{- end }}

{{- define "tsubame.usersContainer" -}}
{{ include "tsubame.container" . }}
args:
  - merge-acl
  - /data/users.acl
  - /etc/tsubame-users/users.acl
  {{- if .Values.acl.existingSecret }}
  - /etc/tsubame-extra-users/users.acl
  {{- end }}
volumeMounts:
  - { name: data, mountPath: /data }
  - { name: users, mountPath: /etc/tsubame-users }
  {{- if .Values.acl.existingSecret }}
  - { name: extra-users, mountPath: /etc/tsubame-extra-users }
  {{- end }}
{{- end }}

{{- define "tsubame.serverContainer" -}}
{{ include "tsubame.container" . }}
{{- with .Values.backup.existingSecret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
volumeMounts:
  - { name: data, mountPath: /data }
  - { name: configuration, mountPath: /etc/tsubame }
  {{- if .Values.tieredStorage.enabled }}
  - { name: tier, mountPath: /tier }
  {{- end }}
  {{- if .Values.tls.enabled }}
  - { name: tls, mountPath: /etc/tsubame-tls }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- define "tsubame.serverArgs" -}}
- /etc/tsubame/tsubame.conf
- --requirepass=$(SERVER_PASSWORD)
{{- if not .Values.standalone }}
- --cluster-announce-ip=$(POD_IP)
- --cluster-announce-hostname=$(POD_NAME).{{ include "tsubame.nodeDomain" . }}
# Each pod has its own address. The zone tells `tsubame cluster` which pods can fail together.
- --availability-zone=$(ZONE)
- --primaryauth=$(SERVER_PASSWORD)
- --cluster-bus-secret=$(BUS_SECRET)
{{- if .Values.auth.previousBusSecretKey }}
- --cluster-bus-previous-secret=$(PREVIOUS_BUS_SECRET)
{{- end }}
{{- end }}
{{- if .Values.group.enabled }}
- --group-members=$(GROUP_MEMBERS)
{{- if .Values.auth.sentinelPasswordKey }}
- --sentinel-password=$(SENTINEL_PASSWORD)
{{- end }}
{{- end }}
{{- end }}

{{/* `auth` is the name of a Secret. */}}
{{- define "tsubame.serverEnv" -}}
{{- $values := .root.Values -}}
- name: POD_IP
  valueFrom: { fieldRef: { fieldPath: status.podIP } }
- name: ZONE
  {{- if include "tsubame.usesZoneLabel" .root }}
  valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
  {{- else }}
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
  {{- end }}
- name: SERVER_PASSWORD
  valueFrom: { secretKeyRef: { name: {{ .auth }}, key: password } }
{{- if not $values.standalone }}
- name: BUS_SECRET
  valueFrom: { secretKeyRef: { name: {{ .auth }}, key: bus-secret } }
{{- with $values.auth.sentinelPasswordKey }}
- name: SENTINEL_PASSWORD
  valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" $.root }}, key: {{ quote . }} } }
{{- end }}
{{- with $values.auth.previousBusSecretKey }}
- name: PREVIOUS_BUS_SECRET
  valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" $.root }}, key: {{ quote . }} } }
{{- end }}
{{- end }}
{{- with $values.extraEnv }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{/* `users` and `tls` are names of Secrets. */}}
{{- define "tsubame.serverVolumes" -}}
- name: configuration
  downwardAPI:
    items: [{ path: tsubame.conf, fieldRef: { fieldPath: "metadata.annotations['tsubame.conf']" } }]
- name: users
  secret: { secretName: {{ .users }} }
{{- with .root.Values.acl.existingSecret }}
- name: extra-users
  secret: { secretName: {{ quote . }} }
{{- end }}
{{- if .root.Values.tls.enabled }}
- name: tls
  secret: { secretName: {{ .tls }} }
{{- end }}
{{- end }}
