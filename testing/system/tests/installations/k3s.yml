advertise-client-urls: https://127.0.0.1:CLIENT
client-transport-security:
  cert-file: PKI/server.crt
  client-cert-auth: true
  key-file: PKI/server.key
  trusted-ca-file: PKI/ca.crt
data-dir: DIR/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://127.0.0.1:PEER
initial-cluster: node-0123abcd=https://127.0.0.1:PEER
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:HTTP
listen-client-urls: https://127.0.0.1:CLIENT
listen-metrics-urls: http://127.0.0.1:METRICS
listen-peer-urls: https://127.0.0.1:PEER
log-outputs:
- stderr
logger: zap
name: node-0123abcd
peer-transport-security:
  cert-file: PKI/server.crt
  client-cert-auth: true
  key-file: PKI/server.key
  trusted-ca-file: PKI/ca.crt
snapshot-count: 10000
