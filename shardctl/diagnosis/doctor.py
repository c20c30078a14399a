"""shardctl doctor: lists a server's current and potential problems, with their remedies."""

from __future__ import annotations

import contextlib
import ipaddress
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

import click

from actors.system.footprint import advised_maxmemory, maxmemory_advice, replication_bytes
from shardctl.common import render
from shardctl.common.client import Client, ServerError, Target, config_of
from shardctl.common.key_slots import SLOTS
from shardctl.common.nodes import ClusterStatus, visible_cluster
from shardctl.common.options import DBFILENAME, EXIT_NO, print_json, server_command
from shardctl.common.render import human, number
from shardctl.common.replication import LAG_BYTES_HIGH, LAG_SECONDS_HIGH, STUCK, address
from shardctl.common.status import (
    Status,
    parse_indexes,
    parse_info,
    parse_skipped_indexes,
    process_name,
    status_from,
    with_prefix,
)
from shardctl.diagnosis import worker_skew
from shardctl.diagnosis.cross_shard import SECTIONS, CrossShard
from shardctl.diagnosis.group_advice import advise
from shardctl.diagnosis.size import is_large
from shardctl.monitoring.slowlog import Entry, entries

NEARLY_FULL: Final = 0.9
SLOW_SECONDS: Final = 86400
"""Slow log entries older than this are ignored."""
OUTSIDE_SHARDS: Final = frozenset(
    {"acl", "client", "command", "config", "info", "latency", "slowlog"}
    | {"psync", "replicaof", "slaveof", "sync", "failover", "shardis", "shutdown"}
    | {"save", "bgsave", "bgrewriteaof", "wait", "waitaof"}
)
"""Commands that run in the router or a worker, and so never block a shard."""
BACKUP_AGE_SECONDS_MAX: Final = 60
UNEVEN_FACTOR: Final = 2
UNEVEN_BYTES_MIN: Final = 64 << 20
WASTED_RATIO: Final = 1.5
WASTED_BYTES_MIN: Final = 256 << 20
FIELD_TTL_COMMANDS: Final = ("hexpire", "hexpireat", "hpexpire", "hpexpireat", "hgetex", "hsetex")


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem and its remedy."""

    is_wrong: bool  # a current problem, not just a risk
    what: str
    remedy: str


@dataclass(frozen=True, slots=True)
class Facts:
    """The data that `doctor` collects from a server, as input for all of its checks."""

    status: Status
    info: dict[str, str]
    settings: dict[str, str]
    slow: list[Entry]
    is_public: bool  # clients without a password may use all commands
    now: float
    cluster: ClusterStatus | None = None

    def count(self, name: str) -> int:
        """Return an integer INFO field, or 0 if it is missing."""
        value = self.info.get(name, "")
        return int(value) if value.isdecimal() else 0


def wrong(what: str, remedy: str) -> Finding:
    return Finding(True, what, remedy)


def risk(what: str, remedy: str) -> Finding:
    return Finding(False, what, remedy)


def processes(facts: Facts) -> Iterator[Finding]:
    for one in facts.status.processes:
        name = process_name(one)
        kind = "shard" if one["kind"] == "shard" else "worker"
        if one["state"] == "stuck":
            yield wrong(
                f"{name} (pid {one['pid']}) is not responding and uses no CPU.",
                "It is stopped or blocked on disk I/O. Kill it to trigger a restart, or set "
                f"{kind}-stuck-timeout to do so automatically.",
            )
        elif one["state"] == "down":
            yield wrong(
                f"{name} is down.",
                "It will restart automatically. See the server log for the cause.",
            )
        elif one.get("restarts"):
            yield risk(
                f"{name} exited unexpectedly and was restarted (restarts: {one['restarts']}).",
                "See the server log for the cause and any stack trace.",
            )
    if facts.status.owned < SLOTS:
        yield wrong(
            f"{SLOTS - facts.status.owned} of {SLOTS} slots are unassigned.",
            "Commands for keys in those slots are rejected. 'shardctl slots' lists the assigned "
            "ones.",
        )


def disk(facts: Facts) -> Iterator[Finding]:
    if facts.info.get("loading") == "1":
        yield wrong(
            f"The dataset is loading ({facts.info.get('loading_loaded_perc', '0')}%).",
            "Most commands fail with LOADING until it finishes.",
        )
    for field, what in (
        ("rdb_last_bgsave_status", "The last snapshot could not be saved"),
        ("aof_last_write_status", "The last write to the append-only file failed"),
        ("aof_last_bgrewrite_status", "The last rewrite of the append-only file failed"),
    ):
        if field == "rdb_last_bgsave_status" and "shardis_merged_copy_status" in facts.info:
            yield wrong(
                f"{facts.settings.get('dbfilename', 'dump.rdb')} could not be updated, so a copy "
                "of it is not a current backup.",
                f"See the server log, and check free space in {facts.settings.get('dir')}. If you "
                "do not need that file, run 'shardctl config set rdb-merged-copy no'.",
            )
        elif facts.info.get(field) == "err":
            yield wrong(
                f"{what}; writes may be rejected with MISCONF.",
                "See the server log, and check free space and permissions in "
                f"{facts.settings.get('dir')}.",
            )
    if delays := facts.count("aof_delayed_fsync"):
        yield risk(
            f"A slow disk delayed the AOF fsync {number(delays)} times.",
            "A power failure at such a moment could lose more than a second of writes. Use a "
            "faster or dedicated disk.",
        )
    is_cache = facts.settings.get("maxmemory-policy", "noeviction") != "noeviction"
    if (
        facts.status.keys
        and not is_cache
        and not facts.settings.get("save")
        and facts.settings.get("appendonly") == "no"
        and "shardis_unloaded_data" not in facts.info  # the remedy would overwrite unloaded files
    ):
        yield risk(
            "Persistence is disabled: all data will be lost when the server stops.",
            "To keep the data, run 'shardctl config set appendonly yes', and add that "
            "setting to the config file or command line: a restart ignores the AOF without it.",
        )


def unloaded_data(facts: Facts) -> Iterator[Finding]:
    kind, directory = facts.info.get("shardis_unloaded_data"), facts.settings.get("dir")
    if kind == "rdb":
        yield wrong(
            f"The snapshot in {directory} was not loaded: the server started with appendonly yes.",
            "To load it instead of the current data, run SHUTDOWN NOSAVE, start with --appendonly "
            "no, then run CONFIG SET appendonly yes. Use appendonly yes for all later starts. "
            "After the next save, only its copy in superseded-* is left: see the server log.",
        )
    elif kind == "aof":
        yield wrong(
            f"The AOF in {directory} was not loaded: the server started with appendonly no.",
            "To load it instead of the current data, restart with --appendonly yes. Do not use "
            "CONFIG SET for this: it overwrites the AOF. If the AOF is obsolete, delete it.",
        )


def primary_link(facts: Facts) -> Iterator[Finding]:
    link = facts.status.replication.link
    if link is None:
        return
    what = f"Replication from {address(link)}: {render.link_summary(link).rstrip('.')}."
    if link.state == "stopped":
        yield wrong(
            what,
            "The link is not retried, and this replica cannot be elected. Fix the cause, then run "
            "REPLICAOF again (CLUSTER REPLICATE on a cluster node) for a full sync.",
        )
    elif link.state == "down":
        yield wrong(what, "Reads are stale. Check the primary, the network and masterauth.")
    elif link.state == "syncing":
        yield risk(what, "Do not promote this replica before the sync has finished.")
    elif (link.lag_bytes or 0) >= LAG_BYTES_HIGH:
        yield risk(what, "This replica is falling behind. Look for a busy shard in 'shardctl top'.")


def stuck(cause: str) -> Finding:
    remedy = (
        "That process keeps failing to start; the server log says why. If a shard cannot load its "
        "files, promote a replica and run REPLICAOF here, or repair the files."
        if cause.endswith(" is down")
        else "It resumes by itself when that process does. Check whether the process is stopped or "
        "blocked on disk I/O, and see the server log."
    )
    return wrong(f"The server refuses PING and writes: {cause}.", remedy)


def health(facts: Facts) -> Iterator[Finding]:
    replication = facts.status.replication
    if replication.damaged:
        yield wrong(
            f"The server has stopped serving to protect its replicas: {replication.damaged}.",
            "If another server still has the data, make it the primary and point this server to "
            "it. Otherwise run 'shardctl accept-loss' to continue without the lost keys.",
        )
    if replication.stuck:
        yield stuck(replication.stuck)
    if replication.stalled:
        yield wrong(
            f"Replication has not advanced for {render.duration(replication.stalled_seconds)}: "
            f"{replication.stalled}.",
            "A failover would lose the latest writes. Look for a busy or stuck process with "
            "'shardctl status' on both servers, and check the network.",
        )


def replicas(facts: Facts) -> Iterator[Finding]:
    replication = facts.status.replication
    needed = int(facts.settings.get("min-replicas-to-write", 0))
    good = int(facts.info.get("min_slaves_good_slaves", needed))
    if replication.link is None and good < needed:
        yield wrong(
            f"Writes fail with NOREPLICAS: {good} of {needed} required replicas are up to date.",
            "Bring the replicas back, or lower min-replicas-to-write.",
        )
    if facts.info.get("sync_guarantee") == "inactive":
        yield risk(
            "min-sync-replicas is inactive, so a failover can lose acknowledged writes: "
            f"{facts.info.get('sync_guarantee_reason')}.",
            "It needs three or more sentinel-servers that all set it, and shardis's sentinels, "
            "all newer than 0.3.0. Keep sync-replicas-timeout at most down-after-milliseconds.",
        )
    lost = facts.info.get("lost_replicas", "").split()
    for name in lost:
        yield risk(
            f"Replica {name} has disconnected and is not back online.",
            "Restart or replace it. If you removed it on purpose, run CONFIG RESETSTAT.",
        )
    if (missing := facts.count("missing_replicas")) > len(lost):
        yield risk(
            f"This primary is missing {missing} of the replicas in sentinel-servers.",
            "'shardctl status' lists the connected ones. Restart or replace the others, or remove "
            "them from sentinel-servers and restart the servers.",
        )
    for one in replication.replicas:
        behind, silent = one.lag_bytes or 0, one.lag_seconds or 0
        if one.state != "online":
            yield risk(
                f"Replica {address(one)} is in a full sync ({one.state}).",
                "If this recurs, check the replica's log for an unsupported RDB version."
                if _uses_field_ttls(facts)
                else "If this recurs, raise repl-backlog-size and the replica output buffer limit.",
            )
        elif behind >= LAG_BYTES_HIGH or silent >= LAG_SECONDS_HIGH:
            yield risk(
                f"Replica {address(one)} is {human(behind)} behind, and last acknowledged "
                f"{render.duration(silent)} ago.",
                "A failover to it would lose those writes. Check its load and the network.",
            )
    is_volatile = not facts.settings.get("save") and facts.settings.get("appendonly") == "no"
    if replication.link is None and replication.replicas and is_volatile:
        yield risk(
            "This primary has no persistence. If it restarts empty, it empties its replicas too.",
            "Enable the AOF with CONFIG SET and in the config file, or do not restart the server "
            "automatically.",
        )


def shared_config(facts: Facts) -> Iterator[Finding]:
    for text in with_prefix(facts.info, "shared_config_drift").values():
        if " differs in " in text:
            remedy = (
                "A failover would change this. Set it once on any member, with CONFIG SET, ACL "
                "SETUSER, ACL DELUSER or ACL LOAD, or give every member the same edit and restart "
                "it. Set a local directive on each member."
            )
        else:
            remedy = (
                "Check that all members are up and newer than 0.3.0, that masteruser may run "
                "INFO and SHARDIS SHARE, and see their logs. They catch up by themselves."
            )
        yield risk(f"The group's configuration has drifted: {text}.", remedy)
    if users := facts.info.get("shared_config_stale_file"):
        yield risk(
            f"When this member last read its files, they had a revoked password for {users}.",
            "It is ignored, unless all members lose their data directories. Run CONFIG REWRITE or "
            "ACL SAVE, or edit the files, which clears this warning at the next start.",
        )


def continuous_backup(facts: Facts) -> Iterator[Finding]:
    age = facts.status.replication.backup_age_seconds or 0
    if age > BACKUP_AGE_SECONDS_MAX:
        yield risk(
            f"The continuous backup is {render.duration(age)} behind.",
            "The follower is connected. Its log says if the store is unreachable or a snapshot is "
            "in progress."
            if facts.count("backup_followers")
            else "No follower is connected. See its log, and restart 'shardctl backup --follow' if "
            "it has stopped.",
        )


def _uses_field_ttls(facts: Facts) -> bool:
    """Return whether the server seems to use hash field TTLs.

    This relies on command stats and `expired_subkeys`, because INFO does not count the fields that
    have a TTL.
    """
    used = (facts.status.commands.get(name, {}) for name in FIELD_TTL_COMMANDS)
    return bool(facts.count("expired_subkeys")) or any(
        one.get("calls", 0) > one.get("failed_calls", 0) for one in used
    )


def field_ttls(facts: Facts) -> Iterator[Finding]:
    # Count past full syncs too: a replica that rejects the RDB is not listed between attempts.
    is_replicated = facts.status.replication.replicas or facts.count("sync_full")
    if is_replicated and _uses_field_ttls(facts):
        yield risk(
            "Hash field TTLs are in use, and replicas may not support them. Redis 7.2 skips these "
            "writes, and both it and Valkey fail every full sync on RDB version 12.",
            "Use only shardis or Redis 8 replicas. Otherwise stop using HEXPIRE, HSETEX and "
            "HGETEX, remove the TTLs with HPERSIST, and force a full sync.",
        )


def cluster_nodes(facts: Facts) -> Iterator[Finding]:
    if facts.cluster is None:
        return
    if facts.cluster.state != "ok":
        yield wrong(
            f"{facts.cluster.summary}.",
            "Commands fail with CLUSTERDOWN. Restart the failed nodes, and assign any free slots.",
        )
    for node in facts.cluster.nodes:
        if node.health != "online":
            found = wrong if node.slots else risk
            yield found(
                f"Cluster node {node.address} is not online ({node.health}).",
                "Check the node and its bus port. If it is gone for good, use CLUSTER FORGET.",
            )
        elif node.open_slots:
            yield risk(
                f"Slot {node.open_slots[0]} is being migrated to or from this node.",
                "If no resharding is running, finish it with 'redis-cli --cluster fix'.",
            )


def memory(facts: Facts) -> Iterator[Finding]:
    used, limit = facts.status.used_memory, facts.status.maxmemory
    there = facts.count("total_system_memory")
    policy = facts.settings.get("maxmemory-policy", "noeviction")
    if limit and policy == "noeviction" and used > limit * NEARLY_FULL:
        found = wrong if used >= limit else risk
        yield found(
            f"Memory use is {human(used)} of {human(limit)} (maxmemory). Writes are rejected at "
            "the limit.",
            "Raise maxmemory, set TTLs, or choose a maxmemory-policy that evicts. 'shardctl "
            "bigkeys' lists the largest keys.",
        )
    elif limit and used >= limit * NEARLY_FULL and "errorstat_OOM" in facts.info:
        yield wrong(
            f"Writes were rejected: memory use is {human(used)} of {human(limit)} (maxmemory), "
            f"and {policy} found nothing to evict.",
            "Raise maxmemory or use an allkeys-* policy. The volatile-* policies only evict keys "
            "with a TTL.",
        )
    counts = len(facts.status.workers), len(facts.status.shards), replication_bytes(facts.settings)
    if there and not limit and used > advised_maxmemory(there, *counts) / 2:
        yield risk(
            f"The dataset uses {human(used)} of {human(there)} available, and maxmemory is not "
            "set.",
            "The kernel will kill a process if memory runs out. "
            + maxmemory_advice(there, *counts),
        )
    ratio = float(facts.info.get("mem_fragmentation_ratio") or 1)
    if ratio > WASTED_RATIO and facts.count("mem_fragmentation_bytes") > WASTED_BYTES_MIN:
        yield risk(
            f"Memory is fragmented: resident memory is {ratio:.1f} times the dataset size.",
            "Run MEMORY PURGE to return freed memory to the OS.",
        )
    sizes = [shard["used_memory"] for shard in facts.status.shards]
    largest, mean = max(sizes, default=0), sum(sizes) / max(len(sizes), 1)
    if len(sizes) > 1 and largest > max(UNEVEN_BYTES_MIN, mean * UNEVEN_FACTOR):
        yield risk(
            f"Shard {sizes.index(largest)} holds {largest / mean:.1f} times as much data as the "
            "average shard.",
            "Look for large keys with 'shardctl bigkeys', or for many keys that share a hash tag.",
        )


def search_indexes(facts: Facts) -> Iterator[Finding]:
    for name, reason in parse_skipped_indexes(facts.info):
        yield wrong(
            f"The search index '{name}' could not be copied from a primary or a file: {reason}.",
            "Its queries fail here. On the primary, drop it with FT.DROPINDEX, and create one "
            "that shardis supports.",
        )
    for index in parse_indexes(facts.info):
        name = index["name"]
        if index.get("out_of_memory"):
            yield wrong(
                f"The build of the search index '{name}' ran out of memory at about "
                f"{index['percent_indexed']}%, so queries that need it fail.",
                "Raising maxmemory starts the build again. Otherwise drop the index with "
                "FT.DROPINDEX, and create one with fewer fields or documents.",
            )
        elif index["percent_indexed"] < 100:
            yield risk(
                f"The search index '{name}' is being built ({index['percent_indexed']}%).",
                "Its queries wait or run slowly until the build finishes.",
            )
        if failures := index["failures"]:
            yield risk(
                f"The search index '{name}' rejected documents (failures: {number(failures)}).",
                "Queries miss a document while one of its values does not fit the schema. "
                "FT.INFO shows the last such key and the reason under 'Index Errors'.",
            )


def clients(facts: Facts) -> Iterator[Finding]:
    limit = facts.count("maxclients")
    if limit and facts.status.clients > limit * NEARLY_FULL:
        yield wrong(
            f"{number(facts.status.clients)} clients are connected; maxclients is {number(limit)}.",
            "Raise maxclients or use connection pooling. 'shardctl clients --sort idle' lists "
            "idle connections.",
        )
    elif facts.count("rejected_connections"):
        yield risk(
            f"{number(facts.count('rejected_connections'))} connections were rejected because "
            f"maxclients ({number(limit)}) or the open file limit was reached.",
            "Raise maxclients and the open file limit.",
        )


def commands(facts: Facts) -> Iterator[Finding]:
    recent = [
        entry
        for entry in facts.slow
        if entry.time > facts.now - SLOW_SECONDS and entry.words[0].lower() not in OUTSIDE_SHARDS
    ]
    if recent:
        worst = max(recent, key=lambda entry: entry.microseconds)
        were = "1 command was" if len(recent) == 1 else f"{len(recent)} commands were"
        yield risk(
            f"{were} slow in the last day; the slowest took "
            f"{worst.microseconds / 1000:,.0f} ms ({worst.words[0].upper()}).",
            "A slow command blocks all other clients of its shard. See 'shardctl slowlog'.",
        )


def scripts(facts: Facts) -> Iterator[Finding]:
    has_scripts = any(name.startswith(("cmdstat_eval", "cmdstat_fcall")) for name in facts.info)
    if has_scripts and facts.settings.get("script-time-limit") == "0":
        yield risk(
            "Clients run scripts, and a runaway script would block the server indefinitely.",
            "Set script-time-limit far above your slowest script, for example to 60000. That "
            "also lets SCRIPT KILL ROLLBACK stop a script sooner.",
        )
    if stopped := facts.count("stopped_scripts"):
        yield risk(
            f"Scripts were stopped and rolled back (stopped_scripts: {number(stopped)}).",
            "The server log names them. A script that clears a backlog fails again on every "
            "retry: raise script-time-limit until it has finished once.",
        )


def series_rules(facts: Facts) -> Iterator[Finding]:
    is_split = len(facts.status.shards) > 1 and facts.info.get("cluster_member") != "server"
    if is_split and facts.count("shardis_series_rules"):
        yield risk(
            "Time series have compaction rules on a server with several shards. A write that "
            "closes a bucket costs 10 to over 100 times as much as on one shard.",
            "Keep series and their rollups on a server with one shard (CONFIG SET shards 1). A "
            "hash tag alone does not help. Otherwise send samples by TS.MADD, or in pipelines "
            "without MULTI and other commands.",
        )


def connection_spread(facts: Facts) -> Iterator[Finding]:
    if skew := worker_skew.find(facts.status):
        yield risk(f"{skew.describe()}.", worker_skew.ADVICE)


def shape(facts: Facts) -> Iterator[Finding]:
    if failure := facts.info.get("shape_failure"):
        yield risk(
            f"An automatic resize did not finish: {failure}.",
            "No data is lost, and the server tries again if the load calls for it. Remove the "
            "cause, or keep the current count with 'shardctl config set shards "
            f"{len(facts.status.shards)}'.",
        )
    if seconds := facts.count("shape_hold_seconds"):
        yield risk(
            f"After a merge, 'shards auto' holds back a split for {seconds // 60 + 1} min.",
            "'shardctl status' says why. To end the wait, run 'shardctl config set shards auto'.",
        )
    if facts.count("shape_stuck"):
        yield risk(
            "The shards cost more than they gain, but 'shards auto' could not merge them.",
            "The server log says why. Remove the cause, add the key groups that the notes suggest, "
            "which restarts the server, or give related keys a hash tag.",
        )


def size_note(facts: Facts) -> str:
    """Return advice for a large dataset on the single shard of `shards auto`, or ""."""
    status, most = facts.status, facts.count("shape_max")
    is_persistent = facts.settings.get("save") or facts.settings.get("appendonly") == "yes"
    is_single = facts.info.get("shape_mode") == "auto" and len(status.shards) == 1 < most
    if not (is_single and is_persistent and is_large(status.keys, status.used_memory)):
        return ""
    return (
        f"With 'shards {most}', this dataset would save and load faster. Scripts and transactions "
        "whose keys span shards would be slower; 'shardctl assess' measures their share."
    )


def access(facts: Facts) -> Iterator[Finding]:
    if not facts.is_public or not _is_open(facts.settings):
        return
    what = "Anyone who can reach this host can read and modify all data: no password is required."
    if facts.settings.get("enable-debug-command") == "yes":
        what += " DEBUG is enabled too."
    yield wrong(
        what,
        "Set requirepass, configure ACL users, or listen on loopback only (bind 127.0.0.1 -::1).",
    )


def _is_public(user: Any) -> bool:
    """Return whether an ACL GETUSER reply shows an enabled user with nopass and +@all."""
    facts = dict(zip(user[::2], user[1::2], strict=False)) if isinstance(user, list) else {}
    flags = facts.get("flags") or ()
    return "on" in flags and "nopass" in flags and "+@all" in str(facts.get("commands")).split()


def _is_open(settings: dict[str, str]) -> bool:
    """Return whether the server's non-TLS port accepts clients from other machines."""
    if settings.get("protected-mode") != "no" or settings.get("port") == "0":
        return False
    return not all(map(_is_loopback, settings.get("bind", "").split() or ["*"]))


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address.lstrip("-")).is_loopback
    except ValueError:  # a hostname, or "*"
        return address.lstrip("-") == "localhost"


