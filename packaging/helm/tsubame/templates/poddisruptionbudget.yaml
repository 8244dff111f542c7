{{- if .Values.podDisruptionBudget.enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {{- include "tsubame.nodeLabels" . | nindent 6 }}
{{- if .Values.group.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "tsubame.name" . }}-proxy
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tsubame.proxyLabels" . | nindent 6 }}
{{- end }}
{{- end }}
