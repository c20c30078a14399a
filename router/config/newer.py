"""Lists directives of Redis 7.4, Redis 8 and Valkey, so that their config files load here.

Some are just new names for directives that shardis has (ALIASES). Others are not implemented
(WITHOUT_EFFECT).
"""

from __future__ import annotations

from typing import Final

from router.config.kinds import Integer
from router.config.module_options import MODULE_DIRECTIVES_WITHOUT_EFFECT
from router.config.no_effect import NOT_NEEDED, Pending, harmless, refuses

ALIASES_74: Final = {
    "aof-rewrite-cpulist": "aof_rewrite_cpulist",
    "bgsave-cpulist": "bgsave_cpulist",
    "bio-cpulist": "bio_cpulist",
    "server-cpulist": "server_cpulist",
}
"""The aliases that CONFIG GET patterns match from Redis 7.4 on."""

KINDS_74: Final = {"maxmemory-samples": Integer(1, 64)}
"""Narrower ranges of Redis 7.4. Only CONFIG SET enforces them, so older files still load."""

ALIASES: Final = {
    **ALIASES_74,
    "commandlog-execution-slower-than": "slowlog-log-slower-than",
    "commandlog-slow-execution-max-len": "slowlog-max-len",
    "lua-enable-insecure-api": "lua-enable-deprecated-api",
    "primaryauth": "masterauth",
    "primaryuser": "masteruser",
}
"""Alternative names, which work wherever the original name does."""

SUBSTITUTES: Final = {
    ("repl-diskless-load", "flushdb"): "on-empty-db",
    ("repl-diskless-load", "flush-before-load"): "on-empty-db",
    **{("rdbcompression", algorithm): "yes" for algorithm in ("lzf", "lz4", "zstd")},
}
"""Maps (directive, unsupported newer value) to the safe value that is loaded instead."""

TUNING: Final = """
    active-defrag-cycle-us aof-load-corrupt-tail-max-size array-slice-size array-sparse-kmax
    array-sparse-kmin availability-zone backup-sealed-ttl backupdirname cluster-blacklist-ttl
    cluster-compatibility-sample-ratio cluster-config-save-behavior cluster-manual-failover-timeout
    cluster-message-gossip-perc cluster-replica-priority
    cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len
    cluster-slot-migration-max-archived-tasks cluster-slot-migration-sync-buffer-drain-timeout
    cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled
    commandlog-large-reply-max-len commandlog-large-request-max-len commandlog-reply-larger-than
    commandlog-request-larger-than config-rewrite-source-aware debug-context
    dual-channel-replication-enabled enable-debug-assert events-per-io-thread
    extended-redis-compatibility forkless-infrastructure-enabled forkless-policy
    hash-max-template-entries hash-min-template-entries hash-rdb-load-max-template-entries
    hash-rdb-load-min-template-entries hash-rdb-load-template-disassembly-threshold hash-seed
    hotkeys-sampling-percentage hotkeys-top-k hotkeys-window-seconds io-threads-always-active
    io-threads-client-types key-memory-histograms lazyexpire-nested-arbitrary-keys log-format
    log-timestamp-format lookahead maxmemory-scripts min-io-threads-avoid-copy-reply
    min-string-size-avoid-copy-reply min-string-size-avoid-copy-reply-threaded mptcp
    off-cpu-tracking prefetch-batch-max-size priority-preemptive-poll-interval-us priority-subnets
    rdma-bind rdma-completion-vector rdma-rx-size repl-compression repl-compression-max-latency
    repl-mptcp repl-rdb-channel repl-throttling-enabled replica-full-sync-buffer-limit
    slot-migration-max-failover-repl-bytes slowlog-entry-max-argc slowlog-entry-max-string-len
    stream-stats vset-force-single-threaded-execution
"""
CLIENT_ADDRESS: Final = (
    "a separate address for clients is not supported; use cluster-announce-hostname"
)
NO_ROLES: Final = "ACL roles are not supported. Give each user the role's rules as a selector"
SECOND_CERTIFICATE: Final = "a second certificate is not supported"

WITHOUT_EFFECT: Final[dict[str, Pending]] = {
    **dict.fromkeys(TUNING.split(), harmless(NOT_NEEDED)),
    **MODULE_DIRECTIVES_WITHOUT_EFFECT,
    "bitmap-default-roaring": refuses("Roaring bitmaps are not supported", "no"),
    "cluster-announce-client-ipv4": refuses(CLIENT_ADDRESS, ""),
    "cluster-announce-client-ipv6": refuses(CLIENT_ADDRESS, ""),
    "cluster-announce-client-port": refuses(CLIENT_ADDRESS, "0"),
    "cluster-announce-client-tls-port": refuses(CLIENT_ADDRESS, "0"),
    "import-mode": refuses("import mode is not supported; use shardctl migrate", "no"),
    "maxclients-reserved": refuses("reserving connections is not supported", "0"),
    "preload-file": refuses("preloading a file is not supported; use shardctl import", ""),
    "rdma-port": refuses("RDMA is not supported", "0"),
    "role": refuses(NO_ROLES),
    "tls-alt-cert-file": refuses(SECOND_CERTIFICATE, ""),
    "tls-alt-key-file": refuses(SECOND_CERTIFICATE, ""),
    "tls-alt-key-file-pass": refuses(SECOND_CERTIFICATE, ""),
    "tls-expected-peer-name": refuses(
        "checking a peer's name is not supported; use a CA that signs only your servers", ""
    ),
    "tls-groups": refuses("choosing TLS groups is not supported; set Groups in openssl.cnf", ""),
    "unixsocketgroup": refuses(
        "setting the socket's group is not supported; put it in a setgid directory", ""
    ),
}
"""Directives that shardis does not implement.

They are valid in files and on the command line, and CONFIG REWRITE keeps their lines. CONFIG SET
rejects them, unless they belong to a module.

Use `refuses`, which accepts only the default, if the directive restricts access or changes what
clients see. Otherwise use `harmless`, which ignores any value.
"""
