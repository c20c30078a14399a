# docker build -f deploy/docker/Dockerfile -t shardis .
# docker build -f deploy/docker/Dockerfile -t shardis:drop-in --target drop-in .
#
# The build stage compiles the extensions. The images have no compiler or source tree. This file
# needs nothing from BuildKit, so Docker can build it without buildx.
ARG PYTHON=3.14

# Only what goes into the wheel, so that any other edit leaves the build stage in the cache.
FROM python:${PYTHON}-slim-trixie AS source
COPY . /tree
WORKDIR /tree
RUN mkdir -p /source/scripts \
    && cp -r $(dirname */__init__.py) configs LICENSE pyproject.toml setup.py /source \
    && cd scripts \
    && cp check_machine.py dependencies.py extensions.py optimization.py pruning.py /source/scripts \
    && touch /source/README.md

FROM python:${PYTHON}-slim-trixie AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
ENV SHARDIS_OPTIMIZE_ALL=1
# constraints.txt pins every dependency. pip would ignore it in an isolated build.
COPY deploy/docker/constraints.txt /constraints.txt
ENV PIP_CONSTRAINT=/constraints.txt PIP_NO_CACHE_DIR=1
COPY --from=source /source /source
WORKDIR /source
RUN pip install $(python scripts/dependencies.py --only build) \
    && pip wheel --no-build-isolation --no-deps --wheel-dir /wheel . \
    && python -m venv /opt/shardis \
    && /opt/shardis/bin/pip install "$(echo /wheel/*.whl)[s3]"

FROM python:${PYTHON}-slim-trixie AS runtime
# A service may name the user of the Redis or the Valkey image, which is 999 too.
RUN for name in shardis redis valkey; do \
        groupadd --system --non-unique --gid 999 $name \
        && useradd --system --non-unique --uid 999 --gid 999 --home-dir /data --shell /usr/sbin/nologin $name \
        || exit; \
    done \
    && install -d -o shardis -g shardis -m 0755 /data \
    && install -d -o shardis -g shardis -m 1777 /run/valkey
# Health checks written for those images call their clients, or Alpine's tools. Debian's BusyBox
# lacks `nc -z`.
RUN apt-get update \
    && apt-get install -y --no-install-recommends busybox netcat-openbsd valkey-tools \
    && rm -rf /var/lib/apt/lists/*
# The base image has no bytecode, so each start would compile the standard library again.
RUN python -m compileall -q -x '/(test|idlelib|site-packages)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# With `sh -c 'redis-server ...'`, dash would stay PID 1 and swallow SIGTERM. Alpine's shell replaces
# itself with its last command.
RUN mkdir /opt/busybox \
    && busybox --install -s /opt/busybox \
    && ln -s busybox /bin/ash \
    && ln -sf busybox /bin/sh
COPY --from=build /opt/shardis /opt/shardis
COPY deploy/docker/shardis.conf /etc/shardis/shardis.conf
COPY deploy/docker/answers deploy/docker/entrypoint deploy/docker/group-member /usr/local/bin/
# A login shell resets PATH, so our programs are in /usr/local/bin too.
RUN chmod 644 /etc/shardis/shardis.conf \
    && chmod 755 /usr/local/bin/answers /usr/local/bin/entrypoint /usr/local/bin/group-member \
    && ln -s /opt/shardis/bin/shard* /usr/local/bin \
    && ln -s entrypoint /usr/local/bin/redis-server \
    && ln -s entrypoint /usr/local/bin/valkey-server \
    && ln -s entrypoint /usr/local/bin/redis-sentinel \
    && ln -s entrypoint /usr/local/bin/valkey-sentinel \
    && ln -s entrypoint /usr/local/bin/docker-entrypoint.sh \
    && ln -s /usr/bin/valkey-cli /usr/local/bin/redis-cli \
    && ln -s /usr/bin/valkey-check-aof /usr/local/bin/redis-check-aof \
    && ln -s /usr/bin/valkey-check-rdb /usr/local/bin/redis-check-rdb \
    && ln -s /usr/bin/valkey-benchmark /usr/local/bin/redis-benchmark
ENV PATH=/opt/shardis/bin:$PATH:/opt/busybox SHARDIS_IMAGE_FLAVOR=default
WORKDIR /data
EXPOSE 6379
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["answers"]
# Pass directives as `docker run` arguments, e.g. --maxmemory 1gb, with or without a leading
# redis-server. The default numbers of shards and workers follow the container's CPU limit.
ENTRYPOINT ["entrypoint"]

# Replaces the Redis image in an existing service. It starts as root, hands its files over to user
# 999, and has that image's defaults.
FROM runtime AS drop-in
ENV SHARDIS_IMAGE_FLAVOR=drop-in
# Any `user:` can then write to a new volume. The umask keeps the files private.
RUN chmod 1777 /data
VOLUME /data
CMD ["redis-server"]

# The last stage is the one that a build without --target makes. It never runs as root.
FROM runtime AS default
USER shardis
VOLUME /data
