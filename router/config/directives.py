"""Declares the config directives: all of Redis 7.2's, some from newer servers, and our own.

Some are declared only for compatibility. `no_effect.py` lists those.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Flag, auto
from typing import Any, Final

from protocol.settings.eviction import NO_EVICTION, OWN_POLICIES, REDIS_POLICIES
from protocol.settings.words import text_of
from protocol.version import REDIS_VERSION
from router.config.cache_databases import CacheDatabases
from router.config.endpoints import Endpoints
from router.config.image import IS_DROP_IN
from router.config.key_groups import GroupRules
from router.config.kinds import (
    INT_MIN,
    LONG_MAX,
    UINT_MAX,
    ULONG_MAX,
    Addresses,
    Bool,
    Choice,
    CountOrAuto,
    Directory,
    Events,
    Integer,
    Kind,
    Master,
    OomScores,
    OutputLimits,
    Percentiles,
    Probability,
    SavePoints,
    ShutdownOptions,
    Text,
    compaction_policy,
    difference,
    file_name,
    host_name,
    node_name,
    processor_list,
    redis_version,
    title_template,
)
from router.config.newer import ALIASES

PROCESSES_MAX: Final = 1024
WORKERS_MAX: Final = PROCESSES_MAX - 1
"""The maximum number of workers. The last worker index is reserved for the replicator."""
STUCK_SECONDS_MAX: Final = 86400
DATABASES_MAX: Final = 65536
"""Database numbers are sent to shards as 16 bits."""
BACKLOG_BYTES_MIN: Final = 16 * 1024


class Mark(Flag):
    """The flags of a config directive, such as whether CONFIG SET may change it."""

    NONE = 0
    IMMUTABLE = auto()  # can be set only in the file or on the command line
    PROTECTED = auto()  # CONFIG SET needs enable-protected-configs
    SENSITIVE = auto()  # its value must not be shown in SLOWLOG and MONITOR
    HIDDEN = auto()  # CONFIG GET matches only its exact name
    OUR_DEFAULT = auto()  # our default differs from redis-server's
    NOT_LOADING = auto()  # CONFIG SET is refused during loading


@dataclass(frozen=True, slots=True)
class Directive:
    """The declaration of one config directive: its name, type of value (`kind`) and default."""

    name: str
    kind: Kind
    default: str
    marks: Mark = Mark.NONE
    alias: str = ""  # another name, which CONFIG GET lists too
    clamp: tuple[int, int] | None = None  # as in Redis, out-of-range values are clamped

    def default_value(self) -> Any:
        """Return the parsed default value."""
        if not self.kind.several:
            return self.kind.parse([self.default], None)
        return self.kind.parse(self.default.split(), None) if self.default else ""


IMMUTABLE: Final = Mark.IMMUTABLE
HIDDEN: Final = Mark.HIDDEN
OWN_SECRET: Final = Mark.SENSITIVE | Mark.HIDDEN
"""For a secret that Redis lacks. Tools that publish CONFIG GET * redact only Redis's names."""
YES_NO_LOCAL: Final = Choice(("no", "yes", "local"))
PORT: Final = Integer(0, 65535)
COUNT: Final = Integer(0, LONG_MAX)  # a size_t in redis-server, with the bounds of a long
SIZE: Final = Integer(0, LONG_MAX, memory=True, unsigned=True)
SCORERS: Final = Choice(
    (
        *("bm25std", "bm25std.norm", "bm25std.tanh", "bm25"),
        *("tfidf", "tfidf.docnorm", "dismax", "docscore"),
    )
)
OWN: Final = (
    # Only this server has these; configs/shardis.conf explains each.
    Directive("io-workers", Integer(0, PROCESSES_MAX), "0", clamp=(0, WORKERS_MAX)),
    Directive("shards", CountOrAuto(PROCESSES_MAX), "0"),
    Directive("redis-version", Text(check=redis_version), REDIS_VERSION, IMMUTABLE),
    Directive("native-lane", Bool(), "yes"),
    Directive("pipeline-order", Choice(("concurrent", "strict")), "concurrent"),
    Directive("zeromq-io-threads", Bool(), "no", IMMUTABLE),
    Directive("sched-batch", Choice(("auto", "yes", "no")), "no", IMMUTABLE),
    Directive("worker-cpulist", Text(unset=True, check=processor_list), "", IMMUTABLE),
    Directive("shard-cpulist", Text(unset=True, check=processor_list), "", IMMUTABLE),
    Directive("spin-microseconds", Integer(-1, 1_000_000), "-1", IMMUTABLE),
    Directive("worker-stuck-timeout", Integer(0, STUCK_SECONDS_MAX), "10"),
    Directive("shard-stuck-timeout", Integer(0, STUCK_SECONDS_MAX), "0"),
    Directive("health-grace-period", Integer(0, STUCK_SECONDS_MAX), "5"),
    Directive("min-sync-replicas", Integer(0, 1), "0"),
    Directive("sync-replicas-timeout", Integer(100, 3_600_000), "3000"),
    Directive("script-time-limit", Integer(), "0"),
    Directive("waitaof-forces-fsync", Bool(), "yes"),
    Directive("search-wait-on-load", Bool(), "yes"),
    Directive("rdb-merged-copy", Bool(), "yes"),
    Directive("shard-loss-policy", Choice(("stop", "continue")), "stop"),
    Directive("primary-port", PORT, "0", IMMUTABLE),
    Directive("primary-announce-port", PORT, "0", IMMUTABLE),
    Directive("primary-port-timeout", Integer(1, 3600), "15"),
    Directive("sentinel-group", Text(unset=True), "", IMMUTABLE),
    Directive("sentinel-addresses", Endpoints(), ""),
    Directive("sentinel-servers", Endpoints(), ""),
    Directive("sentinel-auth-user", Text(unset=True), "", Mark.SENSITIVE),
    Directive("sentinel-auth-pass", Text(unset=True, binary=True), "", OWN_SECRET),
    Directive("shared-config-quorum", Choice(("auto", "yes", "no")), "auto"),
    Directive("handover-on-sigterm", Bool(), "no", IMMUTABLE),
    Directive("handover-timeout", Integer(1, 3600), "30"),
    Directive("key-survey", Choice(("on-demand", "always")), "on-demand"),
    Directive("auto-rebalance", Choice(("no", "keys", "memory", "operations")), "no"),
    Directive("auto-rebalance-threshold", Integer(1, 1000), "20"),
    Directive("auto-rebalance-delay", Integer(0, 86400), "60"),
    Directive("auto-unite", Bool(), "yes"),
    Directive("transit-memory-budget", Integer(0, LONG_MAX, memory=True), "0"),
    Directive("memory-limit", Integer(0, LONG_MAX, memory=True), "0"),
    Directive("memory-protection", Bool(), "yes"),
    Directive("maxmemory-auto", Bool(), "no"),
    Directive("cache-databases", CacheDatabases(), ""),
    Directive("compress-strings", Bool(), "no"),
    Directive("key-group", GroupRules(), "", IMMUTABLE),
    Directive("cluster-member", Choice(("shards", "server")), "shards", IMMUTABLE),
    Directive("dashboard-port", PORT, "0"),
    Directive("dashboard-bind", Addresses(), "127.0.0.1 -::1"),
    Directive("dashboard-user", Text(unset=True), ""),
    Directive("dashboard-password", Text(unset=True, binary=True), "", OWN_SECRET),
)
NEWER: Final = (
    # Directives of Redis 7.4, Redis 8 and Valkey. newer.py lists others, which are not implemented.
    Directive("bf-error-rate", Probability(cap=0.25), "0.01"),
    Directive("bf-expansion-factor", Integer(0, 32768), "2"),
    Directive("bf-initial-size", Integer(1, 1 << 30), "100"),
    Directive("cf-bucket-size", Integer(1, 255), "2"),
    Directive("cf-expansion-factor", Integer(0, 32768), "1"),
    Directive("cf-initial-size", Integer(2, 1 << 30), "1024"),
    Directive("cf-max-expansions", Integer(1, 65536), "32"),
    Directive("cf-max-iterations", Integer(1, 65535), "20"),
    Directive("ts-chunk-size-bytes", Integer(48, 1 << 20, multiple=8), "4096"),
    Directive("ts-compaction-policy", Text(check=compaction_policy), ""),
    Directive(
        "ts-duplicate-policy", Choice(("block", "first", "last", "min", "max", "sum")), "block"
    ),
    Directive("ts-encoding", Choice(("compressed", "uncompressed")), "compressed"),
    Directive("ts-ignore-max-time-diff", Integer(0, LONG_MAX), "0"),
    Directive("ts-ignore-max-val-diff", Text(check=difference), "0"),
    Directive("ts-retention-policy", Integer(0, LONG_MAX), "0"),
    Directive("cluster-databases", Integer(1), "1"),
    Directive("hide-user-data-from-log", Bool(), "no"),
    Directive("max-new-connections-per-cycle", Integer(1, 1000), "10"),
    Directive("max-new-tls-connections-per-cycle", Integer(1, 1000), "1"),
    Directive("rdb-version-check", Choice(("strict", "relaxed")), "strict"),
    Directive("search-bm25std-tanh-factor", Integer(1, 10000), "4"),
    Directive("search-cluster-queries", Choice(("refuse", "local")), "refuse"),
    Directive("search-cursor-max-idle", Integer(1, LONG_MAX), "300000"),
    Directive("search-default-dialect", Integer(1, 4), "1"),
    Directive("search-default-scorer", SCORERS, "bm25std"),
    Directive("search-index-cursor-limit", COUNT, "128"),
    Directive("search-max-aggregate-results", COUNT, "2147483648", clamp=(0, 1 << 31)),
    Directive("search-max-prefix-expansions", Integer(1, LONG_MAX), "4294967295"),
    Directive("search-max-search-results", COUNT, "1000000", clamp=(0, 1 << 31)),
    Directive("search-min-prefix", Integer(1, LONG_MAX), "1"),
    Directive("search-on-timeout", Choice(("fail", "return", "return-strict")), "fail"),
    Directive("search-timeout", COUNT, "5000"),
    Directive("search-workers", COUNT, "0"),
    Directive("stream-idmp-duration", Integer(1, 86400), "100"),
    Directive("stream-idmp-maxsize", Integer(1, 10000), "100"),
    Directive("tls-auth-clients-user", Choice(("CN", "URI", "off")), "off"),
    Directive("tls-auto-reload-interval", Integer(), "1"),
)

