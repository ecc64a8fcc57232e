# Three members for applications in a cluster: `kubectl apply -f packaging/kubernetes/cluster.yaml`. Clients use http://etcd-client:2379.
# Members are on different nodes, and an eviction takes one at a time. docs/tls.md says how to encrypt it.
apiVersion: v1
kind: Service
metadata:
  name: etcd
  labels: {app: etcd}
spec:
  # Members must find each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: etcd}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: v1
kind: Service
metadata:
  name: etcd-client
  labels: {app: etcd}
spec:
  selector: {app: etcd}
  ports:
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: etcd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: etcd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: etcd
spec:
  serviceName: etcd
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: etcd}
  template:
    metadata:
      labels: {app: etcd}
    spec:
      # Its variables would begin with ETCD_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: etcd}
      containers:
        - name: etcd
          image: retcd:0.2.2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - name: ETCD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          command:
            - etcd
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(ETCD_NAME).etcd:2379
            - --initial-advertise-peer-urls=http://$(ETCD_NAME).etcd:2380
            # These three found the cluster. Further replicas join it, and a pod that has lost its volume takes its former place.
            - --join=http://etcd-0.etcd:2380,http://etcd-1.etcd:2380,http://etcd-2.etcd:2380
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: probe, containerPort: 2381}
          # Half an hour to open or convert a large database. /readyz would count the time in which the member receives it from the
          # leader, too.
          startupProbe:
            httpGet: {path: /livez, port: probe}
            failureThreshold: 900
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: probe}
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: probe}
            periodSeconds: 2
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
