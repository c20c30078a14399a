"""Judges whether a group's sentinels could replace its primary now, even if its machine failed.

The verdict is `ready` only if each step is known to be possible: enough sentinels can vote, one of
them has a replica to promote, and the servers would run its commands (steps.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from protocol.version import TOO_OLD
from router.common.info import Fields
from router.control.group.membership.decision import Address
from router.control.group.membership.queries import LoginError, Outdated, Queries, QueryError
from router.control.health import steps

UNFIT_FLAGS: Final = frozenset({"s_down", "disconnected"})
DENIED: Final = "rejects this server's sentinel-auth-pass, or denies it SENTINEL"
SILENT: Final = "does not answer"
NO_VOTE: Final = "cannot vote, because it cannot write its config file"
LINK_DOWN_FACTOR: Final = 10
"""A sentinel skips a replica whose link is down for this many times down-after-milliseconds."""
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
    promotable: Sequence[tuple[Address, str]] = ()  # the announced candidates, with their run IDs
    login: steps.Login | None = None  # None if it does not tell

    @property
    def needed(self) -> int:
        return max(self.quorum, self.known // 2 + 1)


async def survey(
    queries: Queries,
    voters: int,
    members: Sequence[Address],
    judge: Callable[[Sequence[steps.Login | None]], str],
) -> Fields:
    """Ask every sentinel and each replica that it could promote, and return the INFO fields.

    `voters` is the number of replicas that must take part in an election. `members` are the
    sentinel-servers. `judge` is `steps.judge` for this server.
    """
    sentinels = queries.sentinels
    found = await asyncio.gather(*(_ask(queries, one, voters) for one in sentinels))
    texts = {at: x if isinstance(x, str) else "" for at, x in zip(sentinels, found, strict=True)}
    # Whether or not it could lead, a sentinel that votes is a vote that its machine takes along.
    voting = [host for (host, _), text in texts.items() if text not in (SILENT, NO_VOTE)]
    machines = await asyncio.gather(*map(queries.machine_of, voting))
    outlooks = [one for one in found if isinstance(one, Outlook)]
    loss = after_loss(outlooks, machines) if DENIED not in texts.values() else None
    own = judge([one.login for one in outlooks])
    replicas = await _replica_steps(queries, outlooks, members, own)
    doubts: list[str] = []
    blocked = [f"{name} {text}" for name, text in replicas.items() if text != steps.POSSIBLE]
    # An election under min-sync-replicas promotes without those commands.
    if replicas and not voters and all(x.startswith(steps.REFUSED) for x in replicas.values()):
        loss = "impossible", "; ".join([*(loss or ())[1:], *blocked])
    else:
        doubts = blocked or [f"this server {own}"] * (own != steps.POSSIBLE)
    listed = [
        (f"group_sentinel{number}", f"address={_name(at)},state={text or 'ok'}")
        for number, (at, text) in enumerate(texts.items())
    ]
    return [*verdict(texts, loss, doubts), *listed]


async def _ask(queries: Queries, sentinel: Address, voters: int) -> str | Outlook:
    """Return a sentinel's problem, or its outlook if it has none."""
    try:
        primary, replicas = await queries.monitored(sentinel)
        login, fitness = None, await queries.fitness(sentinel)
        if fitness:  # Redis's sentinel votes even if it cannot save
            can_vote, is_tilted, user, flat, *_ = fitness
            if not can_vote:
                return NO_VOTE
            if is_tilted:
                return "is in TILT mode after a stall"
            login = steps.Login(user, dict(zip(flat[::2], flat[1::2], strict=True)))
        if problem := problem_of(primary, replicas, voters):
            return problem
        usable = await queries.check_quorum(sentinel)
        candidates = [one for one in replicas if _is_candidate(primary, one)]
        unannounced = int(primary["num-slaves"]) - len(replicas)
        return Outlook(
            await queries.machine_of(sentinel[0]),
            int(primary["num-other-sentinels"]) + 1,
            usable,
            int(primary["quorum"]),
            await queries.machine_of(primary["ip"]),
            [await queries.machine_of(one["ip"]) for one in replicas],
            [await queries.machine_of(one["ip"]) for one in candidates] + [""] * unannounced,
            [((one["ip"], int(one["port"])), one["runid"]) for one in candidates],
            login,
        )
    except Outdated:
        return TOO_OLD
    except QueryError as error:
        if isinstance(error, LoginError) or str(error).startswith("NOPERM"):
            return DENIED
        if str(error).startswith("NOQUORUM"):
            return "reaches too few sentinels that can vote for a quorum"
        if str(error).startswith("ERR No such master"):
            return "does not monitor this group"
        return SILENT
    except AttributeError, IndexError, KeyError, TypeError, ValueError:
        return "sends unexpected replies"


