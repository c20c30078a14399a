"""With `search-on-timeout return`, a query that times out at any point gives partial results."""

from itertools import count

import pytest

from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits
from tests.sim.sharers import calm_world
from tests.sim.test_batching import CALM, together
from tests.support.resp_client import parse


def replies(query, monkeypatch):
    """Run `query` repeatedly, making it time out at a later point of its execution each time.

    Stop once it finishes in time. Return that complete reply, and the set of all other replies.
    """
    world = calm_world(1, CALM)
    together(world, ("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC", "t", "TEXT"))
    for at in range(12):
        together(world, ("HSET", f"k{at}", "t", "red " * (1 + at % 5), "n", at % 3))
    found = []
    for jump in count(0, 3):
        ticks = count()
        monkeypatch.setattr(limits, "monotonic", lambda t=ticks, j=jump: 60 * (next(t) > j))
        found.append(ask(world, query))
        if next(ticks) <= jump:
            return found[-1], set(found) - {found[-1]}


def ask(world, query):
    return bytes(together(world, tuple(query.split()))[0].replies)


@pytest.mark.parametrize(
    "query",
    [
        "FT.SEARCH i red",
        "FT.SEARCH i re* WITHSCORES",
        "FT.AGGREGATE i re* ADDSCORES LOAD 1 @t",
        "FT.AGGREGATE i * LOAD 1 @__key GROUPBY 1 @__key REDUCE SUM 1 @n",
    ],
)
def test_the_other_shards_still_answer(query, monkeypatch):
    monkeypatch.setattr(SEARCH, "on_timeout", "RETURN")
    whole, partial = replies(query, monkeypatch)
    assert int(parse(whole).value[0].value) == 12
    assert 0 < max(int(parse(reply).value[0].value) for reply in partial) < 12


@pytest.mark.parametrize(
    ("policy", "query"),
    [("FAIL", "FT.SEARCH i re*"), ("RETURN", "FT.AGGREGATE i * LOAD 1 @t WITHCURSOR")],
)
def test_the_default_policy_and_cursors_fail(policy, query, monkeypatch):
    monkeypatch.setattr(SEARCH, "on_timeout", policy)
    assert replies(query, monkeypatch)[1] == {b"-ERR Timeout limit was reached\r\n"}
