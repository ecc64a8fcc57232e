apiVersion: v2
name: retcd
description: A cluster of retcd, which is etcd v3 in Rust, with TLS, users, a continuous backup and restore
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
annotations:
  licenses: Apache-2.0