def machine(facts: Facts) -> Iterator[Finding]:
    """Check the kernel settings, if the server runs on this machine."""
    process = str(facts.status.process_id)
    try:
        is_here = Path("/proc", process, "comm").read_text().startswith("shardis")
    except OSError:
        is_here = False
    if not is_here:
        return
    from router.common.system import Machine, warnings
    from router.config import BY_NAME

    settings: dict[str, Any] = {
        **facts.settings,
        "memory-limit": facts.count("total_system_memory"),
        "primary-port": int(facts.settings.get("primary-port", 0)),
    }
    for name in ("maxclients", "maxmemory", "tcp-backlog", "shards", "io-workers", "port"):
        settings[name] = int(facts.settings[name])
    for name in ("tls-port", "bind", "cluster-enabled", "ignore-warnings"):
        directive = BY_NAME[name]
        words = facts.settings[name].split() if directive.kind.several else [facts.settings[name]]
        settings[name] = directive.kind.parse(words, None)
    for _, text in warnings(settings, Machine(process=process)):
        what, _, remedy = text.partition(". ")
        yield risk(f"{what}.", remedy)


def data_files(facts: Facts) -> Iterator[Finding]:
    """Check that the server could restart from its files, if it runs on this machine."""
    directory, aof = Path(facts.settings.get("dir", "")), facts.settings.get("appendonly") == "yes"
    busy = ("loading", "aof_rewrite_in_progress", "aof_rewrite_scheduled")
    working = Path("/proc", str(facts.status.process_id), "cwd")
    with contextlib.suppress(OSError):  # the server is remote, or runs as another user
        if any(map(facts.count, busy)) or working.readlink() != directory:
            return
        from persistence.directory import Names
        from shardctl.storage.data_check import problems

        # A save may be replacing the files, so report problems only if two checks agree.
        first, second = (problems(directory, Names.of(facts.settings), aof=aof) for _ in range(2))
        remedy = f"Run {'BGREWRITEAOF' if aof else 'BGSAVE'} to write new files before a restart."
        for is_fatal, text in first if first == second else ():
            yield Finding(
                is_fatal, f"{text}.", remedy if is_fatal else "This affects the next start."
            )


