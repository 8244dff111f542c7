{{- /*
Each Job runs `tsubame cluster resize` with the pods of this revision.
See docs/decisions/helm-scaling.md.
*/}}
{{- $name := include "tsubame.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $mayDeletePods := or (not $installed) (gt (int $installed.spec.replicas) (include "tsubame.podCount" . | int)) }}
{{- $creation := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-create" $name) }}
{{- if and $installed $mayDeletePods $creation (not $creation.status.conditions) }}
{{- fail (printf "cannot scale in while the Job %s-create is running; wait for it or delete it" $name) }}
{{- end }}
{{- /*
With a lower maxmemory, the old pods would evict keys before any slot has moved. With other users,
the Job would copy the former users from an old pod to the new ones.
*/}}
{{- if and $installed (lt (int $installed.spec.replicas) (include "tsubame.podCount" . | int)) }}
{{- if ne (include "tsubame.settingsChecksum" .) (dig "spec" "template" "metadata" "annotations" "checksum/settings" "" $installed) }}
{{- fail "add the pods first, and change maxmemory, users and other settings in a separate upgrade" }}
{{- end }}
{{- end }}

{{- define "tsubame.job" }}
{{- $name := include "tsubame.name" .root }}
{{- $values := .root.Values }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ ternary "resize" "create" (hasKey . "hook") }}
  labels: {{- include "tsubame.labels" .root | nindent 4 }}
  {{- with .hook }}
  annotations:
    helm.sh/hook: {{ . }}
    # All hooks have the same name, so each one stops a hook that has outlasted Helm's timeout.
    helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
spec:
  backoffLimit: {{ .retries }}
  {{- if .hook }}
  # Helm does not delete a hook when it uninstalls the release.
  ttlSecondsAfterFinished: 86400
  {{- end }}
  template:
    metadata:
      labels:
        {{- include "tsubame.releaseLabels" .root | nindent 8 }}
        app.kubernetes.io/component: resize
    spec:
      {{- include "tsubame.pod" .root | nindent 6 }}
      # A failed pod remains, with its log.
      restartPolicy: Never
      containers:
        - name: resize
          {{- include "tsubame.container" .root | nindent 10 }}
          args:
            - cluster
            - resize
            - --replicas={{ include "tsubame.replicas" .root }}
            - --timeout={{ int64 $values.resize.timeoutSeconds }}
            {{- if .onlyShrink }}
            - --only-shrink
            {{- end }}
            {{- if $values.resize.allowEviction }}
            - --allow-eviction
            {{- end }}
            {{- if $values.tls.enabled }}
            - --tls
            - --cacert=/etc/tsubame-tls/ca.crt
            - --cert=/etc/tsubame-tls/tls.crt
            - --key=/etc/tsubame-tls/tls.key
            {{- end }}
            {{- range until (include "tsubame.podCount" .root | int) }}
            - {{ $name }}-{{ . }}.{{ include "tsubame.nodeDomain" $.root }}:6379
            {{- end }}
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" .root }}, key: password } }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 512Mi }
      {{- if $values.tls.enabled }}
          volumeMounts:
            - { name: tls, mountPath: /etc/tsubame-tls }
      volumes:
        - name: tls
          secret: { secretName: {{ include "tsubame.tlsSecret" .root }} }
      {{- end }}
{{- end }}

{{- if not .Values.standalone }}
# Empties the pods that this revision does not have. If it fails, Helm changes nothing. A rollback
# can start from any size, so it always runs this hook.
{{- $hook := ternary "pre-upgrade,pre-rollback" "pre-rollback" $mayDeletePods }}
{{- include "tsubame.job" (dict "root" . "hook" $hook "onlyShrink" true "retries" 0) }}
---
{{- if not .Release.IsInstall }}
# Gives new pods their roles. It is retried, because a rolling restart can interrupt it.
{{- include "tsubame.job" (dict "root" . "hook" "post-upgrade,post-rollback" "retries" 4) }}
{{- else if not .Values.group.enabled }}
# Forms the cluster. This is not a hook, because `helm install --wait` runs a post-install hook only
# after the pods are ready. A replication group forms by itself.
{{- include "tsubame.job" (dict "root" . "retries" 6) }}
{{- end }}
{{- end }}
