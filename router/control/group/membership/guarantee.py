"""Checks whether a sentinel group can fail over without losing acknowledged writes. No I/O.

min-sync-replicas is meant to guarantee that, but it needs the cooperation of every server and
sentinel. For example, one server with min-sync-replicas 0 turns the guarantee off. This module
finds such problems in their latest replies, and describes them for INFO and the log.

Only a reply can turn elections off. If silence could, so could any network partition. But INFO
reports the guarantee as active only while most sentinels show that they could run an election.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from replication.election.ballot import FIELD, MEMBERS_MIN, Ballot, Mode
from replication.election.identity import Identity
from router.config.endpoints import endpoints_of
from router.control.group.membership.decision import Address, Fields
from router.control.group.membership.queries import Watched

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

NO_GROUP: Final = "this server is not in a group: sentinel-group is not set"


@dataclass(slots=True)
class Survey:
    """The latest reply from each server and sentinel in this server's sentinel group.

    Those that have never replied are absent.
    """

    run_id: str  # this server's run ID
    servers: dict[Address, Fields] = field(default_factory=dict)  # each server's INFO
    sentinels: dict[Address, str] = field(default_factory=dict)  # each one's `Votes.problem`
    faults: dict[Address, str] = field(default_factory=dict)  # each sentinel's `Votes.fault`
    sentinels_known: int = 0  # the highest count of sentinels that any sentinel reports
    # Replicas that act as members, but are not in sentinel-servers (see voters.py).
    strangers: list[Address] = field(default_factory=list)
    # Listed servers that take no part, such as those of another group, each with the reason.
    excluded: dict[Address, str] = field(default_factory=dict)
    down_after_ms: dict[Address, int] = field(default_factory=dict)  # by sentinel
    identity: Identity = field(default_factory=Identity)  # this server's
    watched: dict[str, Watched] = field(default_factory=dict)  # by ID, from the last poll only

    def keep_only(self, listed: Collection[Address]) -> None:
        """Forget the servers and sentinels that have been replaced."""
        for replies in self.servers, self.excluded, self.sentinels, self.faults, self.down_after_ms:
            for address in replies.keys() - listed:
                del replies[address]

    @property
    def others(self) -> dict[Address, Fields]:
        return {at: info for at, info in self.servers.items() if info.get("run_id") != self.run_id}

    @property
    def waiting(self) -> list[Address]:
        """The other servers that have min-sync-replicas set, but do not enforce it yet.

        An ordinary Sentinel failover, which may lose writes, can still promote such a server.
        """
        ballots = {at: ballot_in(info) for at, info in self.others.items()}
        return [at for at, one in ballots.items() if one and one.mode == Mode.WAITING]


def ballot_in(info: Fields | None) -> Ballot | None:
    return Ballot.parse((info or {}).get(FIELD, ""))


def obstacle(settings: ConfigValues, survey: Survey) -> str | None:
    """Return why the group cannot use min-sync-replicas for lossless failovers, or None.

    For example: "sentinel-servers must list at least 3 servers". `settings` are this server's
    directives, and `survey` has the latest replies of the group's servers and sentinels.
    """
    if not settings["sentinel-group"]:
        return NO_GROUP
    size = len(settings["sentinel-servers"].split())
    if size < MEMBERS_MIN:
        return f"sentinel-servers must list at least {MEMBERS_MIN} servers"
    for address, problem in survey.sentinels.items():
        if problem:
            return f"sentinel {_name(address)} {problem}"
    for address, info in survey.others.items():
        if "member_id" not in info:
            return f"{_name(address)} is Redis, or has no sentinel-group"
        if (ballot := ballot_in(info)) is None:
            return f"{_name(address)} has min-sync-replicas 0"
        if ballot.members != size:
            return f"{_name(address)} has {ballot.members} sentinel-servers instead of {size}"
    if len(survey.others) == size:
        return "this server is not in sentinel-servers"
    if len({info.get("run_id") for info in survey.servers.values()}) < len(survey.servers):
        return "sentinel-servers lists one server twice"
    return None


def why_inactive(settings: ConfigValues, survey: Survey, mode: Mode) -> str | None:
    """Return why the no-loss guarantee of min-sync-replicas is not in force, or None if it is."""
    if reason := obstacle(settings, survey):
        return reason
    sentinels = endpoints_of(settings["sentinel-addresses"])
    servers = endpoints_of(settings["sentinel-servers"])
    for address in sentinels:
        if fault := survey.faults.get(address):
            return f"sentinel {_name(address)} {fault}"
        if address not in survey.sentinels:
            return f"sentinel {_name(address)} has not answered yet"
    if survey.excluded:
        address, reason = min(survey.excluded.items())
        return f"{_name(address)} {reason}"
    if len(survey.others) < len(servers) - 1:
        silent = next(one for one in servers if one not in survey.servers)
        return f"{_name(silent)} has not answered yet"
    if survey.sentinels_known > len(sentinels):
        return f"the group has {survey.sentinels_known} sentinels, more than sentinel-addresses"
    if survey.strangers:  # such a replica confirms no write, but an election could count it
        return f"{_name(survey.strangers[0])} acts as a member, but is not in sentinel-servers"
    for address, info in survey.others.items():
        if (theirs := Identity.parse(info)) and survey.identity.has_other_members(theirs):
            return f"{_name(address)} has other sentinel-servers"
        if theirs and theirs.databases != (own := settings["databases"]):
            return f"{_name(address)} has {theirs.databases} databases instead of {own}"
    primaries = {x.get("member_id") for x in survey.servers.values() if x.get("role") == "master"}
    for address, info in survey.servers.items():
        if "master_link_stopped" in info:
            return f"{_name(address)} has stopped replicating: see its master_link_error"
        if info.get("role") == "slave" and info.get("member_id") in primaries:
            return f"{_name(address)} has a copy of the primary's volume, and has not synced yet"
    # An election waits for the old primary's lease, but no longer than down-after-milliseconds.
    ballots = filter(None, map(ballot_in, survey.others.values()))
    lease_ms = max((settings["sync-replicas-timeout"], *(one.lease_ms for one in ballots)))
    for address, down_after_ms in survey.down_after_ms.items():
        if down_after_ms < lease_ms:
            return (
                f"sync-replicas-timeout is {lease_ms}, above the down-after-milliseconds of "
                f"sentinel {_name(address)}, so reads can be stale"
            )
    if mode is not Mode.ENFORCING:
        return "this server has not caught up with the group yet"
    return f"{_name(survey.waiting[0])} has not caught up yet" if survey.waiting else None


def why_unwatched(settings: ConfigValues, survey: Survey, *, is_primary: bool) -> str | None:
    """Return why no failover could happen, or None if most sentinels monitor the whole group."""
    half = len(settings["sentinel-addresses"].split()) // 2
    if len(survey.watched) <= half:
        return "most sentinels do not answer, so no failover can happen"
    others = {x.get("run_id") for x in survey.others.values() if x.get("role") == "master"}
    primaries = {survey.run_id} if is_primary else others
    naming = [one for one in survey.watched.values() if one.primary in primaries]
    if len(naming) <= half:
        return (
            "most sentinels do not name this group's primary, so no failover can happen. If that "
            "lasts, correct their `sentinel monitor` lines"
        )
    if sum(one.has_quorum for one in naming) <= half:
        return "most sentinels lack a quorum, so a failover may be impossible: see CKQUORUM"

    def sees_replicas(one: Watched) -> bool:
        seen = {one.primary, *one.replicas.values()}
        unseen = sum(
            at not in one.replicas and info.get("run_id") not in seen
            for at, info in survey.servers.items()
        )
        return unseen <= one.unannounced

    if sum(map(sees_replicas, naming)) <= half:
        return "most sentinels have not found all the replicas, so a failover may be impossible"
    return None


def info_fields(reason: str | None) -> list[tuple[str, str]]:
    if reason is None:
        return [("sync_guarantee", "active")]
    return [("sync_guarantee", "inactive"), ("sync_guarantee_reason", reason)]


def fields_without_group(settings: ConfigValues) -> list[tuple[str, str]]:
    return info_fields(NO_GROUP) if settings["min-sync-replicas"] else []


def _name(address: Address) -> str:
    return "{}:{}".format(*address)
