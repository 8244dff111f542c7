{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "tsubame.name" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "tsubame.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "tsubame.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      basicAuth:
        username: { name: {{ $name }}-users, key: metrics-username }
        password: { name: {{ $name }}-users, key: metrics-password }
      {{- if .Values.tls.enabled }}
      {{- $secret := include "tsubame.tlsSecret" . }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}.{{ include "tsubame.domain" . }}
        ca: { secret: { name: {{ $secret }}, key: ca.crt } }
        {{- if .Values.tls.requireClientCertificate }}
        cert: { secret: { name: {{ $secret }}, key: tls.crt } }
        keySecret: { name: {{ $secret }}, key: tls.key }
        {{- end }}
      {{- end }}
{{- end }}
