"""Checks that the source and target of a migration are compatible, without changing either."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from protocol.introspection.unsupported import data_type
from protocol.settings.eviction import NO_EVICTION
from protocol.version import TOO_OLD, runs_old_release
from shardctl.common.render import number
from shardctl.common.status import parse_commands
from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.migrate import group, inexact_writes, probes, surprises
from shardctl.migrate import search as migrate_search
from shardctl.migrate.aliases import alias_findings
from shardctl.migrate.cutover import FENCE, MIN_REPLICAS, undo_command, unfenced
from shardctl.migrate.functions import libraries
from shardctl.migrate.key_types import may_have_other_types, unsupported_keys
from shardctl.migrate.record import Record
from shardctl.migrate.role import obstacle
from shardctl.migrate.servers import MigrationError, Pacer, Progress, Server, parse_version
from shardctl.migrate.topology import Topology

PAUSES_WRITES: Final = (6, 2)
FENCES_SCRIPTS: Final = (6, 2, 7)
NEWEST: Final = {"redis_version": (8, 12), "valkey_version": (9, 2)}
"""The newest releases whose RDB formats shardis knows."""
REPLICATED_AS_OTHERS: Final = frozenset({"himport|set"})
"""Write commands that shardis lacks, but that replicas receive as commands that it has."""
KEYS_SHOWN_MAX: Final = 5
IMPLIED_RULES: Final = frozenset({"alldbs", "resetchannels", "sanitize-payload"})
"""Default ACL rules that only some versions show in ACL LIST. Comparisons ignore them."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The planned migration that the preflight checks examine."""

    topology: Topology
    sources: Sequence[Server]  # the primaries
    standbys: Sequence[Server]
    target: Server
    is_scan: bool
    relay_host: str
    is_relay_chosen: bool  # the operator passed --relay-host
    replace: bool
    earlier: Record | None  # of the last migration into the target
    resumes: bool  # the target has an unfinished copy of this source
    pacer: Pacer
    search: migrate_search.SearchOptions
    skips_types: bool = False
    trusted: frozenset[str] = frozenset()  # from --trust-command
    may_copy_config: bool = True


def check(plan: Plan, progress: Progress) -> list[Finding]:
    """Run all checks. Return the errors, which rule out a migration, and then the risks."""
    found = [one for source in plan.sources for one in _servers(source, plan)]
    if not any(one.is_wrong for one in found):
        found += _changed_source(plan)
        found += _commands(plan)
    if not any(one.is_wrong for one in found):
        found += _functions(plan)
        found += _target_functions(plan)
        found += migrate_search.findings(plan.sources[0], plan.search)
        found += alias_findings(plan.sources[0], plan.search)
        found += _target_indexes(plan)
        if not plan.is_scan:
            found += inexact_writes.findings(plan.sources, plan.trusted)
        found += _relay(plan)
        found += _capacity(plan)
        found += islice(_types(plan, progress), KEYS_SHOWN_MAX)
        found += _link_breakers(plan)
        found += _protected_keys(plan)
        found += _clients(plan.sources, plan.target)
        found += surprises.findings(plan.sources, plan.target)
    return sorted(dict.fromkeys(found), key=lambda finding: not finding.is_wrong)


def _servers(source: Server, plan: Plan) -> Iterator[Finding]:
    target = plan.target
    theirs, ours = source.info(), target.info()
    if "shardis_version" not in ours:
        yield wrong(
            f"{target.address} is not shardis.", "Pass the new server as --host and --port."
        )
    if runs_old_release(ours):
        yield wrong(f"{target.address} {TOO_OLD}.", "Or start a new target.")
    if theirs.get("run_id") == ours.get("run_id"):
        yield wrong("The source and the target are the same server.", "Check --from and --port.")
    if theirs.get("role") != "master":
        yield wrong("The source is not a primary.", "Pass the server that takes the writes.")
    if FENCE[MIN_REPLICAS] in (source.optional("CONFIG", "GET", MIN_REPLICAS) or ()):
        yield risk(
            "The source rejects writes, as after an earlier cutover, so its data may be stale.",
            "If clients already write to the target, --force would erase those writes. "
            f"To go back, run {undo_command(unfenced(source, plan.earlier))} on the source.",
        )
    if ours.get("cluster_enabled") == "1":
        yield wrong(
            "The target must be standalone.",
            "Start it with cluster-enabled no. To join a cluster, move the slots instead.",
        )
    if not plan.is_scan:
        yield from _fence(source, theirs.get("redis_version", ""))
    if not plan.is_scan and group.has_sentinels(source):
        yield risk(
            "Sentinel monitors the source, so shardctl relays it, which hides the target from the "
            "sentinels. A failover after the cutover would make the source accept writes again.",
            "Leave the sentinels running until your clients use the target, and then stop them.",
        )
    for field, newest in NEWEST.items():
        if parse_version(theirs.get(field, ""))[:2] > newest:
            yield risk(
                f"Version {theirs[field]} is newer than any that shardis is tested with.",
                "If the sync stops at a newer RDB version, set rdb-version-check relaxed on the "
                "target.",
            )
    if group.has_sentinels(target):
        yield from group.findings(target, is_scan=plan.is_scan)
    elif ours.get("role") != "master" and plan.is_scan:
        yield wrong("The target is a replica.", "Run REPLICAOF NO ONE on it first.")
    elif ours.get("role") != "master" and not (
        _may_replace(plan) and plan.earlier and plan.earlier.has_copy_on(target)
    ):
        yield wrong("The target replicates another server.", "Run REPLICAOF NO ONE on it first.")


def _changed_source(plan: Plan) -> Iterator[Finding]:
    if not (plan.resumes and plan.earlier):
        return
    if (change := plan.earlier.change_in(plan.sources, plan.target)) and plan.replace:
        yield risk(change, "Because of --force, the source's data will replace the copy.")
    elif change:
        yield wrong(
            f"{change} The source may have lost data.",
            "To keep the copy and end the migration, run SHARDIS MIGRATE-FROM RESET on the target. "
            "To replace the copy, pass --force.",
        )


def _fence(source: Server, version: str) -> Iterator[Finding]:
    if source.version() < PAUSES_WRITES:
        yield wrong(
            "The source is older than Redis 6.2, and cannot pause writes for the cutover.",
            "Use --mode scan. Or use REPLICAOF, and stop the writers yourself before REPLICAOF NO "
            "ONE.",
        )
    elif source.version() < FENCES_SCRIPTS:
        yield wrong(
            f"Scripts on Redis {version} ignore min-replicas-to-write, so they "
            "could still write to the source after the cutover.",
            "Upgrade the source to 6.2.7 or later, or use --mode scan.",
        )


def _commands(plan: Plan) -> Iterator[Finding]:
    modes = {"replica": probes.missing_for_replication, "scan": probes.missing_for_scan}
    mode, other = ("scan", "replica") if plan.is_scan else ("replica", "scan")
    lacking = [(source, modes[mode](source)) for source in plan.sources]
    if not plan.is_scan:
        lacking += [(standby, probes.missing_for_fence(standby)) for standby in plan.standbys]
    for source, missing in lacking:
        if missing:
            is_other_possible = not any(map(modes[other], plan.sources))
            yield wrong(
                f"Source {source.address} does not allow {', '.join(missing)}, which --mode {mode} "
                "needs.",
                "Allow these commands"
                + (f", or use --mode {other}." if is_other_possible else "."),
            )
            return
    if missing := probes.missing_on_target(plan.target, is_scan=plan.is_scan):
        error = plan.target.refusal("SET", probes.KEY, "0", "EX", probes.INVALID_NUMBER)
        is_unwritable = plan.is_scan and error.startswith(("OOM", "MISCONF", "NOREPLICAS"))
        advice = f"It rejects writes: {error}" if is_unwritable else "Use an admin --user."
        yield wrong(f"The target does not allow {', '.join(missing)}.", advice)
    if not group.has_sentinels(plan.target) and (problem := obstacle(plan.target)):
        yield wrong(f"{problem}.", "Remove it, restart the target, and migrate with --force.")
    check = plan.target.optional("CONFIG", "GET", "rdb-version-check") or [""]
    if plan.is_scan and not all(
        probes.has_known_dump_format(one, relaxed=check[-1] == "relaxed") for one in plan.sources
    ):
        yield wrong(
            "The source's DUMP payloads are in a format that shardis cannot read.",
            "Only Redis, Valkey and services that use their RDB format can be migrated. For a "
            "newer version of it, set rdb-version-check relaxed on the target.",
        )


def _functions(plan: Plan) -> Iterator[Finding]:
    try:
        if (plan.is_scan or plan.relay_host) and libraries(plan.sources) is None:
            yield risk(
                "The source does not allow FUNCTION LIST, so function libraries may be missing.",
                "If you use functions, load them on the target yourself.",
            )
    except MigrationError as error:
        yield wrong("The function libraries cannot be copied.", str(error))


def _may_replace(plan: Plan) -> bool:
    return plan.replace or plan.resumes


def _target_functions(plan: Plan) -> Iterator[Finding]:
    if _may_replace(plan):
        return
    ours = libraries([plan.target])
    if ours is None:
        yield risk(
            "The target does not allow FUNCTION LIST, and the sync replaces its libraries.",
            "If it has any that you need, save them with FUNCTION DUMP first.",
        )
    if not ours:
        return
    try:
        theirs = libraries(plan.sources)
    except MigrationError:  # _functions reports it
        return
    if theirs is None and plan.is_scan:  # the target keeps its own libraries
        return
    if lost := sorted(name for name, code in ours.items() if (theirs or {}).get(name) != code):
        yield wrong(
            f"The sync would delete or replace the target's function libraries: {', '.join(lost)}.",
            "Use --force to replace them.",
        )


def _target_indexes(plan: Plan) -> Iterator[Finding]:
    if _may_replace(plan):
        return
    recreated = set(plan.sources[0].optional("FT._LIST") or ()) - plan.search.skipped_indexes
    if lost := sorted(set(plan.target.optional("FT._LIST") or ()) - recreated):
        yield wrong(
            f"The sync would delete the target's search indexes: {', '.join(lost)}.",
            "Use --force, and create them again after the migration.",
        )


def _relay(plan: Plan) -> Iterator[Finding]:
    if not plan.relay_host:
        return
    if plan.topology.offline:
        yield risk(
            f"These nodes of the source are offline: {', '.join(plan.topology.offline)}.",
            "The cutover cannot make them reject writes. Do not start them again afterwards.",
        )
    if (plan.sources[0].address.tls or plan.target.address.tls) and not plan.target.is_local:
        problem = (
            f"The data would go from this machine ({plan.relay_host}) to the target without TLS."
        )
        advice = "Run shardctl on the target's machine, or use --mode scan."
        if plan.is_relay_chosen:
            yield risk(problem, advice)
        else:
            yield wrong(problem, f"{advice} If you trust the network, pass --relay-host.")


def _capacity(plan: Plan) -> Iterator[Finding]:
    sources, target = plan.sources, plan.target
    keys = sum(target.key_counts().values())
    if keys and not _may_replace(plan):
        is_live = plan.earlier is not None and plan.earlier.phase != "copying"
        yield wrong(
            f"The target is not empty (keys: {number(keys)}), and the sync would delete its data.",
            "An earlier migration has reached its cutover, so clients may be using it. " * is_live
            + "Use --force to replace it.",
        )
    settings = target.settings("databases", "save", "appendonly")
    last = max((database for source in sources for database in source.key_counts()), default=0)
    if last >= int(settings["databases"]):
        yield wrong(
            f"The source has keys in database {last}, which the target lacks.",
            f"Restart the target with --databases {last + 1}.",
        )
    if not settings["save"] and settings["appendonly"] == "no":
        yield risk(
            "Persistence is disabled on the target.",
            "To keep the data across restarts, run 'shardctl config set appendonly yes', and add "
            "that setting to its config file or command line.",
        )


def _types(plan: Plan, progress: Progress) -> Iterator[Finding]:
    if plan.resumes if plan.is_scan else not any(map(may_have_other_types, plan.sources)):
        return
    counts = [source.key_counts() for source in plan.sources]
    done, total = 0, sum(sum(node.values()) for node in counts)
    for source, databases in zip(plan.sources, counts, strict=True):
        for database in databases:
            for keys in source.scan(database, plan.pacer):
                for key, kind in unsupported_keys(source, keys).items():
                    problem = f"Key '{key}' in database {database} has the unsupported type {kind}."
                    if plan.skips_types:
                        yield risk(problem, "All keys of this type will be left out.")
                    else:
                        yield wrong(
                            problem,
                            "Delete or convert all keys of this type on the source, or pass "
                            "--skip-unsupported to leave them out.",
                        )
                done += len(keys)
                progress("Checking key types", done, total)


def _link_breakers(plan: Plan) -> Iterator[Finding]:
    """Name the write commands that the source's clients have used, and the target cannot replay."""
    if plan.is_scan:
        return
    known = plan.target.command_names()
    used: set[str] = set()
    for source in plan.sources:
        stats = parse_commands(source.optional_info("commandstats"))
        used |= {name.lower() for name, one in stats.items() if one.get("calls")} & {
            name.lower() for name in source.write_commands()
        }
    missing = {name for name in used - REPLICATED_AS_OTHERS if name.partition("|")[0] not in known}
    if plan.skips_types:
        missing = {name for name in missing if not data_type(name)}
    if missing:
        names = ", ".join(sorted(missing)).upper().replace("|", " ")
        yield risk(
            f"Clients have used write commands that would stop the replication link: {names}.",
            "Have them avoid these until the cutover, or use --mode scan.",
        )


def _protected_keys(plan: Plan) -> Iterator[Finding]:
    keys = sum(int(one.optional_info("stats").get("blessed_keys", 0)) for one in plan.sources)
    if not keys:
        return
    # The source's policy may be copied after the keys, when the target cannot refuse them.
    servers = plan.target, *(plan.sources if plan.may_copy_config else ())
    infos = [one.optional_info("memory") for one in servers]
    policies = {info.get("maxmemory_policy", NO_EVICTION) for info in infos}
    if plan.is_scan:  # DUMP drops the flag, so the target cannot keep it out of a cache database
        policies.add(infos[0].get("eviction_policy", NO_EVICTION))
    is_accepted = "yes" in (plan.target.optional("CONFIG", "GET", "drop-bless-flags") or ())
    yield (risk if is_accepted or policies == {NO_EVICTION} else wrong)(
        f"BLESS protects {number(keys)} keys from eviction, but not on the target.",
        "List them with BLESS SCAN. If the policy may evict them, set drop-bless-flags yes on the "
        "target.",
    )


def _clients(sources: Sequence[Server], target: Server) -> Iterator[Finding]:
    used = {
        name.partition("|")[0].lower()
        for source in sources
        for name, stats in parse_commands(source.optional_info("commandstats")).items()
        if stats.get("calls")
    }
    if missing := sorted(used - target.command_names()):
        yield risk(
            f"Clients have used commands that the target lacks: {', '.join(missing).upper()}.",
            "They will fail after the cutover.",
        )
    theirs, ours = _users(sources[0]), _users(target)
    if not theirs or not ours:
        yield risk(
            f"Users were not compared: the {'target' if theirs else 'source'} refuses ACL LIST.",
            "Users are not replicated. Make sure that your clients can log in to the target.",
        )
        return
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
    lines = (line.split(" ") for line in server.optional("ACL", "LIST") or ())
    return {name: {*rules} - IMPLIED_RULES for _, name, *rules in lines}
