"""Negative controls: the checks of the randomized swarm test detect deliberately damaged data."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

import pytest

from tests.checking.ledger import Ledger, Outcome, Write
from tests.swarm.checks import verify
from tests.swarm.clients import Client, Load
from tests.swarm.indexes import SCHEMAS, create_indexes
from tests.swarm.topologies import Standalone
from tests.swarm.workloads import WORKLOADS

pytestmark = [pytest.mark.distributed, pytest.mark.usefixtures("ours_only")]


def test_lost_writes_and_wrong_indexes_are_noticed() -> None:
    with Standalone({"shards": 2, "io-workers": 1}, Random(0)) as group, Load(group, {}, 0) as load:
        group.start()
        group.has_indexes = True
        create_indexes(group.primary)
        client = Client(group, Random(0))
        group.callback(client.close)
        for name in ["json_writes", "bloom_additions", "searches"] * 60:
            WORKLOADS[name].request(client)
        verify(group, load)

        def is_noticed(problem, *commands):
            client.call(*(command.split() for command in commands))
            with pytest.raises(AssertionError, match=problem):
                verify(group, load)

        is_noticed("repeated", "JSON.ARRAPPEND doc:0:0 $.log " + _first_token(group))
        is_noticed("lost|torn", "JSON.CLEAR doc:0:0 $.log", "JSON.CLEAR doc:0:1 $.log")
        is_noticed("bloom:0:0", "DEL bloom:0:0")
        group.ledger.writes.clear()
        narrower = SCHEMAS["hashes"].replace("item:", "item:ttl")
        is_noticed("missing={'", "FT.DROPINDEX hashes", f"FT.CREATE hashes {narrower}")
        is_noticed("the indexes are", "FT.DROPINDEX documents")


# `present` has the writes that survived. `problem` matches the expected error, if there is one.
@pytest.mark.parametrize(
    ("present", "problem"),
    [("a", ""), ("ab", ""), ("ac", ""), ("abcd", ""), ("", "lost: a"), ("abd", "gap .*: c")],
)
def test_only_a_prefix_of_the_history_may_survive(present, problem):
    """The data check tolerates losing the newest writes, but not a gap or a lost durable write."""
    ledger = Ledger()
    # "a" is durable. Then "b" and "c" run concurrently, and "d" follows both.
    for token, sent, answered in (("a", 0, 1), ("b", 2, 4), ("c", 3, 5), ("d", 6, 7)):
        ledger.writes.append(Write(token, (("key",),), Outcome.ACKNOWLEDGED, sent, answered))
    with pytest.raises(AssertionError, match=problem) if problem else nullcontext():
        ledger.check(lambda sent: {"key": list(present)}, prefix_from=1)


def _first_token(group):
    return group.primary.ask("JSON.GET", "doc:0:0", ".log[0]")
