"""Finds out whether a server allows the commands that a migration needs, without side effects.

Read-only commands are simply run. The others are sent with an invalid number as an argument. If
the server complains about the number, it knows the command and lets this user call it.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.servers import Server
from shardctl.migrate.verify import READS

KEY: Final = "shardctl:migrate:probe"
HARMLESS: Final = ("MOVED", "ASK", "WRONGTYPE")
INVALID_NUMBER: Final = "x"


def missing_for_replication(source: Server) -> list[str]:
    # Redis 6 starts a full sync despite an invalid offset, so add FAILOVER: primaries refuse it.
    psync = "PSYNC ? x" if source.version() >= (7, 0) else "PSYNC ? x FAILOVER"
    probes = {
        "PSYNC": psync,
        "REPLCONF": "REPLCONF listening-port x",
        "CLIENT PAUSE": "CLIENT PAUSE x WRITE",
        **_key_probes(source),
    }
    for read in (line for pair in READS.values() for line in pair):
        name, *arguments = read.split()
        probes[name] = " ".join((name, KEY, *arguments))
    return missing_for_fence(source) + _missing(source, probes.items())


def missing_for_fence(source: Server) -> list[str]:
    missing = _missing(source, [("CONFIG SET", "CONFIG SET min-replicas-to-write x")])
    is_readable = source.optional("CONFIG", "GET", "min-replicas-to-write")
    return missing if is_readable else ["CONFIG GET", *missing]


def missing_for_scan(source: Server) -> list[str]:
    probes = {"DUMP": f"DUMP {KEY}", "EXISTS": f"EXISTS {KEY}", **_key_probes(source)}
    return _missing(source, probes.items())


def missing_on_target(target: Server, *, is_scan: bool) -> list[str]:
    if not is_scan:
        return _missing(target, [("REPLICAOF", "REPLICAOF localhost x")])
    probes = [("RESTORE", f"RESTORE {KEY} x x"), ("SET", f"SET {KEY} 0 EX x")]
    return _missing(target, probes) + missing_for_scan(target)


def has_known_dump_format(source: Server, *, relaxed: bool = False) -> bool:
    """Return whether shardis can read the source's DUMP format, by trying one small key.

    Return True if there is no key to try.
    """
    from persistence.rdb.dump import is_intact

    batches = (batch for db in source.key_counts() for batch in source.scan(db))
    sizes = measure(source, next(filter(None, batches), []))
    keys = sorted(sizes, key=lambda key: sizes[key] or math.inf)
    budget = Budget(source)
    payloads = (source.call("DUMP", key) for key in keys if budget.fits(sizes[key]))
    payload = next(filter(None, payloads), None)
    return payload is None or is_intact(payload.encode(errors="surrogateescape"), relaxed=relaxed)


def _key_probes(server: Server) -> dict[str, str]:
    names = ["TYPE", "PTTL", *(["PEXPIRETIME"] if server.version() >= (7, 0) else [])]
    return {"SCAN": "SCAN 0 COUNT 1", **{name: f"{name} {KEY}" for name in names}}


def _missing(server: Server, probes: Iterable[tuple[str, str]]) -> list[str]:
    return [name for name, line in probes if not _is_allowed(server, line.split())]


def _is_allowed(server: Server, words: list[str]) -> bool:
    error = server.refusal(*words)
    if INVALID_NUMBER in words:
        return any(text in error for text in ("integer", "Invalid master port", "to a master"))
    return not error or error.startswith(HARMLESS)
