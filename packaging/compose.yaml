# Three nodes on this machine:
#   docker compose -f packaging/compose.yaml up --detach
#   docker compose -f packaging/compose.yaml exec n1 /annulus init --nodes 3   (only the first time)
# They serve on http://127.0.0.1:8101, 8102 and 8103.
# They have no certificates, so anybody who reaches them can read and change everything, and they warn of that. Their ports are
# published only on 127.0.0.1. Before you publish them on another address, follow docs/security.md.
name: annulus

x-node: &node
  image: annulus
  restart: on-failure
  stop_grace_period: 40s

services:
  n1:
    <<: *node
    # The other two use this image.
    build:
      context: ..
      dockerfile: packaging/Dockerfile
    ports: ["127.0.0.1:8101:8101"]
    volumes: ["n1:/data"]
    environment: &n1
      ANNULUS_NAME: n1
      ANNULUS_ADVERTISE_HTTP: 127.0.0.1:8101
      ANNULUS_ADVERTISE_PEER: n1:7101
      ANNULUS_JOIN: n1:7101,n2:7101,n3:7101
      ANNULUS_INSECURE: "true" # Only these containers and this machine reach the ports.
  n2:
    <<: *node
    depends_on: [n1]
    pull_policy: never
    ports: ["127.0.0.1:8102:8101"]
    volumes: ["n2:/data"]
    environment:
      <<: *n1
      ANNULUS_NAME: n2
      ANNULUS_ADVERTISE_HTTP: 127.0.0.1:8102
      ANNULUS_ADVERTISE_PEER: n2:7101
  n3:
    <<: *node
    depends_on: [n1]
    pull_policy: never
    ports: ["127.0.0.1:8103:8101"]
    volumes: ["n3:/data"]
    environment:
      <<: *n1
      ANNULUS_NAME: n3
      ANNULUS_ADVERTISE_HTTP: 127.0.0.1:8103
      ANNULUS_ADVERTISE_PEER: n3:7101

volumes: {n1: {}, n2: {}, n3: {}}
