"""Checks whether a sentinel group or a cluster has a primary, and could fail over now."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from shardctl.common.escaping import printable
from shardctl.common.status import with_prefix
from shardctl.diagnosis.checks.model import Finding, Level, advice, check, risk, wrong
from shardctl.diagnosis.checks.reading import Reading, Source

READINESS: Final = {
    "impossible": "The group could not fail over now",
    "degraded": "The group can fail over, but is weakened",
    "unknown": "This server cannot tell whether the group could fail over",
}


@check("noprimary")
def noprimary(reading: Reading) -> Iterator[Finding]:
    """This member has no role, or has closed `primary-port`"""
    state, reason = reading.info.get("sentinel_state"), reading.info.get("sentinel_state_reason")
    remedy = (
        "The server log says what it is waiting for. Start the other servers and sentinels. "
        "If they will not return, run 'shardctl accept-loss'."
    )
    if state == "asking":
        yield wrong("This member has no role, so clients get NOPRIMARY.", remedy)
    elif state == "isolated":
        if reason and reason.startswith("it acts as a primary"):
            remedy = (
                "To rejoin the group, run REPLICAOF with that address, which discards this "
                "member's own writes. To move the primary's role, use 'shardctl failover'."
            )
        because = f", because {printable(reason)}" if reason else ". The server log says why"
        yield wrong(f"This member has closed primary-port{because}.", remedy)


@check("noreplicas", Source.CONFIG)
def noreplicas(reading: Reading) -> Iterator[Finding]:
    """The primary refuses writes for lack of replicas"""
    replication = reading.status.replication
    needed = int(reading.settings.get("min-replicas-to-write", 0))
    good = int(reading.info.get("min_slaves_good_slaves", needed))
    if replication.link is None and good < needed:
        yield wrong(
            f"Writes fail with NOREPLICAS: {good} of {needed} required replicas are up to date.",
            "Bring the replicas back, or lower min-replicas-to-write.",
        )
    elif replication.link is None and reading.info.get("sync_replicas") == "0":
        yield wrong(
            "Writes fail with NOREPLICAS: no replica confirms them for min-sync-replicas.",
            "Bring a replica back, or run 'shardctl config set min-sync-replicas 0'.",
        )


@check("failover")
def failover(reading: Reading) -> Iterator[Finding]:
    """A failover is weakened or in doubt (warning), or could not replace the primary's machine"""
    if (state := reading.info.get("failover_readiness", "")) in READINESS:
        name = reading.label("sentinel-group", "GROUP")
        yield risk(
            f"{READINESS[state]}: {reading.info.get('failover_readiness_reason')}.",
            f"Start what is down. On each sentinel, check SENTINEL REPLICAS {name} and SENTINEL "
            f"CKQUORUM {name}. If one watches the wrong server, run SENTINEL REMOVE and SENTINEL "
            f"MONITOR there. After a password change, run SENTINEL SET {name} auth-pass PASSWORD. "
            f"After replacing a sentinel, run SENTINEL RESET {name} on the others, "
            "30 seconds apart. After an upgrade, restart the sentinels.",
            Level.CRITICAL if state == "impossible" else Level.WARNING,
        )


@check("sync_guarantee")
def sync_guarantee(reading: Reading) -> Iterator[Finding]:
    """A failover can lose writes despite `min-sync-replicas`"""
    if reading.info.get("sync_guarantee") == "inactive":
        yield risk(
            "min-sync-replicas is inactive, so a failover can lose acknowledged writes: "
            f"{reading.info.get('sync_guarantee_reason')}.",
            "It needs three or more sentinel-servers that all set it, and shardis's sentinels. "
            "Keep sync-replicas-timeout at most down-after-milliseconds.",
        )


@check("drift")
def drift(reading: Reading) -> Iterator[Finding]:
    """The members differ in users or settings, or their files and users differ"""
    for text in with_prefix(reading.info, "shared_config_drift").values():
        if " differs in " in text:
            remedy = (
                "A failover would change this. Set it once on any member, with CONFIG SET, ACL "
                "SETUSER, ACL DELUSER or ACL LOAD, or give every member the same edit and restart "
                "it. Set a local directive on each member."
            )
        else:
            remedy = (
                "Check that all members are up and upgraded, that masteruser may run "
                "INFO and SHARDIS SHARE, and see their logs. They catch up by themselves."
            )
        yield risk(f"The group's configuration has drifted: {text}.", remedy)
    if users := reading.info.get("shared_config_stale_file"):
        yield advice(
            f"When this member last read its files, they had a revoked grant for {users}.",
            "It is ignored, unless all members lose their data directories. Run CONFIG REWRITE or "
            "ACL SAVE, or edit the files, which clears this warning at the next start. To grant it "
            "again, use ACL SETUSER or ACL LOAD.",
        )
    if users := reading.info.get("shared_config_unfiled"):
        yield advice(
            f"No member's files match the passwords and permissions in effect for {users}.",
            "Files on new machines add no permission, and remove none that no file ever gave. "
            "Check ACL GETUSER. To apply the files, run ACL LOAD or ACL SETUSER. To keep what is "
            "in effect, run ACL SAVE or CONFIG REWRITE on every member, and update your templates.",
        )


@check("cluster")
def cluster(reading: Reading) -> Iterator[Finding]:
    """This node considers its cluster down"""
    if reading.count("cluster_down"):
        known = reading.has(Source.CLUSTER) and reading.cluster
        yield wrong(
            f"{known.summary if known else 'The cluster is down'}.",
            "Commands fail with CLUSTERDOWN. Restart the failed nodes, and assign any free slots.",
        )


@check("nodes", Source.CLUSTER)
def nodes(reading: Reading) -> Iterator[Finding]:
    """A cluster node is not online, or a slot is being migrated"""
    for node in reading.cluster.nodes if reading.cluster else ():
        if node.health != "online":
            found = wrong if node.slots else risk
            yield found(
                f"Cluster node {node.address} is not online ({node.health}).",
                "Check the node and its bus port. If it is gone for good, use CLUSTER FORGET.",
            )
        elif node.open_slots:
            yield advice(
                f"Slot {node.open_slots[0]} is being migrated to or from this node.",
                "If no resharding is running, finish it with 'redis-cli --cluster fix'.",
            )


CHECKS: Final = (noprimary, noreplicas, failover, sync_guarantee, drift, cluster, nodes)
