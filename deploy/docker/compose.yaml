# docker compose -f deploy/docker/compose.yaml up
services:
  shardis:
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    image: shardis
    command: ["--maxmemory-auto", "yes"]
    # Published on loopback only. Other services in this file use redis://shardis:6379.
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data:/data"]
    restart: unless-stopped
    # Allow time for the final save.
    # This suits about 10 GB of data; see "Sizing the stop timeout" in docs/reference/operations.md.
    stop_grace_period: 2m
    read_only: true
    tmpfs: ["/tmp"]
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    ulimits:
      nofile: 65536
    sysctls:
      net.core.somaxconn: 4096
    deploy:
      resources:
        limits:
          cpus: "2"
          memory: 1536m

volumes:
  data:
