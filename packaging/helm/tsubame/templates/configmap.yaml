apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
data:
  tsubame.conf: |
    {{- include "tsubame.config" . | nindent 4 }}
    {{- if .Values.group.enabled }}
    {{- /* Only a new pod uses this list. It is not in the checksum, so scaling restarts no member. */}}
    {{- $members := list }}
    {{- range until (int .Values.group.members) }}
    {{- $members = append $members (printf "%s-%d.%s:6379" (include "tsubame.name" $) . (include "tsubame.nodeDomain" $)) }}
    {{- end }}
    group-members {{ join "," $members }}
    {{- end }}
