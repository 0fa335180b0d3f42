# Three nodes on one machine. Put the password of `admin` into the file admin-password first.
name: tiebeam

x-node: &node
  build: {context: ., dockerfile: Containerfile}
  image: localhost/tiebeam
  pull_policy: build
  restart: on-failure
  stop_grace_period: 90s
  secrets: [admin-password]

x-environment: &environment
  ADMIN_PASSWORD_FILE: /run/secrets/admin-password
  # A redirect would name a host that only the containers can reach.
  TIEBEAMD_RPC_ON_FOLLOWER: forward
  TIEBEAMD_RPC_HOSTS: localhost

services:
  n11:
    <<: *node
    environment: {<<: *environment, NODE_ID: 11, NODE_ADDRESS: "n11:20003", CLUSTER_NAME: prod}
    ports: ["127.0.0.1:20011:20003"]
    volumes: ["n11:/var/lib/tiebeam", "bootstrap:/bootstrap"]
  n12:
    <<: *node
    environment: {<<: *environment, NODE_ID: 12, NODE_ADDRESS: "n12:20003", JOIN: "n11:20003"}
    ports: ["127.0.0.1:20012:20003"]
    volumes: ["n12:/var/lib/tiebeam", "bootstrap:/bootstrap:ro"]
  n13:
    <<: *node
    environment: {<<: *environment, NODE_ID: 13, NODE_ADDRESS: "n13:20003", JOIN: "n11:20003"}
    ports: ["127.0.0.1:20013:20003"]
    volumes: ["n13:/var/lib/tiebeam", "bootstrap:/bootstrap:ro"]

secrets:
  admin-password: {file: admin-password}

volumes: {n11: {}, n12: {}, n13: {}, bootstrap: {}}
