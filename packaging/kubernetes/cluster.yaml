# A Tsubame cluster of three primaries with one replica each.
#
#   kubectl create secret generic tsubame --from-literal=password="$(openssl rand -hex 24)" \
#     --from-literal=bus-secret="$(openssl rand -hex 24)"
#   kubectl apply -f packaging/kubernetes/cluster.yaml
#
# `bus-secret` authenticates the cluster bus. Before you change it in a running cluster, or add it to
# one, read "The cluster bus" in docs/security.md.
#
# To add replicas, raise `replicas`, add the new pod names to the job `tsubame-form`, delete the job
# and apply this file again. To add a shard, raise `replicas` by two, wait for the pods, and run:
#
#   kubectl exec tsubame-0 -- tsubame cluster add-node tsubame-0.tsubame-nodes:6379 \
#     tsubame-6.tsubame-nodes:6379 tsubame-7.tsubame-nodes:6379
apiVersion: v1
kind: ConfigMap
metadata:
  name: tsubame
  labels: { app.kubernetes.io/name: tsubame }
data:
  tsubame.conf: |
    dir /data
    appendonly yes
    cluster-enabled yes
    cluster-node-timeout 5000
    # Below the pod's limit, because clients, replicas and snapshots also use memory.
    maxmemory 1400mb
    # For the probes. All other endpoints on this port require authentication.
    admin-port 8079
    admin-bind * -::*
    # A primary fails over to a replica before it stops, so no write is lost.
    shutdown-on-sigterm failover
    shutdown-timeout 20
---
# DNS names of the pods. They are published before a pod is ready, because the nodes use them to
# find each other.
apiVersion: v1
kind: Service
metadata:
  name: tsubame-nodes
  labels: { app.kubernetes.io/name: tsubame }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: tsubame }
  ports:
    - { name: clients, port: 6379 }
    - { name: bus, port: 16379 }
---
# The entry point for clients: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: tsubame
  labels: { app.kubernetes.io/name: tsubame }
spec:
  selector: { app.kubernetes.io/name: tsubame }
  ports:
    - { name: clients, port: 6379 }
---
# Maintenance may evict one node at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tsubame
  labels: { app.kubernetes.io/name: tsubame }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: tsubame }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tsubame
  labels: { app.kubernetes.io/name: tsubame }
spec:
  serviceName: tsubame-nodes
  replicas: 6
  # Start all pods at once, because a replica is not ready until its primary is up. Updates still
  # replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # How long a new pod must be ready before the next one is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: tsubame }
  template:
    metadata:
      labels: { app.kubernetes.io/name: tsubame }
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: tsubame }
      containers:
        - name: tsubame
          image: tsubame:0.1.0
          args:
            - /etc/tsubame/tsubame.conf
            - --cluster-announce-ip
            - $(POD_IP)
            - --cluster-announce-hostname
            - $(POD_NAME).tsubame-nodes.$(POD_NAMESPACE).svc.cluster.local
            - --requirepass
            - $(PASSWORD)
            - --primaryauth
            - $(PASSWORD)
            - --cluster-bus-secret
            - $(BUS_SECRET)
            - --cluster-bus-previous-secret
            - $(BUS_PREVIOUS_SECRET)
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: PASSWORD
              valueFrom: { secretKeyRef: { name: tsubame, key: password } }
            # For `tsubame cluster` in `kubectl exec`.
            - name: REDISCLI_AUTH
              value: $(PASSWORD)
            - name: BUS_SECRET
              valueFrom: { secretKeyRef: { name: tsubame, key: bus-secret } }
            # To rotate: make this refer to a key with the old secret, put the new secret in
            # `bus-secret`, and apply. When all pods are replaced, restore this line and apply again.
            - name: BUS_PREVIOUS_SECRET
              value: $(BUS_SECRET)
          ports:
            - { name: clients, containerPort: 6379 }
            - { name: bus, containerPort: 16379 }
            - { name: admin, containerPort: 8079 }
          # Loading a large dataset takes long and must not trigger a restart.
          startupProbe:
            httpGet: { path: /health, port: admin }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /health, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /ready, port: admin }
            periodSeconds: 2
          resources:
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: configuration, mountPath: /etc/tsubame }
      volumes:
        - name: configuration
          configMap: { name: tsubame }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# Forms a cluster from the nodes. Does nothing if the cluster already exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: tsubame-form
  labels: { app.kubernetes.io/name: tsubame-form }
spec:
  backoffLimit: 10
  template:
    metadata:
      labels: { app.kubernetes.io/name: tsubame-form }
    spec:
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: form
          image: tsubame:0.1.0
          args:
            - cluster
            - create
            - --replicas
            - "1"
            - tsubame-0.tsubame-nodes:6379
            - tsubame-1.tsubame-nodes:6379
            - tsubame-2.tsubame-nodes:6379
            - tsubame-3.tsubame-nodes:6379
            - tsubame-4.tsubame-nodes:6379
            - tsubame-5.tsubame-nodes:6379
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: tsubame, key: password } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
