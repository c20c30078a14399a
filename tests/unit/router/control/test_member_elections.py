"""Tests the checks that keep a Sentinel failover from losing acknowledged writes.

Each server polls its peers and the sentinels. Their answers tell it which primary it may replicate
from, and whether writes acknowledged under `min-sync-replicas` would survive a failover.
"""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from actors.ipc.health import Health
from replication import orders
from replication.election.ballot import FIELD, NONE, Ballot
from replication.election.identity import Identity
from replication.status import ReplicaStatus, Status
from router.config import Config
from router.control.group.membership.elections import Elections
from router.control.group.membership.queries import Votes, Watched
from router.control.group.membership.roster import Roster

SERVERS = [("server", port) for port in (1, 2, 3)]
SENTINELS = [("sentinel", port) for port in (1, 2, 3)]
WATCHED = Watched("1", {at: str(at[1]) for at in SERVERS[1:]})
UNLISTED = "10.0.0.1", 1


def member_info(name):
    return {"run_id": name, "member_id": name, "sentinel_state": "ready", FIELD: str(Ballot(3))}


class Member:
    def __init__(self, stored_epoch=1, promised=NONE):
        self.infos = {at: member_info(str(at[1])) for at in SERVERS}
        self.votes = {at: Votes(str(at), 1, 3, "", watched=WATCHED) for at in SENTINELS}
        config = Config()
        config.values |= {
            "min-sync-replicas": 1,
            "sentinel-group": "main",
            "sentinel-servers": "server:1 server:2 server:3",
            "sentinel-addresses": "sentinel:1 sentinel:2 sentinel:3",
        }
        self.replication = SimpleNamespace(
            primary=None, crashes=0, damaged=False, replicator=Mock(status=Status())
        )
        queries = SimpleNamespace(
            run_id="1",
            sentinels=SENTINELS,
            info=AsyncMock(side_effect=lambda at, *_: self.infos.get(at)),
            votes=AsyncMock(side_effect=self.votes.get),
        )
        supervisor = SimpleNamespace(plan=SimpleNamespace(health=Health()))
        self.config = config
        self.tracker = SimpleNamespace(
            epoch=stored_epoch, promised=promised, group="ours", save=AsyncMock(return_value=True)
        )
        roster = Roster(config, self.replication, self.tracker, queries, int)
        roster._sentinels = {at: str(at) for at in SENTINELS}
        parts = config, self.replication, supervisor, self.tracker, roster
        self.elections = Elections(*parts, queries, int)

    def survey(self):
        """Poll the group, and return why the `min-sync-replicas` guarantee is inactive, or None."""

        async def ask():
            self.elections._voters.review()
            await self.elections._take_survey()
            for _ in range(10):  # every answer is immediate
                await asyncio.sleep(0)

        asyncio.run(ask())
        self.elections._update()
        return self.elections._reason

    def attach(self, *, can_promise, client=9):
        replica = ReplicaStatus(client, *UNLISTED, "online", 0, 0, 0, True, True, can_promise)
        self.replication.replicator.status.replicas = [replica]

    def would_follow(self, epoch):
        ballot = Ballot(3, epoch=epoch, since=0)
        return self.elections.accepts(
            {"role": "master", "master_repl_offset": "0", FIELD: str(ballot)}
        )


@pytest.mark.parametrize(
    "answer", [None, member_info("other"), member_info("1")], ids=["denied", "other-group", "own"]
)
def test_a_replica_that_confirms_must_be_identified_as_a_member(answer):
    member = Member()
    member.infos[UNLISTED] = answer
    member.attach(can_promise=False)
    assert member.survey() is None
    member.attach(can_promise=True)
    assert "10.0.0.1:1 acts as a member" in member.survey()
    member.replication.replicator.tell.assert_not_called()
    member.replication.primary, member.infos[SERVERS[1]]["role"] = SERVERS[1], "master"
    watched = Watched("2", dict.fromkeys(SERVERS[::2], ""))
    member.votes |= {at: one._replace(watched=watched) for at, one in member.votes.items()}
    assert member.survey() is None


def test_a_member_under_another_address_stays_identified_while_it_is_silent():
    member = Member()
    member.attach(can_promise=True)
    for answer in member_info("2"), None:
        member.infos[UNLISTED] = answer
        assert member.survey() is None
    member.replication.replicator.tell.assert_called_once_with(orders.Recognize(9))
    member.attach(can_promise=True, client=10)  # the address may belong to another server by now
    assert "acts as a member" in member.survey()


def test_the_guarantee_is_inactive_while_a_member_denies_the_shared_configuration():
    member = Member()
    member.elections.sharing_problem = lambda: "denied"
    assert member.survey() == "denied"
    assert member.elections.is_binding


def test_a_member_without_its_volume_asks_every_sentinel_for_its_promise():
    """A server that lost its disk follows no primary until every sentinel has reported its vote.

    Otherwise it could miss the latest election, and follow an outdated primary.
    """
    member = Member(stored_epoch=0)
    # Sentinels 0 and 1 elected a leader in epoch 5. Sentinel 0 lost its vote with the same disk.
    member.votes[SENTINELS[0]] = Votes("new", 0, 3, "")
    # Only sentinel 1 still knows of that election, and it has not answered yet.
    del member.votes[SENTINELS[1]]
    member.survey()
    assert not member.would_follow(1)
    member.votes[SENTINELS[1]] = Votes("leader", 5, 3, "")
    member.survey()
    assert (member.would_follow(1), member.would_follow(5)) == (False, True)


