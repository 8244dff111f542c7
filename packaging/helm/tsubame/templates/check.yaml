{{- /*
Checks the image, the settings, the users and the password of this revision against the running
nodes. If it fails, Helm changes nothing. See docs/decisions/helm-upgrades.md.
*/}}
{{- $name := include "tsubame.name" . }}
{{- $secret := printf "%s-check" $name }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    # After its Secret, and before any slot moves.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Ends a pod whose image or Secret does not exist.
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "tsubame.releaseLabels" . | nindent 8 }}
        app.kubernetes.io/component: check
      annotations: {{- include "tsubame.configAnnotation" . | nindent 8 }}
    spec:
      {{- include "tsubame.pod" . | nindent 6 }}
      restartPolicy: Never
      initContainers:
        - name: users
          {{- include "tsubame.usersContainer" . | nindent 10 }}
          {{- include "tsubame.jobResources" . | nindent 10 }}
      containers:
        - name: check
          {{- include "tsubame.serverContainer" . | nindent 10 }}
          {{- include "tsubame.jobResources" . | nindent 10 }}
          args:
            - check-config
            - --memory-limit={{ include "tsubame.memory" . }}mb
            {{- range include "tsubame.addresses" . | splitList "," }}
            - --node={{ . }}
            {{- end }}
            # Reaches a ready node even while the DNS cache has the former addresses of the pods.
            - --node={{ $name }}{{ if .Values.group.enabled }}-sentinel{{ end }}.{{ include "tsubame.domain" . }}:6379
            {{- if .Values.tls.enabled }}{{ include "tsubame.tlsArgs" . | nindent 12 }}{{ end }}
            - --
            {{- include "tsubame.serverArgs" . | nindent 12 }}
          env:
            - { name: POD_NAME, value: {{ $name }}-0 }
            # The current password. A standalone server learns the new one only when it restarts.
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" . }}, key: password, optional: true } }
            {{- if .Values.group.enabled }}
            - name: GROUP_MEMBERS
              value: {{ include "tsubame.addresses" . }}
            {{- end }}
            {{- include "tsubame.serverEnv" (dict "root" . "auth" (.Values.auth.existingSecret | default $secret)) | nindent 12 }}
      volumes:
        - { name: data, emptyDir: {} }
        {{- if .Values.tieredStorage.enabled }}
        - { name: tier, emptyDir: {} }
        {{- end }}
        {{- include "tsubame.serverVolumes" (dict "root" . "users" $secret "tls" (.Values.tls.existingSecret | default $secret)) | nindent 8 }}
        {{- /* A claim may be attached to another host. */}}
        {{- range .Values.extraVolumes }}
        - {{ ternary (dict "name" .name "emptyDir" dict) . (hasKey . "persistentVolumeClaim") | toJson }}
        {{- end }}
