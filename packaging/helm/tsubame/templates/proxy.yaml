{{- /*
In a replication group, HAProxy passes the connections of the main Service to the primary.
See docs/decisions/helm-primary-service.md.
*/}}
{{- define "tsubame.proxyConfig" -}}
# The comments in packaging/haproxy.cfg explain these settings.
global
    maxconn {{ int64 .Values.group.proxy.maxConnections }}

defaults
    mode tcp
    timeout connect 1s
    timeout check 1s
    timeout client 24d
    timeout server 24d
    option tcpka

listen primary
    bind "${POD_IP}:6379"
    # For kubectl port-forward.
    bind 127.0.0.1:6379
    tcp-request connection reject unless { nbsrv(primary) eq 1 }
    option httpchk GET /primary
    http-check expect status 200
    default-server check inter 250ms fall 2 rise 1 on-marked-down shutdown-sessions
    {{- if .Values.tls.enabled }}
    # A check carries no secret, and each client verifies the member that it reaches.
    default-server check-ssl verify none
    {{- end }}
    {{- range until (int .Values.group.members) }}
    server member-{{ . }} {{ include "tsubame.name" $ }}-{{ . }}.{{ include "tsubame.domain" $ }}:6379 port 8079
    {{- end }}

frontend probes
    mode http
    timeout client 5s
    bind "${POD_IP}:8079"
    monitor-uri /health
{{- end }}

{{- if .Values.group.enabled }}
{{- $name := include "tsubame.name" . }}
{{- range until (int .Values.group.members) }}
# An address that stays the same when the pod is replaced. It includes a pod that is not ready,
# because a primary that is shutting down serves until it has failed over.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ . }}
  labels: {{- include "tsubame.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "tsubame.nodeLabels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }}
  ports:
    - { name: clients, port: 6379 }
    - { name: admin, port: 8079 }
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-proxy
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.group.proxy.replicas }}
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  selector:
    matchLabels: {{- include "tsubame.proxyLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tsubame.proxyLabels" . | nindent 8 }}
      annotations:
        haproxy.cfg: |
          {{- include "tsubame.proxyConfig" . | nindent 10 }}
    spec:
      {{- include "tsubame.pod" . | nindent 6 }}
      {{- /* A proxy has no volume, so it can move to another zone during an outage. */}}
      {{- include "tsubame.spread" (dict "root" . "labels" "tsubame.proxyLabels" "zonePolicy" "ScheduleAnyway") | nindent 6 }}
      containers:
        - name: haproxy
          image: {{ quote .Values.group.proxy.image }}
          {{- include "tsubame.containerSecurity" . | nindent 10 }}
          command: [haproxy]
          args: [-W, -db, -f, /etc/haproxy/haproxy.cfg]
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          ports:
            - { name: clients, containerPort: 6379 }
            - { name: probes, containerPort: 8079 }
          # The probes do not depend on the members, so a failover does not empty the Service.
          livenessProbe:
            httpGet: { path: /health, port: probes, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health, port: probes, scheme: HTTP }
            periodSeconds: 2
          resources: {{ toJson .Values.group.proxy.resources }}
          volumeMounts:
            - { name: configuration, mountPath: /etc/haproxy }
      volumes:
        - name: configuration
          downwardAPI:
            items: [{ path: haproxy.cfg, fieldRef: { fieldPath: "metadata.annotations['haproxy.cfg']" } }]
{{- end }}
