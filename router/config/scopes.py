"""Lists which directives the servers of a sentinel group share, and which are local to each.

A directive that CONFIG SET cannot change is local. Every other directive must be listed here.
"""

from __future__ import annotations

from typing import Final

_SHARED: Final = """
    requirepass masterauth masteruser sentinel-auth-user sentinel-auth-pass dashboard-user
    dashboard-password tls-auth-clients-user acllog-max-len acl-pubsub-default
    hide-user-data-from-log

    timeout tcp-keepalive maxclients maxmemory-clients client-query-buffer-limit
    client-output-buffer-limit proto-max-bulk-len tracking-table-max-keys notify-keyspace-events
    max-new-connections-per-cycle max-new-tls-connections-per-cycle pipeline-order
    primary-port-timeout busy-reply-threshold script-time-limit locale-collate sanitize-dump-payload

    save stop-writes-on-bgsave-error rdbcompression rdb-del-sync-files rdb-save-incremental-fsync
    rdb-merged-copy appendfsync no-appendfsync-on-rewrite auto-aof-rewrite-percentage
    auto-aof-rewrite-min-size aof-load-truncated aof-use-rdb-preamble aof-timestamp-enabled
    aof-rewrite-incremental-fsync waitaof-forces-fsync

    replica-serve-stale-data replica-read-only replica-lazy-flush replica-ignore-maxmemory
    replica-ignore-disk-write-errors repl-diskless-sync repl-diskless-sync-delay
    repl-diskless-sync-max-replicas repl-diskless-load repl-ping-replica-period repl-timeout
    repl-disable-tcp-nodelay repl-backlog-size repl-backlog-ttl min-replicas-to-write
    min-replicas-max-lag min-sync-replicas sync-replicas-timeout propagation-error-behavior
    shard-loss-policy handover-timeout worker-stuck-timeout shard-stuck-timeout health-grace-period

    maxmemory maxmemory-policy maxmemory-samples maxmemory-eviction-tenacity lfu-log-factor
    lfu-decay-time lazyfree-lazy-eviction lazyfree-lazy-expire lazyfree-lazy-server-del
    lazyfree-lazy-user-del lazyfree-lazy-user-flush activerehashing activedefrag
    active-defrag-cycle-min active-defrag-cycle-max active-defrag-threshold-lower
    active-defrag-threshold-upper active-defrag-ignore-bytes active-defrag-max-scan-fields hz
    dynamic-hz active-expire-effort transit-memory-budget key-survey auto-rebalance
    auto-rebalance-threshold auto-rebalance-delay auto-unite maxmemory-auto cache-databases

    hash-max-listpack-entries hash-max-listpack-value list-max-listpack-size list-compress-depth
    set-max-intset-entries set-max-listpack-entries set-max-listpack-value
    zset-max-listpack-entries zset-max-listpack-value hll-sparse-max-bytes stream-node-max-bytes
    stream-node-max-entries stream-idmp-duration stream-idmp-maxsize compress-strings

    slowlog-log-slower-than slowlog-max-len latency-monitor-threshold latency-tracking
    latency-tracking-info-percentiles

    bf-error-rate bf-expansion-factor bf-initial-size cf-bucket-size cf-expansion-factor
    cf-initial-size cf-max-expansions cf-max-iterations ts-chunk-size-bytes ts-compaction-policy
    ts-duplicate-policy ts-encoding ts-ignore-max-time-diff ts-ignore-max-val-diff
    ts-retention-policy search-bm25std-tanh-factor search-cursor-max-idle search-default-dialect
    search-default-scorer search-index-cursor-limit search-max-aggregate-results
    search-max-prefix-expansions search-max-search-results search-min-prefix search-on-timeout
    search-timeout search-wait-on-load
"""
_LOCAL: Final = """
    bind bind-source-addr protected-mode port dashboard-port dashboard-bind replica-announced
    replica-announce-ip replica-announce-port replica-priority sentinel-addresses sentinel-servers

    tls-port tls-cluster tls-replication tls-auth-clients tls-cert-file tls-key-file
    tls-key-file-pass tls-client-cert-file tls-client-key-file tls-client-key-file-pass
    tls-dh-params-file tls-ca-cert-file tls-ca-cert-dir tls-protocols tls-ciphers tls-ciphersuites
    tls-prefer-server-ciphers tls-session-caching tls-session-cache-size tls-session-cache-timeout
    tls-auto-reload-interval

    dir dbfilename appendonly aof-disable-auto-gc rdb-key-save-delay key-load-delay
    loading-process-events-interval-bytes rdb-version-check shared-config-quorum

    memory-limit memory-protection
    io-workers shards native-lane search-workers loglevel crash-log-enabled crash-memcheck-enabled
    use-exit-on-panic watchdog-period ignore-warnings proc-title-template shutdown-timeout
    shutdown-on-sigint shutdown-on-sigterm oom-score-adj oom-score-adj-values jemalloc-bg-thread

    cluster-node-timeout cluster-ping-interval cluster-replica-validity-factor
    cluster-migration-barrier cluster-allow-replica-migration cluster-require-full-coverage
    cluster-replica-no-failover cluster-allow-reads-when-down cluster-allow-pubsubshard-when-down
    cluster-link-sendbuf-limit cluster-announce-ip cluster-announce-port cluster-announce-tls-port
    cluster-announce-bus-port cluster-announce-hostname cluster-announce-human-nodename
    cluster-preferred-endpoint-type cluster-databases search-cluster-queries
"""

SHARED: Final = frozenset(_SHARED.split())
LOCAL: Final = frozenset(_LOCAL.split())

LOGIN: Final = ("masteruser", "masterauth")
"""The replication credentials. They are shared as a pair, and only if they match an ACL user."""
EXCLUSIVE: Final = (
    ("cache-databases", "maxmemory-policy"),
    ("min-sync-replicas", "replica-read-only"),
)
"""Pairs of shared directives of which only one may differ from its default."""
OVERRIDES: Final = frozenset(
    {*LOGIN, "sentinel-auth-user", "sentinel-auth-pass"}
    | {"min-sync-replicas", "min-replicas-to-write", "min-replicas-max-lag"}
)
"""Shared directives that a server may change locally while it is cut off from its group.

Changing them may be the only way to reconnect the server, or to let it accept writes again.
"""
COMPARED: Final = frozenset({"appendonly", "databases", "redis-version"})
"""Local directives that are reported as drift if they differ between the group's servers.

Clients would notice the difference after a failover.
"""
