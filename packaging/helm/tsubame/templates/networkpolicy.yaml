{{- if .Values.networkPolicy.enabled }}
{{- if and .Values.serviceMonitor.enabled (not .Values.networkPolicy.monitors) }}
{{- fail "the NetworkPolicy would block Prometheus; add it to networkPolicy.monitors" }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "tsubame.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- if not .Values.standalone }}
    - ports: [{ port: 16379 }]
      from:
        - podSelector:
            matchLabels: {{- include "tsubame.nodeLabels" . | nindent 14 }}
    {{- end }}
    - ports: [{ port: 6379 }{{ if .Values.group.enabled }}, { port: 26379 }{{ end }}]
      from:
        - podSelector:
            matchLabels: {{- include "tsubame.releaseLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- /* A rule without peers would admit all of them. */}}
    {{- with .Values.networkPolicy.monitors }}
    - ports: [{ port: 8079 }]
      from: {{ toJson . }}
    {{- end }}
{{- if .Values.group.enabled }}
    - ports: [{ port: 8079 }]
      from:
        - podSelector:
            matchLabels: {{- include "tsubame.proxyLabels" . | nindent 14 }}
---
# The members admit the proxies, so the proxies must admit only the clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "tsubame.name" . }}-proxy
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "tsubame.proxyLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 6379 }]
      from:
        - podSelector:
            matchLabels: {{- include "tsubame.releaseLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
