# Two members: one with its command as a list, one with a string and variables.
services:
  etcd0:
    image: example/etcd
    command:
      - etcd
      - --name=etcd0
      - --data-dir=/etcd-data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd0:2379
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd0:2380
      - --initial-cluster=etcd0=http://etcd0:2380,etcd1=http://etcd1:2380
      - --initial-cluster-token=compose
      - --initial-cluster-state=new
      - --auto-compaction-mode=periodic
      - --auto-compaction-retention=1h
    volumes: ["etcd0:/etcd-data"]
  etcd1:
    image: example/etcd
    entrypoint: /usr/local/bin/etcd
    command: --name etcd1 --data-dir /etcd-data --initial-cluster-state new
    environment:
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
      ETCD_INITIAL_CLUSTER: etcd0=http://etcd0:2380,etcd1=http://etcd1:2380
      ETCD_INITIAL_CLUSTER_TOKEN: compose
    volumes: ["etcd1:/etcd-data"]
volumes: {etcd0: {}, etcd1: {}}
