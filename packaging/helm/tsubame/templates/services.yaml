# The entry point for clients: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tsubame.name" . }}
  labels: {{- include "tsubame.labels" . | nindent 4 }}
spec:
  selector: {{- include "tsubame.nodeLabels" . | nindent 4 }}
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
    - { name: bus, port: 16379 }
    - { name: admin, port: 8079 }
---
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
