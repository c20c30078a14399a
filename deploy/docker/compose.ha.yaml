# Three servers and three sentinels. Other services use redis://:PASSWORD@shardis:6379.
#   SHARDIS_PASSWORD=... docker compose -f deploy/docker/compose.ha.yaml up
name: shardis

x-container: &container
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped
  read_only: true
  tmpfs: ["/tmp"]
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536

x-group: &group
  SHARDCTL_PASSWORD: &password "${SHARDIS_PASSWORD:?set SHARDIS_PASSWORD}"
  SHARDIS_READONLY_PASSWORD: "${SHARDIS_READONLY_PASSWORD:-}"
  SHARDIS_METRICS_PASSWORD: "${SHARDIS_METRICS_PASSWORD:-}"
  SHARDIS_MIN_SYNC_REPLICAS: "${SHARDIS_MIN_SYNC_REPLICAS:-0}"
  SHARDIS_SERVERS: server-0 server-1 server-2
  SHARDIS_SENTINELS: sentinel-0 sentinel-1 sentinel-2

x-server: &server
  <<: *container
  command: [group-member, server, --dashboard-port, "8379", --dashboard-bind, "*"]
  healthcheck:
    test: [CMD, answers, --synced, /tmp/server.sock]
  # The sentinels stop last, because a primary needs them for its handover.
  depends_on: [sentinel-0, sentinel-1, sentinel-2]
  stop_grace_period: 5m

x-sentinel: &sentinel
  <<: *container
  command: [group-member, sentinel]
  healthcheck:
    test: [CMD, answers, /tmp/sentinel.sock]

# Sentinel identifies members by IP address, so these are fixed.
services:
  server-0:
    <<: *server
    environment: {<<: *group, SHARDIS_HOST: server-0, SHARDCTL_PORT: "6380"}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.10", aliases: [shardis]}}
    volumes: ["server-0:/data"]

  server-1:
    <<: *server
    environment: {<<: *group, SHARDIS_HOST: server-1, SHARDCTL_PORT: "6380"}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.11", aliases: [shardis]}}
    volumes: ["server-1:/data"]

  server-2:
    <<: *server
    environment: {<<: *group, SHARDIS_HOST: server-2, SHARDCTL_PORT: "6380"}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.12", aliases: [shardis]}}
    volumes: ["server-2:/data"]

  sentinel-0:
    <<: *sentinel
    environment: {<<: *group, SHARDIS_HOST: sentinel-0}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.20"}}
    volumes: ["sentinel-0:/data"]

  sentinel-1:
    <<: *sentinel
    environment: {<<: *group, SHARDIS_HOST: sentinel-1}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.21"}}
    volumes: ["sentinel-1:/data"]

  sentinel-2:
    <<: *sentinel
    environment: {<<: *group, SHARDIS_HOST: sentinel-2}
    networks: {default: {ipv4_address: "${SHARDIS_NET:-172.29.79}.22"}}
    volumes: ["sentinel-2:/data"]

  backup:
    <<: *container
    profiles: [backup]
    command: [shardctl, backup, --follow, "${SHARDIS_BACKUP:-/data/backup}", --spool, /data/spool]
    environment:
      SHARDCTL_HOST: shardis
      SHARDCTL_PASSWORD: *password
      AWS_ACCESS_KEY_ID:
      AWS_SECRET_ACCESS_KEY:
      AWS_DEFAULT_REGION:
      AWS_ENDPOINT_URL:
    healthcheck: {disable: true}
    volumes: ["backup:/data"]

networks:
  default:
    ipam:
      config:
        - subnet: "${SHARDIS_NET:-172.29.79}.0/24"
          ip_range: "${SHARDIS_NET:-172.29.79}.128/25"

volumes:
  server-0:
  server-1:
  server-2:
  sentinel-0:
  sentinel-1:
  sentinel-2:
  backup:
