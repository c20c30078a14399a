"""Judges whether a group's sentinels could replace its primary now.

It uses only Redis Sentinel's commands, so it works with any sentinel.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from router.common.info import Fields
from router.control.group.membership.decision import Address
from router.control.group.membership.queries import LoginError, Queries, QueryError

UNFIT_FLAGS: Final = frozenset({"s_down", "disconnected"})
DENIED: Final = "rejects this server's sentinel-auth-pass, or denies it SENTINEL"


async def survey(queries: Queries, voters: int) -> Fields:
    """Ask every sentinel, and return the INFO fields with the verdict.

    `voters` is the number of replicas that must take part in an election.
    """
    sentinels = queries.sentinels
    found = await asyncio.gather(*(_ask(queries, one, voters) for one in sentinels))
    return verdict(dict(zip(sentinels, found, strict=True)))


async def _ask(queries: Queries, sentinel: Address, voters: int) -> str:
    try:
        if problem := problem_of(*await queries.monitored(sentinel), voters):
            return problem
        await queries.check_quorum(sentinel)
    except QueryError as error:
        if isinstance(error, LoginError) or str(error).startswith("NOPERM"):
            return DENIED
        if str(error).startswith("NOQUORUM"):
            return "reaches too few other sentinels for a quorum"
        if str(error).startswith("ERR No such master"):
            return "does not monitor this group"
        return "does not answer"
    except (KeyError, TypeError, ValueError):
        return "sends unexpected replies"
    return ""


def problem_of(
    primary: Mapping[str, str], replicas: Sequence[Mapping[str, str]], voters: int
) -> str:
    """Return what would stop a sentinel's failover, given its SENTINEL MASTER and REPLICAS."""
    reachable = [one for one in replicas if UNFIT_FLAGS.isdisjoint(one["flags"].split(","))]
    if "s_down" in primary["flags"].split(",") and not reachable:
        return "cannot reach or log in to any server: check its auth-pass"
    if primary["role-reported"] != "master":
        return "takes a replica for the primary"
    unannounced = max(int(primary["num-slaves"]) - len(replicas), 0)
    if not (unannounced or any(one["slave-priority"] != "0" for one in reachable)):
        return "has no replica to promote: none is reachable, synced and of a priority above 0"
    if len(reachable) + unannounced < voters:
        return f"does not reach all {voters} replicas, which min-sync-replicas needs to elect one"
    return ""


def verdict(problems: Mapping[Address, str]) -> Fields:
    """Return the INFO fields for these problems, with "" for each sentinel that has none."""
    texts, half = list(problems.values()), len(problems) // 2
    if not any(texts):
        return [("failover_readiness", "ready")]
    able, unknown = texts.count(""), texts.count(DENIED)
    state = "degraded" if able > half else "unknown" if able + unknown > half else "impossible"
    reasons = (f"sentinel {host}:{port} {text}" for (host, port), text in problems.items() if text)
    return [("failover_readiness", state), ("failover_readiness_reason", "; ".join(reasons))]