@pytest.mark.parametrize(
    ("promised", "elected", "lowest"), [(NONE, 1, 9), (2, 1, 2), (4, 1, 4), (2, 6, 6)]
)
def test_a_vote_binds_only_a_member_without_a_stored_promise(promised, elected, lowest):
    member = Member(promised=promised)
    member.votes[SENTINELS[0]] = Votes("candidate", 9, 3, "", elected)
    member.survey()
    assert (member.would_follow(lowest - 1), member.would_follow(lowest)) == (False, True)
    assert member.tracker.promised == lowest


def test_another_group_at_a_listed_address_is_reported_and_suspends_no_rule():
    member = Member()
    member.infos[SERVERS[1]] = {"run_id": "2", **dict(Identity("theirs", ("other",)).fields)}
    assert member.survey() == "server:2 belongs to another group"
    assert member.elections.is_binding


def test_a_member_with_its_volume_needs_only_a_majority():
    member = Member()
    del member.votes[SENTINELS[1]]
    member.survey()
    assert member.would_follow(1)


def test_the_guarantee_is_inactive_while_a_replica_has_the_primarys_id():
    member = Member()
    member.infos[SERVERS[0]]["role"] = "master"
    member.infos[SERVERS[1]] |= {"role": "slave", "member_id": "1"}
    assert "server:2 has a copy of the primary's volume" in member.survey()
    member.infos[SERVERS[1]]["member_id"] = "3"  # a copy of a replica's volume claims nothing
    assert member.survey() is None


def test_the_guarantee_is_inactive_while_a_link_is_stopped():
    member = Member()
    member.infos[SERVERS[2]]["master_link_stopped"] = "1"
    assert "server:3 has stopped replicating" in member.survey()
    assert member.elections.is_binding
    del member.infos[SERVERS[2]]["master_link_stopped"]
    assert member.survey() is None


@pytest.mark.parametrize(
    ("others", "is_active", "priority"),
    [
        ((16, 16), True, 100),
        ((8, 16), False, 100),
        ((32, 32), False, 100),
        ((8, 8), False, 0),
    ],
)
def test_members_that_differ_in_databases(others, is_active, priority):
    member = Member()
    roster, replication = member.elections._roster, member.replication
    vars(replication).update(has_extra_databases=False, is_failing=False, is_blank=False)
    vars(member.tracker).update(position=None, has_all_acknowledged_writes=False)
    for at, databases in zip(SERVERS, (16, *others), strict=True):
        member.infos[at] |= replace(roster.identity, databases=databases).fields
    roster._servers = member.infos
    roster._review_databases()
    reason = member.survey()
    assert reason is None if is_active else "databases instead of 16" in reason
    assert member.elections.is_binding
    assert member.elections._ballot(Status()).priority == priority


@pytest.mark.parametrize("lacking", [(), (FIELD,), (FIELD, "member_id")])
def test_a_member_that_is_too_old_is_reported_and_suspends_no_rule(lacking):
    member = Member()
    info = member.infos[SERVERS[2]]
    info["shardis_version"] = "0.9.0"
    for name in lacking:
        del info[name]
    assert member.survey().startswith("server:3 is older than shardis 0.10.0")
    assert member.elections.is_binding
    member.infos[SERVERS[2]] = member_info("3") | {"shardis_version": "0.10.0"}
    assert member.survey() is None


def test_a_member_that_is_too_old_is_not_replicated():
    roster = Member().elections._roster
    reply = "sentinel_state:ready\r\nshardis_version:{}\r\n"
    roster._queries.ask_server = AsyncMock(side_effect=map(reply.format, ("0.9.0", "0.10.0")))
    roster._tracker.replids, roster._replication.is_blank = [], False
    assert asyncio.run(roster.refusal(SERVERS[1])).startswith("it is older than shardis 0.10.0")
    assert asyncio.run(roster.refusal(SERVERS[1])) == ""


def test_a_sentinel_that_refuses_the_query_is_reported_but_has_no_vote():
    member = Member(stored_epoch=0)
    member.votes[SENTINELS[1]] = Votes("", fault="refuses")
    assert member.survey() == "sentinel sentinel:2 refuses"
    assert member.elections.is_binding
    assert not member.would_follow(1)


@pytest.mark.parametrize(
    ("watched", "reason"),
    [
        (None, "do not answer"),
        (Watched("2", {}), "do not name"),
        (WATCHED._replace(has_quorum=False), "lack a quorum"),
        (Watched("1", {SERVERS[1]: "2", UNLISTED: "outsider"}), "have not found"),
        (Watched("1", {SERVERS[1]: "", UNLISTED: "3"}), "None"),
        (Watched("1", {SERVERS[1]: "2"}, unannounced=1), "None"),
    ],
)
def test_the_guarantee_needs_most_sentinels_to_monitor_the_whole_group(watched, reason):
    member = Member()
    for at in SENTINELS[:2]:
        assert member.survey() is None
        member.votes[at] = watched and member.votes[at]._replace(watched=watched)
    assert reason in str(member.survey())
    assert member.elections.is_binding