async def _replica_steps(
    queries: Queries, able: Sequence[Outlook], members: Sequence[Address], own: str
) -> dict[str, str]:
    """Return what each replica that may be promoted says about its steps, by its name.

    `own` is what this server says.
    """
    run_ids = {address: run_id for one in able for address, run_id in one.promotable}
    if any("" in one.candidates for one in able):  # the sentinels hide a replica's address
        run_ids = dict.fromkeys(members, "") | run_ids

    async def ask(address: Address) -> str | None:
        if run_ids[address] == queries.run_id:  # behind NAT, it may not reach its own address
            return own
        if (info := await queries.info(address, "replication")) is None:
            return "does not answer INFO for masteruser"
        if info.get("role") == "master" and not run_ids[address]:
            return None
        return info.get(steps.FIELD, "does not tell whether it would accept its promotion")

    answers = zip(run_ids, await asyncio.gather(*map(ask, run_ids)), strict=True)
    return {f"replica {_name(address)}": text for address, text in answers if text is not None}


def _name(address: Address) -> str:
    return "{}:{}".format(*address)


def _is_candidate(primary: Mapping[str, str], replica: Mapping[str, str]) -> bool:
    link_down_ms = int(replica.get("master-link-down-time", 0)) - int(primary.get("s-down-time", 0))
    return (
        UNFIT_FLAGS.isdisjoint(replica["flags"].split(","))
        and replica["slave-priority"] != "0"
        and link_down_ms <= LINK_DOWN_FACTOR * int(primary.get("down-after-milliseconds", 0))
    )


def after_loss(able: Sequence[Outlook], machines: Sequence[str]) -> tuple[str, str] | None:
    """Return the state and the reason if the group could not survive losing the primary's machine.

    `machines` are those of all the sentinels that can vote.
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
    for lost in range(len(able)) if len(machines) >= SENTINELS_MIN else ():
        others = [*able[:lost], *able[lost + 1 :]]
        text = _shortage(others, 1, "one more sentinel") if others else "no other could lead"
        if text:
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
    if primary["role-reported"] != "master":  # first, because that also makes it seem down
        return "takes a replica for the primary"
    if "s_down" in primary["flags"].split(",") and not reachable:
        return "cannot reach or log in to any server: check its address and its auth-pass"
    unannounced = max(int(primary["num-slaves"]) - len(replicas), 0)
    if not (unannounced or any(_is_candidate(primary, one) for one in replicas)):
        return "has no replica to promote: none is reachable, synced and of a priority above 0"
    if len(reachable) + unannounced < voters:
        return f"does not reach all {voters} replicas, which min-sync-replicas needs to elect one"
    return ""


def verdict(
    problems: Mapping[Address, str], loss: tuple[str, str] | None = None, doubts: Sequence[str] = ()
) -> Fields:
    """Return the INFO fields for these problems, with "" for each sentinel that has none.

    `loss` is the result of `after_loss`. `doubts` name the steps that are not known to be possible.
    """
    texts, half = list(problems.values()), len(problems) // 2
    if not (any(texts) or loss or doubts):
        return [("failover_readiness", "ready")]
    able, unknown = texts.count(""), texts.count(DENIED)
    state = "degraded" if able > half else "unknown" if able + unknown > half else "impossible"
    reasons = [f"sentinel {_name(at)} {text}" for at, text in problems.items() if text]
    if loss is not None and state != "impossible":
        state, reason = loss
        reasons.append(reason)
    if doubts and state != "impossible":
        state = "unknown"
        reasons += doubts
    return [("failover_readiness", state), ("failover_readiness_reason", "; ".join(reasons))]
