{{- if .Values.group.enabled }}
# Only a new pod uses this list. It is not in the pod template, so scaling restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
data:
  group-members: {{ include "tsubame.addresses" . }}
{{- end }}
