"""Helpers for testing script rollbacks: run a script on a shard, and capture the shard's data."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from persistence.migration.parcel import pack
from shards.execution.scripts.scripts import ShardScripts
from shards.inspect.digest import of_value
from shards.inspect.unseen import unseen
from tests.support.shard import Shard, Word, run
from tests.support.slots import SLOTS, slot

SCRIPT_BYTES_MAX = 64 << 20
FOREIGN = b"elsewhere"
OWNED = b"\1" * slot(FOREIGN) + b"\0" + b"\1" * (SLOTS - 1 - slot(FOREIGN))
BUCKETS_AT, ENCODING_AT, HASHTABLE, QUICKLIST = 12, 21, 2, 9  # in the header of a serialized key
# ARGV holds commands, each preceded by its number of arguments.
TEXT = b"""
local at = 1
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  redis.pcall(unpack(ARGV, at + 1, at + count))
  at = at + count + 1
end
"""
_numbers = count()


def enable_scripts(shard: Shard) -> Shard:
    ShardScripts(shard.executor.runner, SCRIPT_BYTES_MAX).join(shard.executor)
    return shard


def new_shard() -> Shard:
    """Return a shard with scripting enabled that owns all slots except that of the key FOREIGN."""
    shard = Shard()
    shard.executor.runner.set_slots(OWNED)
    return enable_scripts(shard)


def run_script(shard: Shard, commands: Sequence[Sequence[Word]], *, commit: bool) -> None:
    """Run commands in a script that the shard has not seen before.

    If `commit` is false, the script ends with DBSIZE. That command needs other shards, so the shard
    rolls the script back.
    """
    if not commit:
        commands = [*commands, ["DBSIZE"]]
    arguments = [word for command in commands for word in (len(command), *command)]
    shard.send(run([["EVAL", b"-- %d" % next(_numbers) + TEXT, 0, *arguments]]))
    (part,) = shard.parts()
    assert bool(part.elsewhere) != commit


def contents(shard: Shard) -> dict[tuple[int, bytes], object]:
    """Return {(database, key): serialized key} for all live keys, to compare two states.

    The bytes cover the value, encoding, expiry and LRU/LFU data. They do not depend on the order
    within a hash table, or on how a list is split into nodes.
    """
    context = shard.context
    found: dict[tuple[int, bytes], object] = {}
    before = context.database
    with unseen(context):
        for context.database in range(16):
            for key in shard.keyspace.keys(context.database):
                parcel = pack(context, key)
                if parcel[ENCODING_AT] == HASHTABLE:  # its bucket count only decides the order
                    parcel = parcel[:BUCKETS_AT] + bytes(4) + parcel[BUCKETS_AT + 4 :]
                if parcel[ENCODING_AT] in (HASHTABLE, QUICKLIST):
                    parcel = parcel[: ENCODING_AT + 1] + of_value(context, key)
                found[context.database, key] = parcel
    context.database = before
    return found