def examine_directory(directory: Path, dbfilename: str) -> list[Finding]:
    """Check the snapshot and the AOF of a stopped server or a backup. Raises OSError."""
    from persistence.aof.log_layout import place_of
    from persistence.aof.stored import AofName, stored_names
    from persistence.directory import Names
    from persistence.files.layout import LayoutError
    from shardctl.storage.data_check import problems

    aofs = stored_names(directory)
    with contextlib.suppress(LayoutError):  # `problems` reports it
        aofs = stored_names(place_of(directory))
    checks = [("no", Names(dbfilename))]
    checks += [("yes", Names(dbfilename, *name)) for name in aofs or [AofName()]]
    return [
        Finding(is_fatal, f"{text}.", f"This affects a start with 'appendonly {setting}'.")
        for setting, names in checks
        for is_fatal, text in problems(directory, names, aof=setting == "yes", is_stopped=True)
    ]


CHECKS: Final[tuple[Callable[[Facts], Iterator[Finding]], ...]] = (
    health,
    processes,
    unloaded_data,
    data_files,
    disk,
    primary_link,
    field_ttls,
    replicas,
    shared_config,
    continuous_backup,
    cluster_nodes,
    memory,
    search_indexes,
    clients,
    connection_spread,
    shape,
    access,
    commands,
    scripts,
    series_rules,
    machine,
)