DIRECTIVES: Final[tuple[Directive, ...]] = (
    # Network
    # Without a config file, redis-server listens on all interfaces and relies on protected-mode. We
    # default to the addresses in its stock redis.conf.
    Directive("bind", Addresses(), "* -::*" if IS_DROP_IN else "127.0.0.1 -::1", Mark.OUR_DEFAULT),
    Directive("bind-source-addr", Text(unset=True), ""),
    Directive("protected-mode", Bool(), "no" if IS_DROP_IN else "yes"),
    Directive("port", PORT, "6379"),
    Directive("tcp-backlog", Integer(), "511", IMMUTABLE),
    Directive("unixsocket", Text(unset=True), "", IMMUTABLE),
    Directive("unixsocketperm", Integer(0, 0o777, octal=True, unsigned=True), "0", IMMUTABLE),
    Directive("timeout", Integer(), "0"),
    Directive("tcp-keepalive", Integer(), "300"),
    Directive("socket-mark-id", Integer(0, UINT_MAX, unsigned=True), "0", IMMUTABLE),
    # TLS
    Directive("tls-port", PORT, "0"),
    Directive("tls-cluster", Bool(), "no"),
    Directive("tls-replication", Bool(), "no"),
    Directive("tls-auth-clients", Choice(("no", "yes", "optional")), "yes"),
    Directive("tls-cert-file", Text(unset=True), ""),
    Directive("tls-key-file", Text(unset=True), ""),
    Directive("tls-key-file-pass", Text(unset=True), "", Mark.SENSITIVE),
    Directive("tls-client-cert-file", Text(unset=True), ""),
    Directive("tls-client-key-file", Text(unset=True), ""),
    Directive("tls-client-key-file-pass", Text(unset=True), "", Mark.SENSITIVE),
    Directive("tls-dh-params-file", Text(unset=True), ""),
    Directive("tls-ca-cert-file", Text(unset=True), ""),
    Directive("tls-ca-cert-dir", Text(unset=True), ""),
    Directive("tls-protocols", Text(unset=True), ""),
    Directive("tls-ciphers", Text(unset=True), ""),
    Directive("tls-ciphersuites", Text(unset=True), ""),
    Directive("tls-prefer-server-ciphers", Bool(), "no"),
    Directive("tls-session-caching", Bool(), "yes"),
    Directive("tls-session-cache-size", Integer(), "20480"),
    Directive("tls-session-cache-timeout", Integer(), "300"),
    # General
    Directive("daemonize", Bool(), "no", IMMUTABLE),
    Directive("supervised", Choice(("upstart", "systemd", "auto", "no")), "no", IMMUTABLE),
    Directive("pidfile", Text(unset=True), "", IMMUTABLE),
    Directive("loglevel", Choice(("debug", "verbose", "notice", "warning", "nothing")), "notice"),
    Directive("logfile", Text(), "", IMMUTABLE),
    Directive("syslog-enabled", Bool(), "no", IMMUTABLE),
    Directive("syslog-ident", Text(), "redis", IMMUTABLE),
    Directive(
        "syslog-facility",
        Choice(("user", *(f"local{number}" for number in range(8)))),
        "local0",
        IMMUTABLE,
    ),
    Directive("crash-log-enabled", Bool(), "yes"),
    Directive("crash-memcheck-enabled", Bool(), "yes"),
    Directive("use-exit-on-panic", Bool(), "no", HIDDEN),
    Directive("watchdog-period", Integer(), "0", HIDDEN),
    Directive("ignore-warnings", Text(), ""),
    Directive("databases", Integer(1, served=DATABASES_MAX), "16", IMMUTABLE),
    Directive("always-show-logo", Bool(), "no", IMMUTABLE),
    Directive("set-proc-title", Bool(), "yes", IMMUTABLE),
    Directive(
        "proc-title-template",
        Text(check=title_template),
        "{title} {listen-addr} {server-mode}",
    ),
    Directive("locale-collate", Text(), ""),
    Directive("dir", Directory(), ".", Mark.PROTECTED | Mark.NOT_LOADING),
    Directive("shutdown-timeout", Integer(), "10"),
    Directive("shutdown-on-sigint", ShutdownOptions(), "default"),
    Directive("shutdown-on-sigterm", ShutdownOptions(), "default"),
    Directive("disable-thp", Bool(), "yes", IMMUTABLE),
    Directive(
        "oom-score-adj",
        Choice(("no", "yes", "relative", "absolute"), same=(("relative", "yes"),)),
        "no",
    ),
    Directive("oom-score-adj-values", OomScores(), "0 200 800"),
    Directive("jemalloc-bg-thread", Bool(), "yes"),
    Directive("server_cpulist", Text(unset=True), "", IMMUTABLE),
    Directive("bio_cpulist", Text(unset=True), "", IMMUTABLE),
    Directive("aof_rewrite_cpulist", Text(unset=True), "", IMMUTABLE),
    Directive("bgsave_cpulist", Text(unset=True), "", IMMUTABLE),
    Directive("io-threads", Integer(1, 128), "1", IMMUTABLE),
    Directive("io-threads-do-reads", Bool(), "no", IMMUTABLE),
    # Security
    Directive("requirepass", Text(unset=True, binary=True), "", Mark.SENSITIVE),
    Directive("aclfile", Text(), "", IMMUTABLE),
    Directive("acllog-max-len", COUNT, "128"),
    Directive("acl-pubsub-default", Choice(("allchannels", "resetchannels")), "resetchannels"),
    Directive("enable-protected-configs", YES_NO_LOCAL, "no", IMMUTABLE),
    Directive("enable-debug-command", YES_NO_LOCAL, "no", IMMUTABLE),
    Directive("enable-module-command", YES_NO_LOCAL, "no", IMMUTABLE),
    # Clients
    Directive("maxclients", Integer(1, UINT_MAX, unsigned=True), "10000"),
    Directive("maxmemory-clients", Integer(-100, LONG_MAX, memory=True, percent=True), "0"),
    Directive(
        "client-query-buffer-limit", Integer(1 << 20, LONG_MAX, memory=True, unsigned=True), "1gb"
    ),
    Directive(
        "client-output-buffer-limit",
        OutputLimits(),
        "normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60",
    ),
    Directive("proto-max-bulk-len", Integer(1 << 20, LONG_MAX, memory=True), "512mb"),
    Directive("tracking-table-max-keys", Integer(0, LONG_MAX, unsigned=True), "1000000"),
    Directive("notify-keyspace-events", Events(), ""),
    # Snapshots
    Directive("save", SavePoints(), "3600 1 300 100 60 10000"),
    Directive(
        "dbfilename", Text(check=file_name("dbfilename", empty=True)), "dump.rdb", Mark.PROTECTED
    ),
    Directive("stop-writes-on-bgsave-error", Bool(), "yes"),
    Directive("rdbcompression", Bool(), "yes"),
    Directive("rdbchecksum", Bool(), "yes", IMMUTABLE),
    Directive("rdb-del-sync-files", Bool(), "no"),
    Directive("rdb-save-incremental-fsync", Bool(), "yes"),
    Directive("rdb-key-save-delay", Integer(INT_MIN), "0", HIDDEN),
    Directive("key-load-delay", Integer(INT_MIN), "0", HIDDEN),
    Directive("loading-process-events-interval-bytes", Integer(1024), "2097152", HIDDEN),
    Directive("sanitize-dump-payload", Choice(("no", "yes", "clients")), "no"),
    # Append only file
    Directive("appendonly", Bool(), "no", Mark.NOT_LOADING),
    Directive(
        "appendfilename", Text(check=file_name("appendfilename")), "appendonly.aof", IMMUTABLE
    ),
    Directive(
        "appenddirname",
        Text(check=file_name("appenddirname", "dirname")),
        "appendonlydir",
        IMMUTABLE,
    ),
    Directive("appendfsync", Choice(("everysec", "always", "no")), "everysec"),
    Directive("no-appendfsync-on-rewrite", Bool(), "no"),
    Directive("auto-aof-rewrite-percentage", Integer(), "100"),
    Directive("auto-aof-rewrite-min-size", Integer(0, LONG_MAX, memory=True), "64mb"),
    Directive("aof-load-truncated", Bool(), "yes"),
    Directive("aof-use-rdb-preamble", Bool(), "yes"),
    Directive("aof-timestamp-enabled", Bool(), "no"),
    Directive("aof-rewrite-incremental-fsync", Bool(), "yes"),
    Directive("aof-disable-auto-gc", Bool(), "no", HIDDEN),
    # Replication
    Directive("replicaof", Master(), "", IMMUTABLE, alias="slaveof"),
    Directive("masterauth", Text(unset=True, binary=True), "", Mark.SENSITIVE),
    Directive("masteruser", Text(unset=True), "", Mark.SENSITIVE),
    Directive("replica-serve-stale-data", Bool(), "yes", alias="slave-serve-stale-data"),
    Directive("replica-read-only", Bool(), "yes", alias="slave-read-only"),
    Directive("replica-lazy-flush", Bool(), "no", alias="slave-lazy-flush"),
    Directive("replica-ignore-maxmemory", Bool(), "yes", alias="slave-ignore-maxmemory"),
    Directive("replica-ignore-disk-write-errors", Bool(), "no"),
    Directive("replica-announced", Bool(), "yes"),
    Directive("replica-announce-ip", Text(unset=True), "", alias="slave-announce-ip"),
    Directive("replica-announce-port", PORT, "0", alias="slave-announce-port"),
    Directive("replica-priority", Integer(), "100", alias="slave-priority"),
    Directive("repl-diskless-sync", Bool(), "yes"),
    Directive("repl-diskless-sync-delay", Integer(), "5"),
    Directive("repl-diskless-sync-max-replicas", Integer(), "0"),
    Directive(
        "repl-diskless-load",
        Choice(("disabled", "on-empty-db", "swapdb")),
        "disabled",
        Mark.NOT_LOADING,
    ),
    Directive("repl-ping-replica-period", Integer(1), "10", alias="repl-ping-slave-period"),
    Directive("repl-timeout", Integer(1), "60"),
    Directive("repl-disable-tcp-nodelay", Bool(), "no"),
    Directive(
        "repl-backlog-size",
        Integer(1, LONG_MAX, memory=True),
        "1mb",
        clamp=(BACKLOG_BYTES_MIN, LONG_MAX),
    ),
    Directive("repl-backlog-ttl", COUNT, "3600"),
    Directive("min-replicas-to-write", Integer(), "0", alias="min-slaves-to-write"),
    Directive("min-replicas-max-lag", Integer(), "10", alias="min-slaves-max-lag"),
    Directive(
        "propagation-error-behavior", Choice(("ignore", "panic", "panic-on-replicas")), "ignore"
    ),
    # Cluster
    Directive("cluster-enabled", Bool(), "no", IMMUTABLE),
    Directive("cluster-config-file", Text(), "nodes.conf", IMMUTABLE),
    Directive("cluster-node-timeout", COUNT, "15000"),
    Directive("cluster-ping-interval", COUNT, "0", HIDDEN),
    Directive("cluster-port", PORT, "0", IMMUTABLE),
    Directive(
        "cluster-replica-validity-factor", Integer(), "10", alias="cluster-slave-validity-factor"
    ),
    Directive("cluster-migration-barrier", Integer(), "1"),
    Directive("cluster-allow-replica-migration", Bool(), "yes"),
    Directive("cluster-require-full-coverage", Bool(), "yes"),
    Directive("cluster-replica-no-failover", Bool(), "no", alias="cluster-slave-no-failover"),
    Directive("cluster-allow-reads-when-down", Bool(), "no"),
    Directive("cluster-allow-pubsubshard-when-down", Bool(), "yes"),
    Directive("cluster-link-sendbuf-limit", Integer(0, ULONG_MAX, memory=True, unsigned=True), "0"),
    Directive("cluster-announce-ip", Text(unset=True), ""),
    Directive("cluster-announce-port", PORT, "0"),
    Directive("cluster-announce-tls-port", PORT, "0"),
    Directive("cluster-announce-bus-port", PORT, "0"),
    Directive("cluster-announce-hostname", Text(unset=True, check=host_name), ""),
    Directive("cluster-announce-human-nodename", Text(unset=True, check=node_name), ""),
    Directive(
        "cluster-preferred-endpoint-type", Choice(("ip", "hostname", "unknown-endpoint")), "ip"
    ),
    # Memory
    Directive("maxmemory", Integer(0, ULONG_MAX, memory=True, unsigned=True), "0"),
    Directive("maxmemory-policy", Choice(REDIS_POLICIES, own=OWN_POLICIES), NO_EVICTION),
    Directive("maxmemory-samples", Integer(1), "5"),
    Directive("maxmemory-eviction-tenacity", Integer(0, 100), "10"),
    Directive("lfu-log-factor", Integer(), "10"),
    Directive("lfu-decay-time", Integer(), "1"),
    Directive("lazyfree-lazy-eviction", Bool(), "no"),
    Directive("lazyfree-lazy-expire", Bool(), "no"),
    Directive("lazyfree-lazy-server-del", Bool(), "no"),
    Directive("lazyfree-lazy-user-del", Bool(), "no"),
    Directive("lazyfree-lazy-user-flush", Bool(), "no"),
    Directive("activerehashing", Bool(), "yes"),
    Directive("activedefrag", Bool(), "no"),
    Directive("active-defrag-cycle-min", Integer(1, 99), "1"),
    Directive("active-defrag-cycle-max", Integer(1, 99), "25"),
    Directive("active-defrag-threshold-lower", Integer(0, 1000), "10"),
    Directive("active-defrag-threshold-upper", Integer(0, 1000), "100"),
    Directive(
        "active-defrag-ignore-bytes", Integer(1, LONG_MAX, memory=True, unsigned=True), "100mb"
    ),
    Directive("active-defrag-max-scan-fields", Integer(1, LONG_MAX), "1000"),
    # Timers
    Directive("hz", Integer(), "10", clamp=(1, 500)),
    Directive("dynamic-hz", Bool(), "yes"),
    Directive("active-expire-effort", Integer(1, 10), "1"),
    Directive("busy-reply-threshold", COUNT, "5000", alias="lua-time-limit"),
    Directive("lua-enable-deprecated-api", Bool(), "yes", IMMUTABLE | HIDDEN),
    # Encodings
    Directive(
        "hash-max-listpack-entries",
        Integer(0, LONG_MAX, unsigned=True),
        "512",
        alias="hash-max-ziplist-entries",
    ),
    Directive("hash-max-listpack-value", SIZE, "64", alias="hash-max-ziplist-value"),
    Directive("list-max-listpack-size", Integer(INT_MIN), "-2", alias="list-max-ziplist-size"),
    Directive("list-compress-depth", Integer(), "0"),
    Directive("set-max-intset-entries", Integer(0, LONG_MAX, unsigned=True), "512"),
    Directive("set-max-listpack-entries", Integer(0, LONG_MAX, unsigned=True), "128"),
    Directive("set-max-listpack-value", Integer(0, LONG_MAX, unsigned=True), "64"),
    Directive(
        "zset-max-listpack-entries",
        Integer(0, LONG_MAX, unsigned=True),
        "128",
        alias="zset-max-ziplist-entries",
    ),
    Directive("zset-max-listpack-value", SIZE, "64", alias="zset-max-ziplist-value"),
    Directive("hll-sparse-max-bytes", SIZE, "3000"),
    Directive("stream-node-max-bytes", SIZE, "4096"),
    Directive("stream-node-max-entries", COUNT, "100"),
    # Diagnostics
    Directive("slowlog-log-slower-than", Integer(-1, LONG_MAX), "10000"),
    Directive("slowlog-max-len", COUNT, "128"),
    Directive("latency-monitor-threshold", COUNT, "0"),
    Directive("latency-tracking", Bool(), "yes"),
    Directive("latency-tracking-info-percentiles", Percentiles(), "50 99 99.9"),
    *NEWER,
    *OWN,
)

BY_NAME: Final[dict[str, Directive]] = {
    name: directive
    for directive in DIRECTIVES
    for name in (directive.name, directive.alias)
    if name
}
OWN_SECRETS: Final = tuple(one.name for one in DIRECTIVES if OWN_SECRET in one.marks)

FORGOTTEN: Final = frozenset(
    {"list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands"}
)
"""Obsolete directives. A config file may have them, with one argument, and they are ignored."""
LINES_ONLY: Final = frozenset({"include", "rename-command", "user", "loadmodule", "sentinel"})
"""Directives that appear only in config files and have no value for CONFIG GET."""


def lookup(name: str) -> Directive | None:
    """Return the directive with this lower-case name or alias, or None if there is none."""
    return BY_NAME.get(ALIASES.get(name, name))


def is_sensitive(name: bytes) -> bool:
    """Whether CONFIG SET's value for this name must not be shown in SLOWLOG and MONITOR."""
    directive = lookup(text_of(name).lower())
    return directive is not None and Mark.SENSITIVE in directive.marks
