# Three members: `docker compose -f packaging/compose.yaml up`, then `etcdctl --endpoints localhost:2379,localhost:22379,localhost:32379`.
# The image is that of release.sh: `docker load -i target/packages/retcd-0.3.0-linux-amd64-image.tar`.
x-member: &member
  image: retcd:latest
  restart: unless-stopped
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
    start_period: 10s

x-cluster: &cluster
  ETCD_DATA_DIR: /var/lib/etcd/data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
  ETCD_INITIAL_CLUSTER_TOKEN: compose

services:
  a:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: a
      ETCD_ADVERTISE_CLIENT_URLS: http://a:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://a:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["a:/var/lib/etcd"]
  b:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: b
      ETCD_ADVERTISE_CLIENT_URLS: http://b:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://b:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["b:/var/lib/etcd"]
  c:
    <<: *member
    environment:
      <<: *cluster
      ETCD_NAME: c
      ETCD_ADVERTISE_CLIENT_URLS: http://c:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://c:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["c:/var/lib/etcd"]

volumes:
  a:
  b:
  c:
