# Three members on one machine: docker compose -f deploy/docker/compose.yaml up
# They have no authentication, so their ports are published on loopback, unless PUBLISH_ADDRESS names another address.
x-member: &member
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  image: raftkv
  restart: unless-stopped
  stop_grace_period: 15s
  environment: &settings
    RAFTKV_DATA_DIR: /var/lib/raftkv
    RAFTKV_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    RAFTKV_LISTEN_PEER_URLS: http://0.0.0.0:2380
    RAFTKV_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380
    # A member without data replaces its old entry in the cluster.
    RAFTKV_INITIAL_CLUSTER_STATE: auto
    # Keeps out web pages whose names resolve to this machine.
    RAFTKV_HOST_WHITELIST: "${HOST_WHITELIST:-a,b,c,host.docker.internal}"
    RAFTKV_AUTO_COMPACTION_RETENTION: 1h
  command: ["serve"]

services:
  a:
    <<: *member
    hostname: a
    environment:
      <<: *settings
      RAFTKV_NAME: a
      RAFTKV_ADVERTISE_CLIENT_URLS: http://a:2379
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://a:2380
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:2379:2379"]
    volumes: ["a:/var/lib/raftkv"]
  b:
    <<: *member
    hostname: b
    environment:
      <<: *settings
      RAFTKV_NAME: b
      RAFTKV_ADVERTISE_CLIENT_URLS: http://b:2379
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://b:2380
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:22379:2379"]
    volumes: ["b:/var/lib/raftkv"]
  c:
    <<: *member
    hostname: c
    environment:
      <<: *settings
      RAFTKV_NAME: c
      RAFTKV_ADVERTISE_CLIENT_URLS: http://c:2379
      RAFTKV_INITIAL_ADVERTISE_PEER_URLS: http://c:2380
    ports: ["${PUBLISH_ADDRESS:-127.0.0.1}:32379:2379"]
    volumes: ["c:/var/lib/raftkv"]

volumes:
  a:
  b:
  c:
