"""Compatibility checks before a migration. They change neither server."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from shardctl.doctor import Finding, risk, wrong
from shardctl.figures import parse_fields
from shardctl.migrate_servers import Progress, Server, parse_version
from shardctl.migrate_sync import follows
from shardctl.render import human, number

PAUSES_WRITES: Final = (6, 2)
FENCES_SCRIPTS: Final = (6, 2, 7)
NEWEST: Final = {"redis_version": (8, 8), "valkey_version": (9, 1)}
TYPES: Final = frozenset({"none", "string", "list", "set", "zset", "hash", "stream"})
KEYS_SHOWN_MAX: Final = 5
IMPLIED_RULES: Final = frozenset({"alldbs", "resetchannels", "sanitize-payload"})
"""Defaults that only some versions list."""


def check(source: Server, target: Server, progress: Progress, *, replace: bool) -> list[Finding]:
    """Errors, which rule out a migration, and then risks."""
    found = list(_servers(source, target))
    if not any(one.is_wrong for one in found):
        found += _capacity(source, target, replace=replace)
        found += islice(_types(source, progress), KEYS_SHOWN_MAX)
        found += _clients(source, target)
    return sorted(found, key=lambda finding: not finding.is_wrong)


def _servers(source: Server, target: Server) -> Iterator[Finding]:
    theirs, ours = source.info(), target.info()
    if "shardis_version" not in ours:
        yield wrong(
            f"{target.address} is not shardis.", "Pass the new server as --host and --port."
        )
    if theirs.get("run_id") == ours.get("run_id"):
        yield wrong("The source and the target are the same server.", "Check --from and --port.")
    if theirs.get("role") != "master":
        yield wrong("The source is not a primary.", "Pass the server that takes the writes.")
    if "1" in (theirs.get("cluster_enabled"), ours.get("cluster_enabled")):
        yield wrong("Both servers must be standalone.", "In a cluster, move the slots instead.")
    if source.version() < PAUSES_WRITES:
        yield wrong(
            "The source is older than Redis 6.2, and cannot pause writes for the cutover.",
            "Use REPLICAOF, and stop the writers yourself before REPLICAOF NO ONE.",
        )
    elif source.version() < FENCES_SCRIPTS:
        yield wrong(
            f"Scripts on Redis {theirs['redis_version']} ignore min-replicas-to-write, so they "
            "could still write to the source after the cutover.",
            "Upgrade the source to 6.2.7 or later. Or use REPLICAOF, and stop the writers yourself "
            "before REPLICAOF NO ONE.",
        )
    for field, newest in NEWEST.items():
        if parse_version(theirs.get(field, ""))[:2] > newest:
            yield risk(
                f"Version {theirs[field]} is newer than any that shardis is tested with.",
                "The sync will stop if the RDB format has changed.",
            )
    if ours.get("role") != "master" and not follows(target, source):
        yield wrong("The target replicates another server.", "Run REPLICAOF NO ONE on it first.")


def _capacity(source: Server, target: Server, *, replace: bool) -> Iterator[Finding]:
    keys = sum(target.key_counts().values())
    if keys and not replace and not follows(target, source):
        yield wrong(
            f"The target is not empty (keys: {number(keys)}), and the sync would delete its data.",
            "Use --force to replace it.",
        )
    settings = target.settings("databases", "maxmemory", "save", "appendonly")
    last = max(source.key_counts(), default=0)
    if last >= int(settings["databases"]):
        yield wrong(
            f"The source has keys in database {last}, which the target lacks.",
            f"Restart the target with --databases {last + 1}.",
        )
    used = int(source.info("memory")["used_memory"])
    limit = int(settings["maxmemory"]) or int(target.info("memory")["total_system_memory"])
    if used > limit:
        yield risk(
            f"The source uses {human(used)}, but the target is limited to {human(limit)}.",
            "Give the target more memory, or it may evict keys or reject writes.",
        )
    if not settings["save"] and settings["appendonly"] == "no":
        yield risk(
            "Persistence is disabled on the target.",
            "To keep the data across restarts, run 'shardctl config set appendonly yes'.",
        )


def _types(source: Server, progress: Progress) -> Iterator[Finding]:
    has_modules = any(
        line.startswith("module:") and not line.startswith("module:name=lua,")
        for line in source.call("INFO", "modules").split("\n")
    )
    if source.version() < (8, 0) and not has_modules:
        return
    counts, done = source.key_counts(), 0
    for database in counts:
        for keys in source.scan(database):
            kinds = source.pipeline([("TYPE", key) for key in keys])
            for key, kind in zip(keys, kinds, strict=True):
                if kind not in TYPES:
                    yield wrong(
                        f"Key '{key}' in database {database} has the unsupported type {kind}.",
                        "Delete or convert all keys of this type on the source.",
                    )
            done += len(keys)
            progress("Checking key types", done, sum(counts.values()))


def _clients(source: Server, target: Server) -> Iterator[Finding]:
    used = {
        name.removeprefix("cmdstat_").partition("|")[0].lower()
        for name, line in source.info("commandstats").items()
        if parse_fields(line).get("calls")
    }
    if missing := sorted(used - target.command_names()):
        yield risk(
            f"Clients have used commands that the target lacks: {', '.join(missing).upper()}.",
            "They will fail after the cutover.",
        )
    theirs, ours = _users(source), _users(target)
    if changed := sorted(name for name in theirs.keys() & ours if theirs[name] != ours[name]):
        yield risk(
            f"These users have other passwords or permissions on the target: {', '.join(changed)}.",
            "Access rules are not replicated. Compare ACL LIST on both servers.",
        )
    if users := sorted(theirs.keys() - ours):
        yield risk(
            f"The target lacks these users: {', '.join(users)}.",
            "Users are not replicated. Copy the ACL file, or run ACL SETUSER.",
        )


def _users(server: Server) -> dict[str, set[str]]:
    lines = (line.split(" ") for line in server.call("ACL", "LIST"))
    return {name: {*rules} - IMPLIED_RULES for _, name, *rules in lines}
