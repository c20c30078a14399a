"""Tests that values that change during a slot migration arrive intact on the target shard.

The source shard runs random commands between the steps of the migration. Size thresholds are
lowered, so that most values are copied in several chunks and can change midway. In the end, both
the target's data and a replay of its AOF must equal the source's data.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from random import Random

import pytest

from protocol.reply import Reply
from protocol.slots import SLOTS
from shards.execution.batch.replay import Replay
from shards.inspect.digest import of_value
from shards.inspect.unseen import unseen
from shards.lane.context import Context
from shards.views.stream import StreamView
from tests.differential import machine
from tests.property.test_undo import commands
from tests.support.sides import Pair, Side

pytestmark = pytest.mark.long

FAMILIES = [family for family in machine.FAMILIES if family.name not in ("connection", "server")]
TINY = {
    "hash-max-listpack-entries": 2,
    "set-max-listpack-entries": 2,
    "set-max-intset-entries": 2,
    "zset-max-listpack-entries": 2,
    "list-max-listpack-size": 2,
    "stream-node-max-entries": 2,
}


SHOWN = (b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"length", b"groups")
SHOWN_OF_GROUPS = (b"name", b"pending", b"last-delivered-id", b"entries-read")


def shown_of_stream(context: Context, key: bytes) -> bytes:
    """Return the stream's metadata and consumer group state, which its digest leaves out."""
    found = []
    database = context.database
    for what, names in ((b"STREAM", SHOWN), (b"GROUPS", SHOWN_OF_GROUPS)):
        reply = Reply(2)
        context.runner.run_arguments([b"XINFO", what, key], reply)
        context.database = database  # running a command resets it
        texts = reply.take().split(b"\r\n")
        found += [texts[at + 1 : at + 3] for at, text in enumerate(texts) if text in names]
    view = StreamView.open(context, key)
    assert view is not None
    for group in view.groups():
        consumers = sorted(name for name, *_ in view.consumers(group[0]))
        found.append([group[0], *consumers, b"%r" % view.pending_range(group[0], count=0)])
    return repr(found).encode()


def digests(side: Side) -> dict[tuple[int, bytes], bytes]:
    """Map (database, key) to a digest of the value, for all keys of a shard."""
    context = side.shard.context
    before, found = context.database, {}
    with unseen(context):
        for database in range(16):
            for key in list(side.shard.keyspace.keys(database)):
                context.database = database  # a command may have changed it
                found[database, key] = of_value(context, key)
                if context.type(key, counted=False) == b"stream":
                    found[database, key] += shown_of_stream(context, key)
    context.database = before
    return found


class Logged:
    """A stand-in for a shard's AOF writer, which collects the logged commands in `text`."""

    def __init__(self) -> None:
        self.text = b""

    def record(self, _: int, __: int, database: int, ___: int, data: bytes) -> None:
        select = b"%d" % database
        self.text += b"*2\r\n$6\r\nSELECT\r\n$%d\r\n%b\r\n%b" % (len(select), select, data)

    def loaded(self, like: Side, limits: dict[str, int]) -> Side:
        """Return a new shard that has replayed this AOF, with the same clock as `like`.

        `limits` sets its encoding directives, such as hash-max-listpack-entries.
        """
        side = Side(b"\1" * SLOTS, like.passage)
        side.shard.keyspace.set_limits(limits)
        side.shard.now_ms = like.shard.now_ms
        replay = Replay(side.shard.executor.runner, self.text)
        assert replay.step(0)
        assert not replay.errors, replay.first_error
        return side


@pytest.mark.parametrize("large", ["all", "some"])
@pytest.mark.parametrize("family", FAMILIES, ids=lambda family: family.name)
def test_a_value_that_changes_while_it_is_copied_arrives_as_it_is(
    family: machine.Family, large: str
) -> None:
    chance = Random(f"{family.name} {large}")
    pair = Pair()
    limits = TINY if large == "all" else {}
    for side in (pair.source, pair.target):
        side.shard.keyspace.tune(inline_bytes_max=64 if large == "all" else 300)
        side.shard.keyspace.set_limits(limits)
    given = commands(f"moving {family.name} {large}", family)
    moves = 0
    while pair.run_some(given, chance.randrange(60)):
        log, target = Logged(), pair.target
        target.shard.context.effects.attach(log)
        if copied(pair, given, chance):
            wanted = digests(pair.source)
            pair.copy()  # computing a list's digest marks it as changed
            pair.flip()
            target.shard.context.effects.detach(log)
            assert digests(target) == wanted
            assert digests(log.loaded(target, limits)) == wanted
            target.shard.keyspace.check()
            pair.turn()
            moves += 1
        else:
            pair.give_up()
            target.shard.context.effects.detach(log)
            assert not digests(log.loaded(target, limits))
    assert moves > 3


def copied(pair: Pair, given: Iterator[Sequence[bytes]], chance: Random) -> bool:
    """Copy all keys to the target shard while the source runs commands from `given`.

    Return True on success, or False if the copy must start over, for example after FLUSHDB.
    """
    pair.begin()
    for _ in range(20):
        if not pair.copy_some(chance.randrange(1, 4)):
            return False
        pair.run_some(given, chance.randrange(6))
    return pair.copy_some(1) and (pair.copy() or True)
