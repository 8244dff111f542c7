# The entry point for clients: any ready node, or the proxies of a replication group.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include (ternary "tsubame.proxyLabels" "tsubame.nodeLabels" .Values.group.enabled) . | nindent 4 }}
  ports:
    - { name: clients, port: 6379 }
---
# The DNS names of the pods. They are published before a pod is ready, because the nodes and the Jobs
# use them to form the cluster.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tsubame.name" . }}-nodes
  labels:
    {{- include "tsubame.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tsubame.nodeLabels" . | nindent 4 }}
  ports:
    - { name: clients, port: 6379 }
    {{- if not .Values.standalone }}
    - { name: bus, port: 16379 }
    {{- end }}
    - { name: admin, port: 8079 }
---
{{- if .Values.group.enabled }}
# The entry point for Sentinel clients: any ready member.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tsubame.name" . }}-sentinel
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  selector: {{- include "tsubame.nodeLabels" . | nindent 4 }}
  ports:
    - { name: sentinel, port: 26379 }
    # For the Job that checks an upgrade. It must work while the proxies have no primary.
    - { name: check, port: 6379 }
{{- else if not .Values.standalone }}
# The addresses of the ready pods, for `cluster-join`. With the name of all pods, two new pods could
# meet only each other.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tsubame.name" . }}-members
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "tsubame.nodeLabels" . | nindent 4 }}
  ports:
    - { name: bus, port: 16379 }
{{- end }}
