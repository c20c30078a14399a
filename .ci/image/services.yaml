# Services as other projects write them for the Redis and Valkey images. ../try-image runs each one,
# first new and then with data that Redis 7.2 wrote.
x-service: &service
  image: ${IMAGE:?}
  volumes: ["data:/data"]

services:
  plain: *service

  host-directory:
    <<: *service
    volumes: ["${FOLDER:?}:/data"]

  valkey-flags:
    <<: *service
    environment:
      VALKEY_EXTRA_FLAGS: --requirepass secret --maxmemory 100mb

  shell:
    <<: *service
    environment:
      REDIS_PASSWORD: secret
    command: >
      sh -c 'redis-server --requirepass "$$REDIS_PASSWORD"
      '

  alpine-shell:
    <<: *service
    command: sh -lc 'if true; then redis-server 2>&1; fi'
    healthcheck:
      test: ["CMD", "nc", "-z", "localhost", "6379"]

  secret:
    <<: *service
    environment:
      REDISCLI_AUTH: secret
    command: sh -c 'exec docker-entrypoint.sh --requirepass "$$REDISCLI_AUTH"'
    healthcheck:
      test: ["CMD-SHELL", "redis-cli ping | grep -x PONG"]

  mounted-file:
    <<: *service
    command: [redis-server, /usr/local/etc/redis/redis.conf]
    volumes: ["data:/data", "./redis.conf:/usr/local/etc/redis/redis.conf:ro"]

  written-file:
    <<: *service
    entrypoint: [/bin/sh, -c]
    command: ["echo 'requirepass secret' >/redis.conf && exec redis-server /redis.conf"]

  read-only:
    <<: *service
    user: redis
    read_only: true
    cap_drop: ["ALL"]

  other-user:
    <<: *service
    user: "1000"

  ignored-password:
    <<: *service
    environment:
      REDIS_ARGS: --requirepass secret

  sentinel:
    <<: *service
    command: >
      sh -c 'echo "sentinel monitor main 127.0.0.1 6379 1" >sentinel.conf &&
      redis-sentinel sentinel.conf --port 26400'

volumes:
  data:
