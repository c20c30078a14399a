"""Declares the config directives: all of Redis 7.2's, some from newer servers, and our own.

A row is the only declaration of its directive. `make reference` builds docs/reference/directives.md
from the rows and their `#:` comments, which are Markdown and cost the server no memory. A comment
such as `#: ## Memory` puts the rows below it into that section of the page.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Flag, auto
from typing import TYPE_CHECKING, Any, Final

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
from router.config.no_effect import (
    CHECKED,
    FREED_LATER,
    MODULES,
    NOT_NEEDED,
    SO_FAR,
    TLS_CACHE,
    Pending,
    harmless,
    refuses,
)

if TYPE_CHECKING:
    from protocol.settings.typed import DirectiveName

PROCESSES_MAX: Final = 1024
WORKERS_MAX: Final = PROCESSES_MAX - 1
"""The maximum number of workers. The last worker index is reserved for the replicator."""
STUCK_SECONDS_MAX: Final = 86400
DATABASES_MAX: Final = 65536
"""Database numbers are sent to shards as 16 bits."""
BACKLOG_BYTES_MIN: Final = 16 * 1024


class Mark(Flag):
    """The flags of a config directive. Each directive has one scope: IMMUTABLE, SHARED or LOCAL."""

    NONE = 0
    IMMUTABLE = auto()  # can be set only in the file or on the command line
    PROTECTED = auto()  # CONFIG SET needs enable-protected-configs
    SENSITIVE = auto()  # its value must not be shown in SLOWLOG and MONITOR
    HIDDEN = auto()  # CONFIG GET matches only its exact name
    OUR_DEFAULT = auto()  # our default differs from redis-server's
    NOT_LOADING = auto()  # CONFIG SET is refused during loading
    SHARED = auto()  # CONFIG SET changes it on every server of a sentinel group
    LOCAL = auto()  # CONFIG SET changes it on one server
    OVERRIDABLE = auto()  # shared, but a server that is cut off from its group may change it
    COMPARED = auto()  # not shared, but a difference within a group is reported as drift
    IRREVERSIBLE = auto()  # a rollback would not undo its effects, such as evictions


@dataclass(frozen=True, slots=True)
class Directive:
    """The declaration of one config directive: its name, type of value (`kind`) and default."""

    name: DirectiveName
    kind: Kind
    default: str
    marks: Mark
    alias: str = ""  # another name, which CONFIG GET lists too
    clamp: tuple[int, int] | None = None  # as in Redis, out-of-range values are clamped
    no_effect: Pending | None = None  # why the server ignores or refuses other values

    def default_value(self) -> Any:
        """Return the parsed default value."""
        if not self.kind.several:
            return self.kind.parse([self.default], None)
        return self.kind.parse(self.default.split(), None) if self.default else ""


IMMUTABLE: Final = Mark.IMMUTABLE
SHARED: Final = Mark.SHARED
LOCAL: Final = Mark.LOCAL
HIDDEN: Final = Mark.HIDDEN
IRREVERSIBLE: Final = Mark.IRREVERSIBLE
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

REDIS_72: Final = (
    #: ## Network
    # Without a config file, redis-server listens on all interfaces and relies on protected-mode. We
    # default to the addresses in its stock redis.conf.
    #: Addresses to listen on. A leading dash marks an address as optional.
    Directive(
        "bind", Addresses(), "* -::*" if IS_DROP_IN else "127.0.0.1 -::1", LOCAL | Mark.OUR_DEFAULT
    ),
    #: Source address for outgoing connections.
    Directive("bind-source-addr", Text(unset=True), "", LOCAL),
    #: Reject remote clients while the default user has no password.
    Directive("protected-mode", Bool(), "no" if IS_DROP_IN else "yes", LOCAL),
    #: TCP port for unencrypted connections; 0 disables it.
    Directive("port", PORT, "6379", LOCAL),
    #: Maximum number of connections waiting to be accepted.
    Directive("tcp-backlog", Integer(), "511", IMMUTABLE),
    #: Path of a Unix socket to listen on.
    Directive("unixsocket", Text(unset=True), "", IMMUTABLE),
    #: Permissions of the Unix socket, in octal.
    Directive("unixsocketperm", Integer(0, 0o777, octal=True, unsigned=True), "0", IMMUTABLE),
    #: Disconnect clients that are idle for this many seconds; 0 disables the timeout.
    Directive("timeout", Integer(), "0", SHARED | IRREVERSIBLE),
    #: TCP keepalive interval, in seconds.
    Directive("tcp-keepalive", Integer(), "300", SHARED),
    #: Firewall mark (`SO_MARK`) for the listening sockets.
    Directive("socket-mark-id", Integer(0, UINT_MAX, unsigned=True), "0", IMMUTABLE),
    #: ## TLS
    #: TCP port for TLS connections; 0 disables it.
    Directive("tls-port", PORT, "0", LOCAL),
    #: Use TLS on the cluster bus.
    Directive("tls-cluster", Bool(), "no", LOCAL),
    #: Use TLS for replication.
    Directive("tls-replication", Bool(), "no", LOCAL),
    #: Whether client certificates are required, optional or not requested.
    Directive("tls-auth-clients", Choice(("no", "yes", "optional")), "yes", LOCAL),
    #: Server certificate.
    Directive("tls-cert-file", Text(unset=True), "", LOCAL),
    #: Private key for the server certificate.
    Directive("tls-key-file", Text(unset=True), "", LOCAL),
    #: Passphrase for `tls-key-file`.
    Directive("tls-key-file-pass", Text(unset=True), "", LOCAL | Mark.SENSITIVE),
    #: Certificate for outgoing connections.
    Directive("tls-client-cert-file", Text(unset=True), "", LOCAL),
    #: Private key for outgoing connections.
    Directive("tls-client-key-file", Text(unset=True), "", LOCAL),
    #: Passphrase for `tls-client-key-file`.
    Directive("tls-client-key-file-pass", Text(unset=True), "", LOCAL | Mark.SENSITIVE),
    #: Diffie-Hellman parameters file.
    Directive("tls-dh-params-file", Text(unset=True), "", LOCAL),
    #: File of trusted CA certificates.
    Directive("tls-ca-cert-file", Text(unset=True), "", LOCAL),
    #: Directory of trusted CA certificates.
    Directive("tls-ca-cert-dir", Text(unset=True), "", LOCAL),
    #: Allowed TLS versions.
    Directive("tls-protocols", Text(unset=True), "", LOCAL),
    #: Allowed ciphers for TLS 1.2 and earlier.
    Directive("tls-ciphers", Text(unset=True), "", LOCAL),
    #: Allowed cipher suites for TLS 1.3.
    Directive("tls-ciphersuites", Text(unset=True), "", LOCAL),
    #: Prefer the server's cipher order to the client's.
    Directive("tls-prefer-server-ciphers", Bool(), "no", LOCAL),
    #: Let clients resume a session without a full handshake.
    Directive("tls-session-caching", Bool(), "yes", LOCAL),
    #: No effect.
    Directive("tls-session-cache-size", Integer(), "20480", LOCAL, no_effect=harmless(TLS_CACHE)),
    #: No effect.
    Directive("tls-session-cache-timeout", Integer(), "300", LOCAL, no_effect=harmless(TLS_CACHE)),
    #: ## General
    #: Run in the background.
    Directive("daemonize", Bool(), "no", IMMUTABLE),
    #: Service manager to notify when ready: `systemd`, `upstart`, `auto` or `no`.
    Directive("supervised", Choice(("upstart", "systemd", "auto", "no")), "no", IMMUTABLE),
    #: Path of the PID file.
    Directive("pidfile", Text(unset=True), "", IMMUTABLE),
    #: Log verbosity.
    Directive(
        "loglevel", Choice(("debug", "verbose", "notice", "warning", "nothing")), "notice", LOCAL
    ),
    #: Path of the server log; empty means standard output.
    Directive("logfile", Text(), "", IMMUTABLE),
    #: Log to syslog as well.
    Directive("syslog-enabled", Bool(), "no", IMMUTABLE),
    #: Program name used in syslog.
    Directive("syslog-ident", Text(), "redis", IMMUTABLE),
    #: Syslog facility.
    Directive(
        "syslog-facility",
        Choice(("user", *(f"local{number}" for number in range(8)))),
        "local0",
        IMMUTABLE,
    ),
    #: Log the stack of a process that crashes.
    Directive("crash-log-enabled", Bool(), "yes", LOCAL),
    #: No effect.
    Directive("crash-memcheck-enabled", Bool(), "yes", LOCAL, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive("use-exit-on-panic", Bool(), "no", LOCAL | HIDDEN, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive("watchdog-period", Integer(), "0", LOCAL | HIDDEN, no_effect=harmless(SO_FAR)),
    #: System check warnings to suppress at startup.
    Directive("ignore-warnings", Text(), "", LOCAL),
    #: Number of databases.
    Directive("databases", Integer(1, served=DATABASES_MAX), "16", IMMUTABLE | Mark.COMPARED),
    #: Print the startup logo even when not logging to a terminal.
    Directive("always-show-logo", Bool(), "no", IMMUTABLE),
    #: Show each process's role in `ps`.
    Directive("set-proc-title", Bool(), "yes", IMMUTABLE),
    #: Template for the router's process title.
    Directive(
        "proc-title-template",
        Text(check=title_template),
        "{title} {listen-addr} {server-mode}",
        LOCAL,
    ),
    #: Locale for `SORT ... ALPHA` without `STORE`, and for comparing strings in Lua. If empty,
    #: `LC_ALL`, `LC_COLLATE` or `LANG` names it. `C` is byte order, which is the fastest.
    Directive("locale-collate", Text(), "", SHARED),
    #: Data directory, and the base for relative paths.
    Directive("dir", Directory(), ".", LOCAL | Mark.PROTECTED | Mark.NOT_LOADING),
    #: Seconds for clients and processes to finish at shutdown.
    Directive("shutdown-timeout", Integer(), "10", LOCAL),
    #: `SHUTDOWN` options to apply on SIGINT.
    Directive("shutdown-on-sigint", ShutdownOptions(), "default", LOCAL),
    #: `SHUTDOWN` options to apply on SIGTERM.
    Directive("shutdown-on-sigterm", ShutdownOptions(), "default", LOCAL),
    #: Turns transparent huge pages off for the server's processes.
    Directive("disable-thp", Bool(), "yes", IMMUTABLE),
    #: Whether to adjust the processes' OOM killer scores.
    Directive(
        "oom-score-adj",
        Choice(("no", "yes", "relative", "absolute"), same=(("relative", "yes"),)),
        "no",
        LOCAL,
    ),
    #: OOM score adjustments. All processes use the first value.
    Directive("oom-score-adj-values", OomScores(), "0 200 800", LOCAL),
    #: No effect.
    Directive("jemalloc-bg-thread", Bool(), "yes", LOCAL, no_effect=harmless(NOT_NEEDED)),
    #: No effect. Use `worker-cpulist` and `shard-cpulist` instead.
    Directive("server_cpulist", Text(unset=True), "", IMMUTABLE, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive("bio_cpulist", Text(unset=True), "", IMMUTABLE, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive(
        "aof_rewrite_cpulist", Text(unset=True), "", IMMUTABLE, no_effect=harmless(NOT_NEEDED)
    ),
    #: No effect.
    Directive("bgsave_cpulist", Text(unset=True), "", IMMUTABLE, no_effect=harmless(NOT_NEEDED)),
    #: No effect. Use `io-workers` instead.
    Directive("io-threads", Integer(1, 128), "1", IMMUTABLE, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive("io-threads-do-reads", Bool(), "no", IMMUTABLE, no_effect=harmless(NOT_NEEDED)),
    #: ## Security
    #: The password of the default user.
    Directive("requirepass", Text(unset=True, binary=True), "", SHARED | Mark.SENSITIVE),
    #: Path of the ACL users file.
    Directive("aclfile", Text(), "", IMMUTABLE),
    #: Maximum number of `ACL LOG` entries.
    Directive("acllog-max-len", COUNT, "128", SHARED | IRREVERSIBLE),
    #: Whether new users may use all channels or none.
    Directive(
        "acl-pubsub-default", Choice(("allchannels", "resetchannels")), "resetchannels", SHARED
    ),
    #: Allow `CONFIG SET` to change `dir` and `dbfilename`: `yes`, `no` or `local` clients only.
    Directive("enable-protected-configs", YES_NO_LOCAL, "no", IMMUTABLE),
    #: Allow `DEBUG`: `yes`, `no` or `local` clients only.
    Directive("enable-debug-command", YES_NO_LOCAL, "no", IMMUTABLE),
    #: No effect.
    Directive(
        "enable-module-command", YES_NO_LOCAL, "no", IMMUTABLE, no_effect=harmless(NOT_NEEDED)
    ),
    #: ## Clients
    #: Maximum number of connected clients.
    Directive("maxclients", Integer(1, UINT_MAX, unsigned=True), "10000", SHARED),
    #: Limit on total client memory, above which the largest client is disconnected; 0 means no
    #: limit. Experimental on several shards.
    Directive(
        "maxmemory-clients",
        Integer(-100, LONG_MAX, memory=True, percent=True),
        "0",
        SHARED | IRREVERSIBLE,
    ),
    #: Maximum unprocessed input per client.
    Directive(
        "client-query-buffer-limit",
        Integer(1 << 20, LONG_MAX, memory=True, unsigned=True),
        "1gb",
        SHARED | IRREVERSIBLE,
    ),
    #: Maximum unsent output before a client is disconnected, per client class.
    Directive(
        "client-output-buffer-limit",
        OutputLimits(),
        "normal 0 0 0 slave 256mb 64mb 60 pubsub 32mb 8mb 60",
        SHARED | IRREVERSIBLE,
    ),
    #: Maximum size of an argument or string value.
    Directive("proto-max-bulk-len", Integer(1 << 20, LONG_MAX, memory=True), "512mb", SHARED),
    #: Maximum number of keys tracked for client-side caching.
    Directive(
        "tracking-table-max-keys",
        Integer(0, LONG_MAX, unsigned=True),
        "1000000",
        SHARED | IRREVERSIBLE,
    ),
    #: Classes of keyspace events to publish.
    Directive("notify-keyspace-events", Events(), "", SHARED),
    #: ## Snapshots
    #: Save points, as pairs of seconds and changes. A snapshot starts when both values of a pair
    #: are reached.
    Directive("save", SavePoints(), "3600 1 300 100 60 10000", SHARED),
    #: Snapshot file name.
    Directive(
        "dbfilename",
        Text(check=file_name("dbfilename", empty=True)),
        "dump.rdb",
        LOCAL | Mark.PROTECTED,
    ),
    #: Refuse writes after a save has failed.
    Directive("stop-writes-on-bgsave-error", Bool(), "yes", SHARED),
    #: Compress strings in snapshots.
    Directive("rdbcompression", Bool(), "yes", SHARED),
    #: Write and verify snapshot checksums.
    Directive("rdbchecksum", Bool(), "yes", IMMUTABLE),
    #: On a replica without save points or an AOF, delete the RDB file of a full sync instead of
    #: keeping it.
    Directive("rdb-del-sync-files", Bool(), "no", SHARED),
    #: Flush snapshots to disk incrementally to avoid latency spikes.
    Directive("rdb-save-incremental-fsync", Bool(), "yes", SHARED),
    #: Microseconds to wait after each key that is saved, for tests.
    Directive("rdb-key-save-delay", Integer(INT_MIN), "0", LOCAL | HIDDEN),
    #: Microseconds to wait after each key that is loaded, for tests.
    Directive("key-load-delay", Integer(INT_MIN), "0", LOCAL | HIDDEN),
    #: No effect.
    Directive(
        "loading-process-events-interval-bytes",
        Integer(1024),
        "2097152",
        LOCAL | HIDDEN,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: No effect.
    Directive(
        "sanitize-dump-payload",
        Choice(("no", "yes", "clients")),
        "no",
        SHARED,
        no_effect=harmless(CHECKED),
    ),
    #: ## Append-only file
    #: Enable the append-only file (AOF).
    Directive("appendonly", Bool(), "no", LOCAL | Mark.NOT_LOADING | Mark.COMPARED),
    #: Prefix of AOF file names.
    Directive(
        "appendfilename", Text(check=file_name("appendfilename")), "appendonly.aof", IMMUTABLE
    ),
    #: Name of the AOF directory.
    Directive(
        "appenddirname",
        Text(check=file_name("appenddirname", "dirname")),
        "appendonlydir",
        IMMUTABLE,
    ),
    #: When to fsync the AOF: before each reply (`always`), every second (`everysec`) or never
    #: (`no`).
    Directive("appendfsync", Choice(("everysec", "always", "no")), "everysec", SHARED),
    #: Skip the periodic AOF fsync during a rewrite or snapshot.
    Directive("no-appendfsync-on-rewrite", Bool(), "no", SHARED),
    #: Rewrite the AOF when it has grown by this percentage; 0 disables automatic rewrites.
    Directive("auto-aof-rewrite-percentage", Integer(), "100", SHARED),
    #: Minimum AOF size for an automatic rewrite.
    Directive("auto-aof-rewrite-min-size", Integer(0, LONG_MAX, memory=True), "64mb", SHARED),
    #: Load an AOF whose last command is incomplete.
    Directive("aof-load-truncated", Bool(), "yes", SHARED),
    #: Write the AOF base file in RDB format.
    Directive("aof-use-rdb-preamble", Bool(), "yes", SHARED),
    #: Write timestamps to the AOF, for point-in-time restore.
    Directive("aof-timestamp-enabled", Bool(), "no", SHARED),
    #: Flush the new base file to disk incrementally during a rewrite.
    Directive("aof-rewrite-incremental-fsync", Bool(), "yes", SHARED),
    #: Keep the files that a rewrite has replaced.
    Directive("aof-disable-auto-gc", Bool(), "no", LOCAL | HIDDEN),
    #: ## Replication
    #: Address of the primary to replicate.
    Directive("replicaof", Master(), "", IMMUTABLE, alias="slaveof"),
    #: The password for the primary.
    Directive(
        "masterauth", Text(unset=True, binary=True), "", SHARED | Mark.SENSITIVE | Mark.OVERRIDABLE
    ),
    #: ACL username for the primary.
    Directive("masteruser", Text(unset=True), "", SHARED | Mark.SENSITIVE | Mark.OVERRIDABLE),
    #: Keep serving reads while disconnected from the primary.
    Directive("replica-serve-stale-data", Bool(), "yes", SHARED, alias="slave-serve-stale-data"),
    #: Whether a replica refuses writes.
    Directive("replica-read-only", Bool(), "yes", SHARED, alias="slave-read-only"),
    #: Whether a replica frees its old data in the background.
    Directive("replica-lazy-flush", Bool(), "no", SHARED, alias="slave-lazy-flush"),
    #: Leave evictions to the primary.
    Directive(
        "replica-ignore-maxmemory",
        Bool(),
        "yes",
        SHARED | IRREVERSIBLE,
        alias="slave-ignore-maxmemory",
    ),
    #: Keep a replica running after a disk write error.
    Directive("replica-ignore-disk-write-errors", Bool(), "no", SHARED),
    #: Let Sentinel report this replica to clients.
    Directive("replica-announced", Bool(), "yes", LOCAL),
    #: Address that a replica reports to its primary.
    Directive("replica-announce-ip", Text(unset=True), "", LOCAL, alias="slave-announce-ip"),
    #: Port that a replica reports to its primary.
    Directive("replica-announce-port", PORT, "0", LOCAL, alias="slave-announce-port"),
    #: Failover priority. Lower values are promoted first, and 0 is never promoted.
    Directive("replica-priority", Integer(), "100", LOCAL, alias="slave-priority"),
    #: Send snapshots to replicas without a file.
    Directive("repl-diskless-sync", Bool(), "yes", SHARED),
    #: Seconds to wait for more replicas before a diskless sync.
    Directive("repl-diskless-sync-delay", Integer(), "5", SHARED),
    #: Start a diskless sync as soon as this many replicas are waiting.
    Directive("repl-diskless-sync-max-replicas", Integer(), "0", SHARED),
    #: Load a primary's snapshot without a file.
    Directive(
        "repl-diskless-load",
        Choice(("disabled", "on-empty-db", "swapdb")),
        "disabled",
        SHARED | Mark.NOT_LOADING,
    ),
    #: Seconds between pings to replicas.
    Directive("repl-ping-replica-period", Integer(1), "10", SHARED, alias="repl-ping-slave-period"),
    #: Replication timeout, in seconds.
    Directive("repl-timeout", Integer(1), "60", SHARED),
    #: Send fewer and larger packets to replicas.
    Directive("repl-disable-tcp-nodelay", Bool(), "no", SHARED),
    #: Size of the backlog for partial resynchronization.
    Directive(
        "repl-backlog-size",
        Integer(1, LONG_MAX, memory=True),
        "1mb",
        SHARED | IRREVERSIBLE,
        clamp=(BACKLOG_BYTES_MIN, LONG_MAX),
    ),
    #: Seconds to keep the backlog after the last replica disconnects.
    Directive("repl-backlog-ttl", COUNT, "3600", SHARED | IRREVERSIBLE),
    #: Minimum number of healthy replicas required to accept writes.
    Directive(
        "min-replicas-to-write",
        Integer(),
        "0",
        SHARED | Mark.OVERRIDABLE,
        alias="min-slaves-to-write",
    ),
    #: Maximum lag of a healthy replica, in seconds.
    Directive(
        "min-replicas-max-lag",
        Integer(),
        "10",
        SHARED | Mark.OVERRIDABLE,
        alias="min-slaves-max-lag",
    ),
    #: What a replica does when a replicated command fails.
    Directive(
        "propagation-error-behavior",
        Choice(("ignore", "panic", "panic-on-replicas")),
        "ignore",
        SHARED,
    ),
    #: ## Cluster
    #: Serve cluster clients. `cluster-member` selects the mode.
    Directive("cluster-enabled", Bool(), "no", IMMUTABLE),
    #: File that stores node IDs and slot states.
    Directive("cluster-config-file", Text(), "nodes.conf", IMMUTABLE),
    #: Milliseconds before an unavailable node is marked as failed.
    Directive("cluster-node-timeout", COUNT, "15000", LOCAL),
    #: How often nodes ping each other.
    Directive("cluster-ping-interval", COUNT, "0", LOCAL | HIDDEN),
    #: The port of the cluster bus.
    Directive("cluster-port", PORT, "0", IMMUTABLE),
    #: Limits how stale a replica can be and still be promoted.
    Directive(
        "cluster-replica-validity-factor",
        Integer(),
        "10",
        LOCAL,
        alias="cluster-slave-validity-factor",
    ),
    #: How many replicas a primary keeps when one moves to another primary.
    Directive("cluster-migration-barrier", Integer(), "1", LOCAL),
    #: Whether replicas move to primaries that have none.
    Directive("cluster-allow-replica-migration", Bool(), "yes", LOCAL),
    #: Refuse commands when any slot is not served.
    Directive("cluster-require-full-coverage", Bool(), "yes", LOCAL),
    #: Disable automatic failover to this replica.
    Directive(
        "cluster-replica-no-failover", Bool(), "no", LOCAL, alias="cluster-slave-no-failover"
    ),
    #: Serve reads while the cluster is down.
    Directive("cluster-allow-reads-when-down", Bool(), "no", LOCAL),
    #: Serve shard channels while the cluster is down.
    Directive("cluster-allow-pubsubshard-when-down", Bool(), "yes", LOCAL),
    #: Send buffer limit for each cluster bus link.
    Directive(
        "cluster-link-sendbuf-limit", Integer(0, ULONG_MAX, memory=True, unsigned=True), "0", LOCAL
    ),
    #: IP address announced to clients.
    Directive("cluster-announce-ip", Text(unset=True), "", LOCAL),
    #: Port announced to clients. With shard ports, the [base](cluster.md#shard-ports) of theirs.
    Directive("cluster-announce-port", PORT, "0", LOCAL),
    #: The same for the TLS port.
    Directive("cluster-announce-tls-port", PORT, "0", LOCAL),
    #: The same for the cluster bus port.
    Directive("cluster-announce-bus-port", PORT, "0", LOCAL),
    #: Host name announced to clients.
    Directive("cluster-announce-hostname", Text(unset=True, check=host_name), "", LOCAL),
    #: Human-readable node name.
    Directive("cluster-announce-human-nodename", Text(unset=True, check=node_name), "", LOCAL),
    #: Whether redirects contain an `ip`, a `hostname` or neither (`unknown-endpoint`).
    Directive(
        "cluster-preferred-endpoint-type",
        Choice(("ip", "hostname", "unknown-endpoint")),
        "ip",
        LOCAL,
    ),
    #: ## Memory
    #: Memory limit for the data of all shards combined; 0 means no limit.
    Directive(
        "maxmemory", Integer(0, ULONG_MAX, memory=True, unsigned=True), "0", SHARED | IRREVERSIBLE
    ),
    #: Eviction policy at the memory limit: one of Redis's, or
    #: [`allkeys-density` or `volatile-density`](../guide/cache.md#choose-a-policy).
    Directive(
        "maxmemory-policy",
        Choice(REDIS_POLICIES, own=OWN_POLICIES),
        NO_EVICTION,
        SHARED | IRREVERSIBLE,
    ),
    #: Number of keys sampled per eviction. `CONFIG SET` accepts at most 64.
    Directive("maxmemory-samples", Integer(1), "5", SHARED),
    #: How long eviction may delay a command, on a scale from 0 to 100.
    Directive("maxmemory-eviction-tenacity", Integer(0, 100), "10", SHARED),
    #: Higher values make a key's LFU counter grow more slowly.
    Directive("lfu-log-factor", Integer(), "10", SHARED),
    #: Idle minutes before a key's LFU counter is decremented.
    Directive("lfu-decay-time", Integer(), "1", SHARED),
    #: Replicate evictions as `UNLINK` instead of `DEL`. shardis itself always frees large values in
    #: the background.
    Directive("lazyfree-lazy-eviction", Bool(), "no", SHARED),
    #: The same for expired keys.
    Directive("lazyfree-lazy-expire", Bool(), "no", SHARED),
    #: The same for keys that `SPOP` or `RESTORE` deletes.
    Directive("lazyfree-lazy-server-del", Bool(), "no", SHARED),
    #: No effect.
    Directive("lazyfree-lazy-user-del", Bool(), "no", SHARED, no_effect=harmless(FREED_LATER)),
    #: Make `FLUSHALL` and `FLUSHDB` asynchronous by default.
    Directive("lazyfree-lazy-user-flush", Bool(), "no", SHARED),
    #: No effect.
    Directive("activerehashing", Bool(), "yes", SHARED, no_effect=harmless(NOT_NEEDED)),
    #: No effect.
    Directive(
        "activedefrag", Bool(), "no", SHARED, no_effect=harmless("defragmentation is always on")
    ),
    #: No effect.
    Directive(
        "active-defrag-cycle-min", Integer(1, 99), "1", SHARED, no_effect=harmless(NOT_NEEDED)
    ),
    #: No effect.
    Directive(
        "active-defrag-cycle-max", Integer(1, 99), "25", SHARED, no_effect=harmless(NOT_NEEDED)
    ),
    #: No effect.
    Directive(
        "active-defrag-threshold-lower",
        Integer(0, 1000),
        "10",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: No effect.
    Directive(
        "active-defrag-threshold-upper",
        Integer(0, 1000),
        "100",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: No effect.
    Directive(
        "active-defrag-ignore-bytes",
        Integer(1, LONG_MAX, memory=True, unsigned=True),
        "100mb",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: No effect.
    Directive(
        "active-defrag-max-scan-fields",
        Integer(1, LONG_MAX),
        "1000",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: ## Timers
    #: Active expiry cycles per second on each shard.
    Directive("hz", Integer(), "10", SHARED, clamp=(1, 500)),
    #: No effect.
    Directive("dynamic-hz", Bool(), "yes", SHARED, no_effect=harmless(NOT_NEEDED)),
    #: Effort spent on removing expired keys, from 1 to 10.
    Directive("active-expire-effort", Integer(1, 10), "1", SHARED),
    #: Milliseconds that a script can run before other clients get `-BUSY`.
    Directive("busy-reply-threshold", COUNT, "5000", SHARED, alias="lua-time-limit"),
    #: ## Security
    #: Allow scripts to use `getfenv`, `setfenv` and `newproxy`.
    Directive("lua-enable-deprecated-api", Bool(), "yes", IMMUTABLE | HIDDEN),
    #: ## Data types
    #: Maximum number of fields in a listpack-encoded hash.
    Directive(
        "hash-max-listpack-entries",
        Integer(0, LONG_MAX, unsigned=True),
        "512",
        SHARED,
        alias="hash-max-ziplist-entries",
    ),
    #: Maximum field or value length in a listpack-encoded hash.
    Directive("hash-max-listpack-value", SIZE, "64", SHARED, alias="hash-max-ziplist-value"),
    #: Maximum elements per list node. Values -1 to -5 select a size limit of 4 to 64 KiB instead.
    Directive(
        "list-max-listpack-size", Integer(INT_MIN), "-2", SHARED, alias="list-max-ziplist-size"
    ),
    #: Number of nodes left uncompressed at each end of a list; 0 disables compression.
    Directive("list-compress-depth", Integer(), "0", SHARED),
    #: Maximum number of members in an intset-encoded set.
    Directive("set-max-intset-entries", Integer(0, LONG_MAX, unsigned=True), "512", SHARED),
    #: Maximum number of members in a listpack-encoded set.
    Directive("set-max-listpack-entries", Integer(0, LONG_MAX, unsigned=True), "128", SHARED),
    #: Maximum member length in a listpack-encoded set.
    Directive("set-max-listpack-value", Integer(0, LONG_MAX, unsigned=True), "64", SHARED),
    #: Maximum number of members in a listpack-encoded sorted set.
    Directive(
        "zset-max-listpack-entries",
        Integer(0, LONG_MAX, unsigned=True),
        "128",
        SHARED,
        alias="zset-max-ziplist-entries",
    ),
    #: Maximum member length in a listpack-encoded sorted set.
    Directive("zset-max-listpack-value", SIZE, "64", SHARED, alias="zset-max-ziplist-value"),
    #: Maximum size of a sparse HyperLogLog.
    Directive("hll-sparse-max-bytes", SIZE, "3000", SHARED),
    #: Maximum size of a stream node.
    Directive("stream-node-max-bytes", SIZE, "4096", SHARED),
    #: Maximum number of entries per stream node.
    Directive("stream-node-max-entries", COUNT, "100", SHARED),
    #: ## Diagnostics
    #: Slow log threshold, in microseconds; -1 disables the slow log.
    Directive("slowlog-log-slower-than", Integer(-1, LONG_MAX), "10000", SHARED),
    #: Maximum number of slow log entries.
    Directive("slowlog-max-len", COUNT, "128", SHARED | IRREVERSIBLE),
    #: Latency monitor threshold, in milliseconds; 0 disables the monitor.
    Directive("latency-monitor-threshold", COUNT, "0", SHARED),
    #: Record a latency histogram for each command.
    Directive("latency-tracking", Bool(), "yes", SHARED),
    #: Percentiles shown by `INFO latencystats`.
    Directive("latency-tracking-info-percentiles", Percentiles(), "50 99 99.9", SHARED),
)
"""The directives of Redis 7.2."""

NEWER: Final = (
    #: ## Filters
    #: False positive rate of a [Bloom filter](../develop/modules.md#filters-and-sketches) created
    #: without one.
    Directive("bf-error-rate", Probability(cap=0.25), "0.01", SHARED),
    #: Growth factor of a Bloom filter created without one. 0 disables growth.
    Directive("bf-expansion-factor", Integer(0, 32768), "2", SHARED),
    #: Capacity of a Bloom filter created without one.
    Directive("bf-initial-size", Integer(1, 1 << 30), "100", SHARED),
    #: Default number of items per bucket of a cuckoo filter.
    Directive("cf-bucket-size", Integer(1, 255), "2", SHARED),
    #: Default growth factor of a cuckoo filter. 0 disables growth.
    Directive("cf-expansion-factor", Integer(0, 32768), "1", SHARED),
    #: Capacity of a [cuckoo filter](../develop/modules.md#filters-and-sketches) created without
    #: one.
    Directive("cf-initial-size", Integer(2, 1 << 30), "1024", SHARED),
    #: A cuckoo filter with this many sub-filters refuses new items.
    Directive("cf-max-expansions", Integer(1, 65536), "32", SHARED),
    #: Default number of items that a cuckoo filter moves before it counts as full.
    Directive("cf-max-iterations", Integer(1, 65535), "20", SHARED),
    #: Chunk size of a new [time series](../develop/modules.md#time-series).
    Directive("ts-chunk-size-bytes", Integer(48, 1 << 20, multiple=8), "4096", SHARED),
    #: Rules for each [time series](../develop/modules.md#time-series) that a write creates.
    Directive("ts-compaction-policy", Text(check=compaction_policy), "", SHARED),
    #: What a new time series does with a second sample for a timestamp.
    Directive(
        "ts-duplicate-policy",
        Choice(("block", "first", "last", "min", "max", "sum")),
        "block",
        SHARED,
    ),
    #: Whether the chunks of a new time series are compressed.
    Directive("ts-encoding", Choice(("compressed", "uncompressed")), "compressed", SHARED),
    #: `IGNORE` interval of a new time series, in milliseconds.
    Directive("ts-ignore-max-time-diff", Integer(0, LONG_MAX), "0", SHARED),
    #: `IGNORE` difference in value of a new time series.
    Directive("ts-ignore-max-val-diff", Text(check=difference), "0", SHARED),
    #: Retention of a new time series, in milliseconds. 0 keeps all samples.
    Directive("ts-retention-policy", Integer(0, LONG_MAX), "0", SHARED),
    #: ## Cluster
    #: With `yes`, a cluster node requires `tls-cluster`, because nothing else authenticates the
    #: peers of its bus.
    Directive("cluster-bus-port-protected-mode", Bool(), "no", LOCAL),
    #: Must be 1; other values are refused.
    Directive(
        "cluster-databases",
        Integer(1),
        "1",
        LOCAL,
        no_effect=refuses("cluster mode supports only one database"),
    ),
    #: ## General
    #: Redact keys, arguments and exception messages in the log, and in errors about data that
    #: cannot be loaded. Output of `redis.log` and `DEBUG` is not redacted.
    Directive("hide-user-data-from-log", Bool(), "no", SHARED),
    #: ## Clients
    #: No effect.
    Directive(
        "max-new-connections-per-cycle",
        Integer(1, 1000),
        "10",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: No effect.
    Directive(
        "max-new-tls-connections-per-cycle",
        Integer(1, 1000),
        "1",
        SHARED,
        no_effect=harmless(NOT_NEEDED),
    ),
    #: ## Snapshots
    #: With `relaxed`, load files, full syncs and `DUMP` payloads of a
    #: [newer RDB version](../internals/formats.md) if all their types are known.
    Directive("rdb-version-check", Choice(("strict", "relaxed")), "strict", LOCAL),
    #: Accept keys that Redis's [`BLESS`](migration-details.md#blessed-keys) protects, even if the
    #: policy can evict them here.
    Directive("drop-bless-flags", Bool(), "no", SHARED),
    #: ## Search
    #: Default factor of the scorer `BM25STD.TANH`.
    Directive("search-bm25std-tanh-factor", Integer(1, 10000), "4", SHARED),
    #: In a cluster of several primaries: `refuse` queries, or answer them from the `local` node's
    #: keys.
    Directive("search-cluster-queries", Choice(("refuse", "local")), "refuse", LOCAL),
    #: Maximum idle time of a cursor, in milliseconds.
    Directive("search-cursor-max-idle", Integer(1, LONG_MAX), "300000", SHARED),
    #: Default `DIALECT` of a query.
    Directive("search-default-dialect", Integer(1, 4), "1", SHARED),
    #: Default `SCORER` of a query.
    Directive("search-default-scorer", SCORERS, "bm25std", SHARED),
    #: Maximum number of open cursors per index.
    Directive("search-index-cursor-limit", COUNT, "128", SHARED),
    #: Maximum offset and count in the `LIMIT` of `FT.AGGREGATE`.
    Directive("search-max-aggregate-results", COUNT, "2147483648", SHARED, clamp=(0, 1 << 31)),
    #: Maximum terms of a pattern or fuzzy word, per field and shard. Further terms are left out.
    Directive("search-max-prefix-expansions", Integer(1, LONG_MAX), "4294967295", SHARED),
    #: Maximum offset and count in the `LIMIT` of `FT.SEARCH`. No page extends past it.
    Directive("search-max-search-results", COUNT, "1000000", SHARED, clamp=(0, 1 << 31)),
    #: A shorter prefix, suffix or infix matches nothing. The default is 1 byte.
    Directive("search-min-prefix", Integer(1, LONG_MAX), "1", SHARED),
    #: `fail` (default), or `return` for [partial results](../develop/search.md#configuration).
    #: `return-strict` is the same as `return`.
    Directive("search-on-timeout", Choice(("fail", "return", "return-strict")), "fail", SHARED),
    #: Default `TIMEOUT` of a query, in milliseconds. 0 disables it.
    Directive("search-timeout", COUNT, "5000", SHARED),
    #: No effect: every shard runs queries.
    Directive("search-workers", COUNT, "0", LOCAL, no_effect=harmless("every shard runs queries")),
    #: ## Data types
    #: Seconds for which a stream remembers an
    #: [idempotent ID](../develop/newer-commands.md#idempotent-producers).
    Directive("stream-idmp-duration", Integer(1, 86400), "100", SHARED),
    #: Maximum number of idempotent IDs per producer and stream.
    Directive("stream-idmp-maxsize", Integer(1, 10000), "100", SHARED),
    #: ## TLS
    #: The certificate field that names a client's ACL user: `CN`, `URI` or `off`.
    Directive("tls-auth-clients-user", Choice(("CN", "URI", "off")), "off", SHARED),
    #: Seconds between checks for changed certificate files; 0 disables them.
    Directive("tls-auto-reload-interval", Integer(), "1", LOCAL),
)
"""Directives of Redis 7.4, Redis 8 and Valkey. newer.py lists others, which are not implemented."""

OWN: Final = (
    #: ## Processes
    #: Number of worker processes; 0 chooses it automatically.
    Directive("io-workers", Integer(0, PROCESSES_MAX), "0", LOCAL, clamp=(0, WORKERS_MAX)),
    #: Number of shard processes, or `auto` to follow the load. With 0, new data gets `auto` and
    #: existing data keeps its count or mode. That applies at the start: `CONFIG SET shards 0`
    #: fixes the count at [this machine's maximum](sizing.md#default-counts).
    Directive("shards", CountOrAuto(PROCESSES_MAX), "0", LOCAL),
    #: The version [reported to clients](../develop/differences.md#the-reported-version).
    Directive("redis-version", Text(check=redis_version), REDIS_VERSION, IMMUTABLE | Mark.COMPARED),
    #: Run pipelined commands for different shards in parallel (`concurrent`) or one shard at a time
    #: (`strict`). See [Pipelines](../develop/transactions.md#pipelines).
    Directive("pipeline-order", Choice(("concurrent", "strict")), "concurrent", SHARED),
    #: Send all worker-to-shard traffic through libzmq's I/O threads.
    Directive("zeromq-io-threads", Bool(), "no", IMMUTABLE),
    #: Run workers and shards under `SCHED_BATCH`, which reduces context switches when they share
    #: CPUs, but delays requests if other programs keep those busy. `auto` does so if they outnumber
    #: the CPUs.
    Directive("sched-batch", Choice(("auto", "yes", "no")), "no", IMMUTABLE),
    #: CPU affinity of the workers.
    Directive("worker-cpulist", Text(unset=True, check=processor_list), "", IMMUTABLE),
    #: CPU affinity of the shards.
    Directive("shard-cpulist", Text(unset=True, check=processor_list), "", IMMUTABLE),
    #: How long workers and shards busy-poll before sleeping,
    #: [if there are spare CPUs](sizing.md#connections). -1 is automatic. Values above 1000 act as
    #: 1000.
    Directive("spin-microseconds", Integer(-1, 1_000_000), "-1", IMMUTABLE),
    #: Restart a worker that is stuck for this many seconds; 0 means never.
    Directive("worker-stuck-timeout", Integer(0, STUCK_SECONDS_MAX), "10", SHARED),
    #: Restart a shard that is stuck for this many seconds; 0 means never.
    Directive("shard-stuck-timeout", Integer(0, STUCK_SECONDS_MAX), "0", SHARED),
    #: ## Replication
    #: Seconds after which a replicated server with a process down or stuck fails `PING` and writes;
    #: 0 means never.
    Directive("health-grace-period", Integer(0, STUCK_SECONDS_MAX), "5", SHARED),
    #: With 1, a primary holds each reply until a replica has the writes that it depends on.
    Directive("min-sync-replicas", Integer(0, 1), "0", SHARED | Mark.OVERRIDABLE),
    #: Milliseconds that `min-sync-replicas` holds replies while no replica receives anything. Their
    #: connections are then closed.
    Directive("sync-replicas-timeout", Integer(100, 3_600_000), "3000", SHARED),
    #: ## Timers
    #: Milliseconds after which a script is
    #: [stopped and rolled back](../develop/scripts.md#slow-scripts). 0 means no limit.
    Directive("script-time-limit", Integer(), "0", SHARED | IRREVERSIBLE),
    #: ## Append-only file
    #: Whether `WAITAOF 1` starts an fsync, or waits for the next regular one as in Redis.
    Directive("waitaof-forces-fsync", Bool(), "yes", SHARED),
    #: ## Search
    #: Whether loading includes [building the search indexes](../develop/search.md#builds).
    Directive("search-wait-on-load", Bool(), "yes", SHARED),
    #: ## Snapshots
    #: With several shards, also [merge their snapshots](persistence.md#dumprdb) into `dbfilename`.
    Directive("rdb-merged-copy", Bool(), "yes", SHARED),
    #: ## Replication
    #: When a shard crashes without an AOF, `stop` reloads the whole snapshot, or makes a replicated
    #: server refuse commands. With `continue`, only that shard returns to the snapshot.
    Directive("shard-loss-policy", Choice(("stop", "continue")), "stop", SHARED),
    #: A port that always reaches the current primary; 0 means none.
    Directive("primary-port", PORT, "0", IMMUTABLE),
    #: The port that replicas relay to, if it differs from `primary-port`.
    Directive("primary-announce-port", PORT, "0", IMMUTABLE),
    #: Seconds that a new connection to `primary-port` waits for a primary.
    Directive("primary-port-timeout", Integer(1, 3600), "15", SHARED),
    #: The name under which sentinels monitor this server. It asks them for its role at each start.
    Directive("sentinel-group", Text(unset=True), "", IMMUTABLE),
    #: The `host:port` of every sentinel.
    Directive("sentinel-addresses", Endpoints(), "", LOCAL),
    #: The `host:port` of every [member](availability.md#members) of the group.
    Directive("sentinel-servers", Endpoints(), "", LOCAL),
    #: ACL username for the sentinels.
    Directive(
        "sentinel-auth-user", Text(unset=True), "", SHARED | Mark.SENSITIVE | Mark.OVERRIDABLE
    ),
    #: Password for the sentinels. `CONFIG GET` matches only its exact name.
    Directive(
        "sentinel-auth-pass",
        Text(unset=True, binary=True),
        "",
        SHARED | OWN_SECRET | Mark.OVERRIDABLE,
    ),
    #: Whether a change to the [shared configuration](availability.md#shared-configuration) needs a
    #: second member: `yes`, `no`, or `auto` (only with `min-sync-replicas`). A server can always
    #: set its own `min-sync-replicas`, `min-replicas-*`, `sentinel-auth-*`, `masteruser` and
    #: `masterauth`, and without `min-sync-replicas` load scripts.
    Directive("shared-config-quorum", Choice(("auto", "yes", "no")), "auto", LOCAL),
    #: Whether a primary asks the sentinels for a coordinated failover before it shuts down.
    Directive("handover-on-sigterm", Bool(), "no", IMMUTABLE),
    #: Seconds after which it shuts down without one.
    Directive("handover-timeout", Integer(1, 3600), "30", SHARED),
    #: ## Processes
    #: Sample hot and big keys continuously (`always`) or only when requested (`on-demand`).
    Directive("key-survey", Choice(("on-demand", "always")), "on-demand", SHARED),
    #: Move slots automatically to balance `keys`, `memory` or `operations`.
    Directive("auto-rebalance", Choice(("no", "keys", "memory", "operations")), "no", SHARED),
    #: Percentage by which a shard must exceed its fair share to trigger rebalancing.
    Directive("auto-rebalance-threshold", Integer(1, 1000), "20", SHARED),
    #: Seconds that an imbalance must last before rebalancing starts.
    Directive("auto-rebalance-delay", Integer(0, 86400), "60", SHARED),
    #: Move hot keys that are often used together to the same shard.
    Directive("auto-unite", Bool(), "yes", SHARED),
    #: Memory for [copies between shards](memory.md#memory-in-transit), on top of `maxmemory`; 0
    #: means 10% of `maxmemory`, and at least 64 MiB, or no limit without `maxmemory`.
    Directive("transit-memory-budget", Integer(0, LONG_MAX, memory=True), "0", SHARED),
    #: The [memory that the whole server may use](memory.md), if no cgroup shows it. The server
    #: keeps within it as in a container of that size.
    Directive("memory-limit", Integer(0, LONG_MAX, memory=True), "0", LOCAL | IRREVERSIBLE),
    #: Shrink the cache, slow down or drop clients and copies, and refuse writes
    #: [when memory runs out](memory.md#when-memory-runs-out).
    Directive("memory-protection", Bool(), "yes", LOCAL | IRREVERSIBLE),
    #: Unless `maxmemory` is set,
    #: [derive it from the container's limit](../guide/cache.md#let-the-container-set-the-limit).
    Directive("maxmemory-auto", Bool(), "no", SHARED | IRREVERSIBLE),
    #: A policy and the
    #: [only databases that it evicts from](../guide/cache.md#a-cache-beside-a-job-queue).
    Directive("cache-databases", CacheDatabases(), "", SHARED | IRREVERSIBLE),
    #: Keep strings of 256 bytes to 1 MB [compressed in memory](compression.md).
    Directive("compress-strings", Bool(), "no", SHARED),
    #: [Keep keys with a common prefix in one slot](../develop/key-groups.md), as if they had a hash
    #: tag. Repeatable.
    Directive("key-group", GroupRules(), "", IMMUTABLE),
    #: With `cluster-enabled yes`: each shard is a cluster node (`shards`), or the whole server is
    #: one (`server`).
    Directive("cluster-member", Choice(("shards", "server")), "shards", IMMUTABLE),
    #: ## Dashboard
    #: HTTP port for the dashboard and `/metrics`; 0 disables both.
    Directive("dashboard-port", PORT, "0", LOCAL),
    #: Addresses that the dashboard listens on.
    Directive("dashboard-bind", Addresses(), "127.0.0.1 -::1", LOCAL),
    #: ACL user that the dashboard uses to collect stats.
    Directive("dashboard-user", Text(unset=True), "", SHARED),
    #: Password for `dashboard-user`. `CONFIG GET` matches only its exact name.
    Directive("dashboard-password", Text(unset=True, binary=True), "", SHARED | OWN_SECRET),
)
"""The directives that only shardis has."""

DIRECTIVES: Final[tuple[Directive, ...]] = (*REDIS_72, *NEWER, *OWN)

BY_NAME: Final[dict[str, Directive]] = {
    name: directive
    for directive in DIRECTIVES
    for name in (directive.name, directive.alias)
    if name
}
OWN_SECRETS: Final = tuple(one.name for one in DIRECTIVES if OWN_SECRET in one.marks)
NOT_ACTED_ON: Final[dict[str, Pending]] = {
    "loadmodule": refuses(MODULES),
    "sentinel": refuses("only valid with shardis-sentinel or --sentinel"),
    **{one.name: one.no_effect for one in DIRECTIVES if one.no_effect},
}
"""The directives that are recognized but have no effect."""

FORGOTTEN: Final = frozenset(
    {"list-max-ziplist-entries", "list-max-ziplist-value", "lua-replicate-commands", "native-lane"}
)
"""Obsolete directives. A config file may have them, with one argument, and they are ignored."""
LINES_ONLY: Final = frozenset(
    {
        #: ## Repeatable directives
        #: Include other config files. Glob patterns are allowed.
        "include",
        #: Define a user, in the syntax of `ACL SETUSER`.
        "user",
        #: Rename a command, or disable it with an empty name.
        "rename-command",
        #: Selects the built-in module for `rejson.so`, `libjson.so`, `redisearch.so`,
        #: `redisbloom.so` or `redistimeseries.so`. Its arguments set the matching directives.
        #: Otherwise refused.
        "loadmodule",
        #: Refused, except by shardis-sentinel.
        "sentinel",
    }
)
"""Directives that appear only in config files and have no value for CONFIG GET."""


def lookup(name: str) -> Directive | None:
    """Return the directive with this lower-case name or alias, or None if there is none."""
    return BY_NAME.get(ALIASES.get(name, name))


def is_sensitive(name: bytes) -> bool:
    """Whether CONFIG SET's value for this name must not be shown in SLOWLOG and MONITOR."""
    directive = lookup(text_of(name).lower())
    return directive is not None and Mark.SENSITIVE in directive.marks
