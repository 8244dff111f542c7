{{- $name := include "tsubame.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- $memory := dict "memory" (include "tsubame.memory" .) }}
{{- $resources := mergeOverwrite (deepCopy .Values.resources) (dict "requests" $memory "limits" $memory) }}
{{- $installed := dig "data" "tsubame.conf" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $mode := "(?m)^(group-name|cluster-enabled) .*$" }}
{{- if and $installed (ne (regexFind $mode $installed) (regexFind $mode (include "tsubame.config" .))) }}
{{- fail "standalone, group.enabled and group.name cannot be changed; install another release" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ include "tsubame.podCount" . }}
  # All pods start at once, because no pod is ready until the cluster is formed. An update still
  # replaces one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "tsubame.nodeLabels" . | nindent 6 }}
  # The template does not depend on the number of pods, so scaling restarts no pod.
  template:
    metadata:
      labels:
        {{- include "tsubame.nodeLabels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ include "tsubame.settingsChecksum" . | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "tsubame.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- else }}
      {{- include "tsubame.spread" (dict "root" . "labels" "tsubame.nodeLabels" "zonePolicy" "DoNotSchedule") | nindent 6 }}
      {{- end }}
      initContainers:
        - name: users
          {{- include "tsubame.container" . | nindent 10 }}
          args:
            - merge-acl
            - /data/users.acl
            - /etc/tsubame-users/users.acl
            {{- if .Values.acl.existingSecret }}
            - /etc/tsubame-extra-users/users.acl
            {{- end }}
          resources: {{ toJson $resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: users, mountPath: /etc/tsubame-users }
            {{- if .Values.acl.existingSecret }}
            - { name: extra-users, mountPath: /etc/tsubame-extra-users }
            {{- end }}
      containers:
        - name: tsubame
          {{- include "tsubame.container" . | nindent 10 }}
          args:
            - /etc/tsubame/tsubame.conf
            - --requirepass=$(REDISCLI_AUTH)
            {{- if not .Values.standalone }}
            - --cluster-announce-ip=$(POD_IP)
            - --cluster-announce-hostname=$(POD_NAME).{{ include "tsubame.nodeDomain" . }}
            # Each pod has its own address. The zone tells `tsubame cluster` which pods can fail together.
            - --availability-zone=$(ZONE)
            - --primaryauth=$(REDISCLI_AUTH)
            - --cluster-bus-secret=$(BUS_SECRET)
            {{- if .Values.auth.previousBusSecretKey }}
            - --cluster-bus-previous-secret=$(PREVIOUS_BUS_SECRET)
            {{- end }}
            {{- end }}
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ZONE
              {{- if include "tsubame.usesZoneLabel" . }}
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
              {{- else }}
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
              {{- end }}
            # The tools in `kubectl exec` read this variable too.
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" . }}, key: password } }
            {{- if not .Values.standalone }}
            - name: BUS_SECRET
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" . }}, key: bus-secret } }
            {{- with .Values.auth.previousBusSecretKey }}
            - name: PREVIOUS_BUS_SECRET
              valueFrom: { secretKeyRef: { name: {{ include "tsubame.authSecret" $ }}, key: {{ quote . }} } }
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.backup.existingSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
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
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: configuration, mountPath: /etc/tsubame }
            {{- if .Values.tieredStorage.enabled }}
            - { name: tier, mountPath: /tier }
            {{- end }}
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/tsubame-tls }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: configuration
          configMap: { name: {{ $name }} }
        - name: users
          secret: { secretName: {{ $name }}-users }
        {{- with .Values.acl.existingSecret }}
        - name: extra-users
          secret: { secretName: {{ quote . }} }
        {{- end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: { secretName: {{ include "tsubame.tlsSecret" . }} }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.persistence.size }} }
    {{- if .Values.tieredStorage.enabled }}
    - metadata:
        name: tier
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.tieredStorage.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.tieredStorage.size }} }
    {{- end }}
