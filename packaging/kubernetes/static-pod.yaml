# The member of a control plane, as kubeadm writes it to /etc/kubernetes/manifests/etcd.yaml. Change the image and the startupProbe in
# that file, or take this one and put the node's name and address in the place of `node-1` and `10.0.0.1`.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  labels:
    component: etcd
    tier: control-plane
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://10.0.0.1:2379
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: etcd
      image: retcd:3.7.4-retcd.0.3.0
      imagePullPolicy: IfNotPresent
      command:
        - etcd
        - --advertise-client-urls=https://10.0.0.1:2379
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --client-cert-auth=true
        - --data-dir=/var/lib/etcd
        - --feature-gates=InitialCorruptCheck=true
        - --initial-advertise-peer-urls=https://10.0.0.1:2380
        - --initial-cluster=node-1=https://10.0.0.1:2380
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --listen-peer-urls=https://10.0.0.1:2380
        - --name=node-1
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-client-cert-auth=true
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --snapshot-count=10000
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --watch-progress-notify-interval=5s
      ports:
        - {name: probe-port, containerPort: 2381, protocol: TCP}
      resources:
        requests:
          cpu: 100m
          memory: 100Mi
      # Half an hour to open or convert a large database. /readyz would count the time in which the member receives it from the leader,
      # too.
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: probe-port, scheme: HTTP}
        failureThreshold: 180
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: probe-port, scheme: HTTP}
        failureThreshold: 8
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: probe-port, scheme: HTTP}
        failureThreshold: 3
        periodSeconds: 1
        timeoutSeconds: 15
      volumeMounts:
        - {name: etcd-data, mountPath: /var/lib/etcd}
        - {name: etcd-certs, mountPath: /etc/kubernetes/pki/etcd}
  volumes:
    - name: etcd-certs
      hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}
    - name: etcd-data
      hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}
