"""Checks whether clients are served."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardctl.common import render
from shardctl.common.key_slots import SLOTS
from shardctl.common.render import number
from shardctl.common.replication import STUCK
from shardctl.common.status import parse_indexes, parse_skipped_indexes, process_name
from shardctl.diagnosis.checks.model import (
    Finding,
    Level,
    Limits,
    advice,
    check,
    note,
    ranked,
    risk,
    wrong,
)
from shardctl.diagnosis.checks.reading import Reading, Source, Unread

BUSY: Final = "BUSY "
FULL: Final = "ERR max number of clients"
RESTARTS: Final = Limits(1, 5)
CLIENTS_PERCENT: Final = Limits(80, 95)
CLIENTS_PERCENT_MAX: Final = 90
REJECTED: Final = Limits(1, 10)


@check("script", explains=(BUSY,))
def script(reading: Reading) -> Iterator[Finding]:
    """A script has run past `busy-reply-threshold`"""
    # With several shards, INFO still answers.
    if busy := reading.refusal or reading.info.get("busy_script"):
        yield wrong(
            "A script has run past busy-reply-threshold, and other clients get BUSY.",
            f"Run {'FUNCTION' if 'FUNCTION' in busy else 'SCRIPT'} KILL, or SCRIPT KILL "
            "ROLLBACK if it has written. If both are refused, wait or run SHUTDOWN NOSAVE. The "
            "server log names the script.",
        )


@check("damaged")
def damaged(reading: Reading) -> Iterator[Finding]:
    """A primary has stopped serving because a shard lost its data"""
    replication = reading.status.replication
    if replication.damaged:
        yield wrong(
            f"The server has stopped serving to protect its replicas: {replication.damaged}.",
            "If another server still has the data, make it the primary and point this server to "
            "it. Otherwise run 'shardctl accept-loss' to continue without the lost keys.",
        )


@check("stuck", explains=(STUCK,))
def stuck(reading: Reading) -> Iterator[Finding]:
    """The server refuses `PING` and writes"""
    if not (cause := reading.refusal.removeprefix(STUCK) or reading.status.replication.stuck):
        return
    remedy = (
        "That process keeps failing to start; the server log says why. If a shard cannot load its "
        "files, promote a replica and run REPLICAOF here, or repair the files."
        if cause.endswith(" is down")
        else "It resumes by itself when that process does. Check whether the process is stopped or "
        "blocked on disk I/O, and see the server log."
    )
    yield wrong(f"The server refuses PING and writes: {cause}.", remedy)


@check("processes")
def processes(reading: Reading) -> Iterator[Finding]:
    """A process is busy (warning), or stuck or down (critical)"""
    for one in reading.status.processes:
        name = process_name(one)
        kind = "shard" if one["kind"] == "shard" else "worker"
        if one["state"] == "stuck":
            loses_data = kind == "shard" and not reading.count("aof_enabled")
            yield wrong(
                f"{name} (pid {one['pid']}) is not responding and uses no CPU.",
                f"In case it is stopped, try 'kill -CONT {one['pid']}'. Then check the disk. "
                f"Otherwise kill it to trigger a restart, or set {kind}-stuck-timeout to do so "
                "automatically."
                + " Without the AOF, that loses its writes since the last snapshot."
                * loses_data,
            )
        elif one["state"] == "down" and not (one["pid"] and reading.count("loading_total_bytes")):
            yield wrong(
                f"{name} is down.",
                "It will restart automatically. See the server log for the cause.",
            )
        elif one["state"] == "busy":
            yield note(
                f"{name} has been busy with one task for over a second, so its clients wait.",
                "Once it has finished, 'shardctl slowlog' names a slow command.",
                Level.WARNING,
            )


@check("restarts", limits=RESTARTS)
def restarts(reading: Reading) -> Iterator[Finding]:
    """Process restarts in the last hour"""
    recent = reading.trend.restarts if reading.trend else None
    level = RESTARTS.level(recent or 0)
    restarted = [one for one in reading.status.processes if one.get("restarts")]
    for one in restarted:
        if one["state"] not in ("stuck", "down") or level > Level.ADVICE:
            yield risk(
                f"{process_name(one)} exited unexpectedly and was restarted "
                f"(restarts: {one['restarts']}).",
                "See the server log for the cause and any stack trace.",
                level,
            )
    if restarted and recent is None:
        raise Unread(Source.TREND, "only the dashboard knows those of the last hour")


@check("slots")
def slots(reading: Reading) -> Iterator[Finding]:
    """Some slots have no shard"""
    if reading.status.owned < SLOTS:
        yield wrong(
            f"{SLOTS - reading.status.owned} of {SLOTS} slots are unassigned.",
            "Commands for keys in those slots are rejected. 'shardctl slots' lists the assigned "
            "ones.",
        )


@check("loading")
def loading(reading: Reading) -> Iterator[Finding]:
    """The dataset is loading"""
    if reading.info.get("loading") == "1":
        yield wrong(
            f"The dataset is loading ({reading.info.get('loading_loaded_perc', '0')}%).",
            "Most commands fail with LOADING until it finishes.",
            Level.WARNING,
        )


@check("paused")
def paused(reading: Reading) -> Iterator[Finding]:
    """`CLIENT PAUSE` or `FAILOVER` holds back writes"""
    if (state := reading.info.get("master_failover_state", "no-failover")) != "no-failover":
        yield risk(
            f"FAILOVER holds back all writes until a replica has taken over ({state}).",
            "If that lasts, the replica is stuck or far behind. Run FAILOVER ABORT.",
        )
        return
    if seconds := reading.count("client_pause_seconds"):
        yield risk(
            f"CLIENT PAUSE holds back writes for another {render.duration(seconds)}.",
            "Unless a switch or a migration is in progress, run CLIENT UNPAUSE.",
        )


def _more_clients(reading: Reading) -> str:
    files = "the open file limit ('ulimit -n', or LimitNOFILE in the systemd unit)"
    if not (ceiling := reading.count("maxclients_ceiling")):
        return f"Raise maxclients. If that is refused, raise {files} and restart the server."
    if ceiling > reading.count("maxclients"):
        return f"Raise maxclients, to at most {ceiling}."
    return f"Raise {files}, which allows no more clients, and restart the server."


@check("clients", limits=CLIENTS_PERCENT, explains=(FULL,))
def clients(reading: Reading) -> Iterator[Finding]:
    """Percentage of `maxclients` used"""
    remedy = (
        f"{_more_clients(reading)} Or use connection pooling: 'shardctl clients --sort idle' lists "
        "idle connections."
    )
    percent = reading.percent("connected_clients", "maxclients")
    if reading.refusal:
        yield wrong("The server has reached maxclients, and rejects new connections.", remedy)
    elif percent >= CLIENTS_PERCENT.warning:
        yield (wrong if percent > CLIENTS_PERCENT_MAX else note)(
            f"{number(reading.status.clients)} clients are connected; maxclients is "
            f"{number(reading.count('maxclients'))}.",
            remedy,
            CLIENTS_PERCENT.level(percent),
        )


@check("rejected", limits=REJECTED)
def rejected(reading: Reading) -> Iterator[Finding]:
    """Connections rejected in the last minute"""
    if count := reading.count("rejected_connections"):
        finding = advice(
            f"{number(count)} connections were rejected. Now {number(reading.status.clients)} "
            f"clients are connected; maxclients is {number(reading.count('maxclients'))}.",
            f"{_more_clients(reading)} Or look for a leak with 'shardctl clients'. Protected mode, "
            "a primary-port without a primary and TLS in a memory shortage reject some too.",
        )
        yield from ranked(finding, lambda: REJECTED.level(reading.increase("rejected_connections")))


@check("indexes")
def indexes(reading: Reading) -> Iterator[Finding]:
    """A search index is missing, incomplete or being built"""
    for name, reason in parse_skipped_indexes(reading.info):
        yield wrong(
            f"The search index '{name}' could not be copied from a primary or a file: {reason}.",
            "Its queries fail here. On the primary, drop it with FT.DROPINDEX, and create one "
            "that shardis supports.",
        )
    for index in parse_indexes(reading.info):
        name = index["name"]
        if index.get("out_of_memory"):
            yield wrong(
                f"The build of the search index '{name}' ran out of memory at about "
                f"{index['percent_indexed']}%, so queries that need it fail.",
                "Raising maxmemory starts the build again. Otherwise drop the index with "
                "FT.DROPINDEX, and create one with fewer fields or documents.",
            )
        elif index["percent_indexed"] < 100:
            yield advice(
                f"The search index '{name}' is being built ({index['percent_indexed']}%).",
                "Its queries wait or run slowly until the build finishes.",
            )
        if failures := index["failures"]:
            yield advice(
                f"The search index '{name}' rejected documents (failures: {number(failures)}).",
                "Queries miss a document while one of its values does not fit the schema. "
                "FT.INFO shows the last such key and the reason under 'Index Errors'.",
            )


CHECKS: Final = (
    script,
    damaged,
    stuck,
    processes,
    restarts,
    slots,
    loading,
    paused,
    clients,
    rejected,
    indexes,
)
