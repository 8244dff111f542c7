{{- $name := include "tsubame.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  annotations:
    tsubame/volumes: {{ include "tsubame.volumeValues" . | quote }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ include "tsubame.podCount" . }}
  # All pods start at once, because no pod is ready until the cluster is formed. An update still
  # replaces one pod at a time.
  podManagementPolicy: Parallel
  # Without this line, or with a `rollingUpdate` field, every pod that is deleted during a stalled
  # rollout would return with the new revision.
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
        {{- include "tsubame.revisionLabel" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        checksum/settings: {{ include "tsubame.settingsChecksum" . | quote }}
        {{- include "tsubame.configAnnotation" . | nindent 8 }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec: {{- include "tsubame.nodeSpec" . | nindent 6 }}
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
