"""Lists the config directives that are recognized but have no effect.

Each is declared in one of two ways:

    harmless(reason)   Any value is accepted and ignored, with a log message at startup.
    refuses(reason)    Only the default is accepted, at startup and by CONFIG SET. Use this if
                       ignoring the directive would break a safety guarantee.

After implementing a directive, delete its entry here and run `make reference`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Pending:
    """Says why a config directive has no effect in shardis, and which values it still accepts."""

    reason: str
    taken: bool = True  # non-default values are accepted
    allowed: tuple[str, ...] = ()  # values equivalent to the default


def refuses(reason: str, *allowed: str) -> Pending:
    return Pending(reason, taken=False, allowed=allowed)


def harmless(reason: str) -> Pending:
    return Pending(reason)


MODULES: Final = (
    "modules are not supported, other than the built-in JSON, search, time series, Bloom and "
    "cuckoo filters, count-min sketches, Top-K and t-digest"
)

SO_FAR: Final = "not implemented yet"
TLS_CACHE: Final = "not configurable in Python's ssl module"
NOT_NEEDED: Final = "it does not apply to this server"
FREED_LATER: Final = "large values are always freed in the background"
CHECKED: Final = "payloads are always fully validated"

NOT_ACTED_ON: Final[dict[str, Pending]] = {
    # Unsafe to ignore
    "loadmodule": refuses(MODULES),
    "sentinel": refuses("only valid with shardis-sentinel or --sentinel"),
    "cluster-databases": refuses("cluster mode supports only one database"),
    # Without effect
    "max-new-connections-per-cycle": harmless(NOT_NEEDED),
    "max-new-tls-connections-per-cycle": harmless(NOT_NEEDED),
    "active-defrag-cycle-max": harmless(NOT_NEEDED),
    "active-defrag-cycle-min": harmless(NOT_NEEDED),
    "active-defrag-ignore-bytes": harmless(NOT_NEEDED),
    "active-defrag-max-scan-fields": harmless(NOT_NEEDED),
    "active-defrag-threshold-lower": harmless(NOT_NEEDED),
    "active-defrag-threshold-upper": harmless(NOT_NEEDED),
    "activedefrag": harmless("defragmentation is always on"),
    "activerehashing": harmless(NOT_NEEDED),
    "aof_rewrite_cpulist": harmless(NOT_NEEDED),
    "bgsave_cpulist": harmless(NOT_NEEDED),
    "bio_cpulist": harmless(NOT_NEEDED),
    "crash-memcheck-enabled": harmless(NOT_NEEDED),
    "dynamic-hz": harmless(NOT_NEEDED),
    "enable-module-command": harmless(NOT_NEEDED),
    "io-threads": harmless(NOT_NEEDED),
    "io-threads-do-reads": harmless(NOT_NEEDED),
    "jemalloc-bg-thread": harmless(NOT_NEEDED),
    "lazyfree-lazy-user-del": harmless(FREED_LATER),
    "loading-process-events-interval-bytes": harmless(NOT_NEEDED),
    "locale-collate": harmless(SO_FAR),
    "sanitize-dump-payload": harmless(CHECKED),
    "search-workers": harmless("every shard runs queries"),
    "server_cpulist": harmless(NOT_NEEDED),
    "tls-session-cache-size": harmless(TLS_CACHE),
    "tls-session-cache-timeout": harmless(TLS_CACHE),
    "use-exit-on-panic": harmless(NOT_NEEDED),
    "watchdog-period": harmless(SO_FAR),
}
