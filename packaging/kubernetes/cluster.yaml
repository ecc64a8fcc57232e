# Three members for applications in a cluster: `kubectl apply -f packaging/kubernetes/cluster.yaml`. Clients use http://etcd-client:2379.
# Members are on different nodes, and an eviction takes one at a time.
#
# There are no users and no TLS; the Helm chart has both. Only the NetworkPolicy protects the data,
# so the cluster's network plugin must enforce it. Label the pods of clients `etcd-client: "true"`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: etcd
spec:
  podSelector:
    matchLabels: {app: etcd}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels: {app: etcd}
    # Clients and Prometheus, in this namespace. The kubelet's probes need no rule.
    - ports: [{port: 2379}, {port: 2381}]
      from:
        - podSelector:
            matchLabels: {etcd-client: "true"}
---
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
          image: retcd:0.3.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          envFrom:
            - configMapRef: {name: etcd-pin}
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
            # These three bootstrap the cluster. Further replicas join it, and a pod that has lost its volume takes its former place.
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
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
# The Job below adds ETCD_CLUSTER_ID here after the first start. From then on, pods with empty volumes wait for their cluster and never
# bootstrap another one. To start over with an empty cluster, run `kubectl delete -f` with this file, and delete the volume claims.
apiVersion: v1
kind: ConfigMap
metadata:
  name: etcd-pin
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: etcd-pin
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: etcd-pin
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [etcd], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [etcd-pin], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: etcd-pin
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: etcd-pin}
subjects:
  - {kind: ServiceAccount, name: etcd-pin}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: etcd-pin
spec:
  backoffLimit: 100
  template:
    spec:
      serviceAccountName: etcd-pin
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: wait
          # Any image whose entry point is kubectl will do.
          image: &kubectl rancher/kubectl:v1.35.0
          args: [rollout, status, statefulset/etcd]
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      containers:
        - name: pin
          image: *kubectl
          args: [patch, configmap/etcd-pin, '--patch={"data": {"ETCD_CLUSTER_ID": "any"}}']
          securityContext: *restricted
