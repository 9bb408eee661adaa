# Three replicas on one host. See docs/operate/containers.md.
#
#   docker compose --file examples/compose.yaml up --build --wait
#   docker compose --file examples/compose.yaml exec replog-0 replog status
name: replog

x-replica: &replica
  build:
    context: ..
    dockerfile: examples/Dockerfile
  init: true
  read_only: true
  restart: unless-stopped
  stop_grace_period: 10s
  environment:
    REPLOG_BOOTSTRAP_CLUSTER: shop
    REPLOG_BOOTSTRAP_FOUNDERS: replog-0:7101,replog-1:7101,replog-2:7101
    REPLOG_ENDPOINTS: replog-0:7101,replog-1:7101,replog-2:7101
    # There is no TLS, so every container on this network has full access. Do not publish port 7101.
    REPLOG_INSECURE: "true"

# A replica's label is its host name. No replica may depend on another's health: founding needs all three running.
services:
  replog-0:
    <<: *replica
    hostname: replog-0
    volumes: ["data-0:/var/lib/replog"]
  replog-1:
    <<: *replica
    hostname: replog-1
    volumes: ["data-1:/var/lib/replog"]
  replog-2:
    <<: *replica
    hostname: replog-2
    volumes: ["data-2:/var/lib/replog"]

volumes:
  data-0:
  data-1:
  data-2:
