"""Tests the rules for electing a primary when min-sync-replicas is on.

With all the rules, no write is lost. Without any single one of them, a write can be lost.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from replication.election.ballot import Ballot, Mode, choose, may_still_serve
from replication.election.rules import SKIPPED, Rule
from tests.sentinel.electors import Trio
from tests.support.soak import scaled

pytestmark = pytest.mark.long


@pytest.fixture
def skip():
    yield SKIPPED.add
    SKIPPED.clear()


def a_write_is_confirmed_after_the_reports(group, a, b, c):
    epoch = group.begin()
    group.ask(epoch, b)
    group.ask(epoch, c)
    a.write()
    c.receive()
    group.finish(epoch)


def only_the_lagging_replica_reports(group, a, b, c):
    a.write()
    b.receive()
    group.elect(c)


def the_confirming_replica_restarts_empty(group, a, b, c):
    a.write()
    b.receive()
    b.restart(0, group.voted)
    group.elect(b, c)


def an_old_primary_has_the_higher_offset(group, a, b, c):
    a.write()
    a.write()
    group.elect(b, c)
    c.follow(b)
    b.write()
    c.receive()
    group.elect(a, c)


def a_lagging_replica_has_only_shaken_hands(group, a, b, c):
    a.write()
    b.receive()
    group.elect(b, c)
    c.follow(b)
    group.elect(a, c)


def a_restarted_voter_follows_the_old_primary(group, a, b, c):
    group.elect(b, c)
    c.restart(None, group.voted)
    c.follow(a)
    a.write()
    c.receive()


SCHEDULES = {
    Rule.FENCE: a_write_is_confirmed_after_the_reports,
    Rule.QUORUM: only_the_lagging_replica_reports,
    Rule.ABSTAIN: the_confirming_replica_restarts_empty,
    Rule.EPOCH_ORDER: an_old_primary_has_the_higher_offset,
    Rule.FIRST_BYTE: a_lagging_replica_has_only_shaken_hands,
    Rule.REMEMBER: a_restarted_voter_follows_the_old_primary,
}


@pytest.mark.parametrize("rule", Rule)
def test_a_schedule_loses_a_write_only_without_its_rule(rule, skip):
    group = Trio()
    SCHEDULES[rule](group, *group.nodes)
    group = Trio()
    skip(rule)
    with pytest.raises(AssertionError, match="was lost"):
        SCHEDULES[rule](group, *group.nodes)


def walk(seed, members=3):
    """Return a model group after a random series of writes, replication, elections and crashes.

    A member crashes or loses data only at times when all the other members are up to date.
    """
    rng, group = Random(seed), Trio(members)
    for _ in range(150 * (members - 2)):
        node, other = rng.sample(group.nodes, 2)
        epoch = group.voted - (rng.random() < 0.1)
        match rng.choice("wwwwwwrrrrfffffeaaaappEl"):
            case "w":
                node.write()
            case "r":
                node.receive(rng.randrange(3))
            case "f":
                node.follow(other, full=rng.random() < 0.1)
            case "e":
                group.begin()
            case "a":
                group.ask(epoch, node)
            case "p":
                group.finish(epoch)
            case "E":
                group.elect(*(one for one in group.nodes if one is not node))
            case "l" if all(one.ballot().is_current for one in group.nodes if one is not node):
                if rng.random() < 0.2:
                    node.crash_shard()
                else:
                    node.restart(rng.choice([None, rng.randint(0, len(node.log))]), group.voted)
    return group


@pytest.mark.parametrize("members", [3, 4, 5])
def test_random_steps_lose_nothing(members):
    groups = [walk(seed, members) for seed in range(scaled(540, 50_000) // (members - 2) ** 2)]
    assert sum(len(one.ledger.told) > 1 for one in groups) > len(groups) / 20


@pytest.mark.parametrize("rule", Rule)
def test_random_steps_lose_a_write_without_any_one_rule(rule, skip):
    skip(rule)
    with pytest.raises(AssertionError, match="was lost"):
        list(map(walk, range(5000)))


CURRENT = Ballot(3, is_current=True, epoch=5, offset=100, has_keys=True)
STORED = replace(CURRENT, is_current=False)
LAST = replace(STORED, has_led=True)
EMPTY, RESTORED = Ballot(3), Ballot(3, has_keys=True)


@pytest.mark.parametrize(
    ("a", "b", "c", "winner"),
    [
        (None, replace(CURRENT, offset=101, priority=0), replace(CURRENT, priority=1), "b"),
        (None, CURRENT, replace(CURRENT, priority=1), "c"),
        (CURRENT, replace(CURRENT, priority=1), CURRENT, "a"),
        (replace(CURRENT, offset=114, priority=0), CURRENT, replace(CURRENT, offset=0), "b"),
        (None, replace(CURRENT, members=4), replace(CURRENT, members=4), None),
        # Several members have restarted.
        (LAST, CURRENT, None, None),
        (LAST, CURRENT, replace(EMPTY, mode=Mode.DECIDING), None),
        (LAST, replace(STORED, offset=150, confirmed=100), STORED, "a"),
        (LAST, replace(STORED, offset=150, confirmed=101), STORED, "b"),  # a rolled-back volume
        (LAST, replace(CURRENT, offset=150), STORED, "b"),
        (replace(LAST, is_durable=True), replace(CURRENT, offset=150), STORED, "a"),
        (replace(LAST, offset=900), STORED, replace(LAST, epoch=6, offset=0), "c"),
        (EMPTY, STORED, replace(STORED, offset=101), "c"),
        (replace(EMPTY, is_damaged=True), EMPTY, EMPTY, None),
        (EMPTY, EMPTY, EMPTY, "a"),
        (EMPTY, RESTORED, EMPTY, "b"),
        (RESTORED, RESTORED, RESTORED, "a"),
        (EMPTY, RESTORED, RESTORED, None),
        (RESTORED, STORED, STORED, None),
        # Some volumes are copies of the primary's.
        (LAST, replace(LAST, offset=114), STORED, "a"),
        (LAST, replace(LAST, offset=150, confirmed=101), STORED, "b"),
        (STORED, LAST, LAST, None),
        # One volume comes from another group.
        (replace(LAST, group=1), replace(LAST, group=2, epoch=99), replace(STORED, group=1), "a"),
        (replace(LAST, group=2, epoch=99), replace(LAST, group=1), replace(STORED, group=1), None),
        (replace(RESTORED, is_chosen=True), STORED, None, "a"),
        (replace(RESTORED, is_chosen=True), CURRENT, replace(CURRENT, offset=101), "c"),
    ],
)
def test_the_winner(a, b, c, winner):
    ballots = {name: one for name, one in zip("abc", (a, b, c), strict=True) if one}
    assert choose(ballots, "a") == winner


def test_a_copy_of_the_primarys_volume_loses_to_it_in_any_order():
    for order in "abc", "bac", "cba":
        assert choose({name: STORED if name == "c" else LAST for name in order}, "a") == "a"


def test_a_copy_of_the_primarys_volume_does_not_end_its_lease():
    a, b, c = Trio().nodes
    b.led = b.stored_epoch = a.led
    assert may_still_serve([b.promise(2), c.promise(2)])
    assert may_still_serve([LAST, replace(CURRENT, is_chosen=True)])
    assert not may_still_serve([a.promise(2), c.promise(2)])


def test_a_stored_promise_binds_a_restarted_node_and_a_mere_vote_does_not():
    group = Trio()
    a, b, c = group.nodes
    group.ask(group.begin(), b)
    for node in b, c:
        node.restart(0, group.voted)
    assert (b.follow(a), c.follow(a)) == (False, True)


def test_a_ballot_may_have_more_fields_but_no_fewer():
    assert Ballot.parse(f"{CURRENT},later=1") == CURRENT
    assert Ballot.parse(str(CURRENT).removesuffix(",group=0")) is None


def test_a_planned_switch_keeps_the_primary_only_if_it_is_ahead():
    assert choose({"a": CURRENT, "b": CURRENT}, "a", planned=True) == "b"
    assert choose({"a": replace(CURRENT, offset=101), "b": CURRENT}, "a", planned=True) == "a"


def test_an_epoch_has_one_leader_and_one_chance():
    group = Trio()
    a, b, _ = group.nodes
    assert b.promise(2, "one")
    assert not b.promise(2, "another")
    b.crash_shard()
    assert not b.lead(2)
    assert not b.promise(2, "one")
    assert not a.promise(1)  # a late request must not stop the primary of that very epoch


@pytest.mark.parametrize(
    "text", ["", "members=3", f"{CURRENT},epoch=", str(CURRENT).removesuffix(",group=0")[:-1] + "x"]
)
def test_a_malformed_ballot_never_parses_as_another(text):
    assert Ballot.parse(text) in (None, CURRENT)
    assert Ballot.parse(f"{CURRENT},later=1") == CURRENT
