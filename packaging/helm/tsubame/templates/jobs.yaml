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
{{- $resize := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-resize" $name) }}
{{- if and .Release.IsInstall $resize (not $resize.status.conditions) }}
{{- fail (printf "the Job %s-resize of a former release has not finished; delete it" $name) }}
{{- end }}
{{- /*
With a lower maxmemory, the old pods would evict keys before a scale-out has moved any slot, and the
check would not count the keys that a scale-in moves. With other users, the Job would copy the
former users from an old pod to the new ones.
*/}}
{{- if and $installed (ne (int $installed.spec.replicas) (include "tsubame.podCount" . | int)) }}
{{- if ne (include "tsubame.settingsChecksum" .) (dig "spec" "template" "metadata" "annotations" "checksum/settings" "" $installed) }}
{{- fail (printf "%s the pods first, and change maxmemory, users and other settings in a separate upgrade" (ternary "remove" "add" $mayDeletePods)) }}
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
    helm.sh/hook-output-log-policy: hook-failed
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
      {{- if not .only }}
      # Each restart of a primary is a failover, so the Job stays pending until the rollout has
      # replaced its last pod. All hosts have the same value for this topology key.
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/os
              labelSelector:
                matchLabels:
                  statefulset.kubernetes.io/pod-name: {{ $name }}-0
                  {{- include "tsubame.revisionLabel" .root | nindent 18 }}
      {{- end }}
      containers:
        - name: resize
          {{- include "tsubame.container" .root | nindent 10 }}
          args:
            - cluster
            - resize
            - --replicas={{ include "tsubame.replicas" .root }}
            - --timeout={{ int64 $values.resize.timeoutSeconds }}
            {{- with .only }}
            - --only-{{ . }}
            {{- end }}
            {{- if $values.resize.allowEviction }}
            - --allow-eviction
            {{- end }}
            {{- if $values.tls.enabled }}{{ include "tsubame.tlsArgs" . | nindent 12 }}{{ end }}
            {{- include "tsubame.addresses" .root | splitList "," | toYaml | nindent 12 }}
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" .root }}, key: password } }
          {{- include "tsubame.jobResources" . | nindent 10 }}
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
{{- include "tsubame.job" (dict "root" . "hook" $hook "only" "shrink" "retries" 0) }}
---
{{- $ready := dig "status" "readyReplicas" 0 $installed | int }}
{{- if and (not $mayDeletePods) (gt $ready 0) (lt $ready (int $installed.spec.replicas)) }}
# Pods that an interrupted scale-in has removed are not ready, so Helm would wait for them forever.
{{- include "tsubame.job" (dict "root" . "hook" "pre-upgrade" "only" "rejoin" "retries" 0) }}
---
{{- end }}
{{- if not .Release.IsInstall }}
# Gives new pods their roles, and spreads the primaries over the zones. It is retried, because a
# restart of a pod can interrupt it.
{{- include "tsubame.job" (dict "root" . "hook" "post-upgrade,post-rollback" "retries" 4) }}
{{- else if not .Values.group.enabled }}
# Forms the cluster. This is not a hook, because `helm install --wait` runs a post-install hook only
# after the pods are ready. A replication group forms by itself.
{{- include "tsubame.job" (dict "root" . "retries" 6) }}
{{- end }}
{{- end }}