def examine(client: Client) -> tuple[Facts, list[Finding]]:
    """Run all checks, and return the collected facts and the findings, errors first.

    Raises ServerError, OSError.
    """
    text = str(client.call("INFO", "everything"))
    facts = Facts(
        status_from(text),
        parse_info(text),
        config_of(client, "*"),
        entries(client, -1),
        _is_public(client.call("ACL", "GETUSER", "default")),
        time.time(),
        visible_cluster(client),
    )
    found = [finding for check in CHECKS for finding in check(facts)]
    return facts, sorted(found, key=lambda finding: not finding.is_wrong)


def _examine_server(target: Target) -> tuple[str, list[Finding], str, str]:
    """Run all checks on a running server, and return (title, findings, INFO text, size note).

    The INFO text has the stats on cross-shard commands. It is "" if the server is stuck.
    """
    with Client(target) as client:
        try:
            facts, found = examine(client)
        except ServerError as error:
            if not str(error).startswith(STUCK):
                raise
            found = [stuck(str(error).removeprefix(STUCK))]
            return "The server cannot be examined.", found, "", ""
        text = str(client.call("INFO", "cluster", *SECTIONS))
    return render.title(target, facts.status), found, text, size_note(facts)


def show_findings(findings: list[Finding]) -> None:
    for one in findings:
        label, colour = ("error", "red") if one.is_wrong else ("risk", "yellow")
        click.secho(f"{label:7}", nl=False, fg=colour)
        click.echo(render.wrapped(one.what, 7))
        click.echo(" " * 7 + render.wrapped(one.remedy, 7) + "\n")


