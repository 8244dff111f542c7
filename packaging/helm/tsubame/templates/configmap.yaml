apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
data:
  tsubame.conf: |
    {{- include "tsubame.config" . | nindent 4 }}
