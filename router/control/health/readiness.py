"""Judges whether a group's sentinels could replace its primary now, even if its machine failed.

It uses only Redis Sentinel's commands, so it works with any sentinel.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from router.common.info import Fields
from router.control.group.membership.decision import Address
from router.control.group.membership.queries import LoginError, Queries, QueryError

UNFIT_FLAGS: Final = frozenset({"s_down", "disconnected"})
DENIED: Final = "rejects this server's sentinel-auth-pass, or denies it SENTINEL"
SILENT: Final = "does not answer"
SENTINELS_MIN: Final = 3
"""Fewer cannot be meant to survive the loss of one."""


class Outlook(NamedTuple):
    """What a sentinel that could run a failover now depends on. Machines are IP addresses."""

    machine: str
    known: int  # sentinels, with itself and those that are gone but not forgotten
    usable: int
    quorum: int
    primary: str  # its machine
    replicas: list[str]  # their machines
    candidates: list[str]  # those of the replicas that it could promote; "" if unannounced

    @property
    def needed(self) -> int:
        return max(self.quorum, self.known // 2 + 1)


async def survey(queries: Queries, voters: int) -> Fields:
    """Ask every sentinel, and return the INFO fields with the verdict.

    `voters` is the number of replicas that must take part in an election.
    """
    sentinels = queries.sentinels
    found = await asyncio.gather(*(_ask(queries, one, voters) for one in sentinels))
    texts = [one if isinstance(one, str) else "" for one in found]
    # Whether or not it could lead, a sentinel that answers is a vote that its machine takes along.
    answering = [host for (host, _), text in zip(sentinels, texts, strict=True) if text != SILENT]
    machines = await asyncio.gather(*map(queries.machine_of, answering))
    able = [one for one in found if isinstance(one, Outlook)]
    loss = after_loss(able, machines) if DENIED not in texts else None
    return verdict(dict(zip(sentinels, texts, strict=True)), loss)


async def _ask(queries: Queries, sentinel: Address, voters: int) -> str | Outlook:
    """Return a sentinel's problem, or its outlook if it has none."""
    try:
        primary, replicas = await queries.monitored(sentinel)
        if problem := problem_of(primary, replicas, voters):
            return problem
        usable = await queries.check_quorum(sentinel)
        machines = [await queries.machine_of(one["ip"]) for one in replicas]
        candidates = [at for at, one in zip(machines, replicas, strict=True) if _is_candidate(one)]
        return Outlook(
            await queries.machine_of(sentinel[0]),
            int(primary["num-other-sentinels"]) + 1,
            usable,
            int(primary["quorum"]),
            await queries.machine_of(primary["ip"]),
            machines,
            candidates + [""] * (int(primary["num-slaves"]) - len(replicas)),
        )
    except QueryError as error:
        if isinstance(error, LoginError) or str(error).startswith("NOPERM"):
            return DENIED
        if str(error).startswith("NOQUORUM"):
            return "reaches too few other sentinels for a quorum"
        if str(error).startswith("ERR No such master"):
            return "does not monitor this group"
        return SILENT
    except (AttributeError, IndexError, KeyError, TypeError, ValueError):
        return "sends unexpected replies"


def _is_candidate(replica: Mapping[str, str]) -> bool:
    return UNFIT_FLAGS.isdisjoint(replica["flags"].split(",")) and replica["slave-priority"] != "0"


def after_loss(able: Sequence[Outlook], machines: Sequence[str]) -> tuple[str, str] | None:
    """Return the state and the reason if the group could not survive losing the primary's machine.

    `machines` are those of all the sentinels that answer.
    """
    if not able:
        return None
    primary = able[0].primary
    if is_spread := any(machine != primary for machine in able[0].replicas):
        if all(machine == primary for one in able for machine in one.candidates):
            return "impossible", "every replica that could be promoted is on the primary's machine"
        if lost := machines.count(primary):
            if not (others := [one for one in able if one.machine != primary]):
                return "impossible", "no sentinel outside the primary's machine could lead"
            text = _shortage(others, lost, "the primary's machine")
            return ("impossible", text) if text else None
    # The addresses do not tell which sentinel fails with the primary, so it could be any.
    if len(machines) >= SENTINELS_MIN and (text := _shortage(able, 1, "one more sentinel")):
        return "degraded" if is_spread or primary not in machines else "impossible", text
    return None


def _shortage(leaders: Sequence[Outlook], lost: int, what: str) -> str:
    """Return why none of `leaders` could be elected without `lost` votes, or ""."""
    best = max(leaders, key=lambda one: one.usable - one.needed)
    if best.usable - lost >= best.needed:
        return ""
    return (
        f"without {what}, {best.usable - lost} of {best.known} known sentinels would remain, but "
        f"an election needs {best.needed}"
    )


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
    if not (unannounced or any(map(_is_candidate, replicas))):
        return "has no replica to promote: none is reachable, synced and of a priority above 0"
    if len(reachable) + unannounced < voters:
        return f"does not reach all {voters} replicas, which min-sync-replicas needs to elect one"
    return ""


def verdict(problems: Mapping[Address, str], loss: tuple[str, str] | None = None) -> Fields:
    """Return the INFO fields for these problems, with "" for each sentinel that has none.

    `loss` is the result of `after_loss`.
    """
    texts, half = list(problems.values()), len(problems) // 2
    if not any(texts) and loss is None:
        return [("failover_readiness", "ready")]
    able, unknown = texts.count(""), texts.count(DENIED)
    state = "degraded" if able > half else "unknown" if able + unknown > half else "impossible"
    reasons = [f"sentinel {host}:{port} {text}" for (host, port), text in problems.items() if text]
    if loss is not None and state != "impossible":
        state, reason = loss
        reasons.append(reason)
    return [("failover_readiness", state), ("failover_readiness_reason", "; ".join(reasons))]