@click.command()
@click.option("--strict", is_flag=True, help="Exit with 1 for risks as well as errors.")
@click.option(
    "--data",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Instead, check the files of this stopped server or backup. Reads them in full.",
)
@DBFILENAME
@server_command
def doctor(target: Target, as_json: bool, strict: bool, data: Path | None, dbfilename: str) -> None:
    """Check a server for problems and risks, and suggest fixes.

    Exits with 1 if it finds a problem. On the server's host it also checks kernel settings and
    the data files.
    """
    if data is None:
        title, found, text, note = _examine_server(target)
    else:
        if not as_json:
            click.echo("Reading the data files. This takes as long as a load on one CPU.", err=True)
        title, found, text, note = str(data), examine_directory(data, dbfilename), "", ""
    cross_shard, advice = CrossShard.from_info(text), advise(target, text)
    if as_json:
        print_json(
            {
                "findings": [asdict(one) for one in found],
                "cross_shard": asdict(cross_shard),
                "key_groups": [asdict(one) for one in advice],
            }
        )
    else:
        click.echo(f"{title}\n")
        show_findings(found)
        if note:
            click.echo(f"note   {render.wrapped(note, 7)}\n")
        if cross_shard.commands:
            click.echo(f"note   {render.wrapped(cross_shard.describe(), 7)}\n")
        for one in advice:
            click.echo(f"note   {render.wrapped(one.describe(), 7)}")
            click.echo(f"           {one.rule}\n       Apply it with: {one.command}\n")
        if not found:
            click.echo("No problems found.")
        if data is not None:
            click.echo("Commands in the AOF are checked for their format only, and not replayed.")
    is_bad = any(one.is_wrong for one in found) or (strict and bool(found))
    click.get_current_context().exit(EXIT_NO if is_bad else 0)
