"""What a script has changed in large collections is put back if it has to run elsewhere.

Random commands on collections that are too large to be copied for each; then the script names a key
of another shard, and all has to be as it was.
"""

from __future__ import annotations

from random import Random

from persistence.migration.parcel import pack
from shards.execution.scripts.scripts import ShardScripts
from shards.inspect.digest import of_value
from tests.support.shard import Shard, run
from tests.support.slots import SLOTS, slot

SCRIPTS = 100
MEMBERS = 300
SCRIPT_BYTES_MAX = 64 << 20
FOREIGN = b"elsewhere"
# Runs commands, given as their numbers of words and these words, and then needs the foreign key.
TEXT = b"""
local at = 1
while at <= #ARGV do
  local count = tonumber(ARGV[at])
  redis.pcall(unpack(ARGV, at + 1, at + count))
  at = at + count + 1
end
return redis.call('GET', 'elsewhere')
"""


def new_shard() -> Shard:
    """A shard of two, with large collections."""
    shard = Shard()
    runner = shard.executor.runner
    runner.set_slots(bytes(number != slot(FOREIGN) for number in range(SLOTS)))
    ShardScripts(runner, SCRIPT_BYTES_MAX).join(shard.executor)
    for number in range(0, MEMBERS, 10):
        some = range(number, number + 10)
        shard.call("ZADD", "zset", *(word for one in some for word in (one / 7, f"m{one}")))
        shard.call("HSET", "hash", *(word for one in some for word in (f"m{one}", one)))
        shard.call("SADD", "set", *(f"m{one}" for one in some))
        for name in ("list", "other"):
            shard.call("RPUSH", name, *(f"{one}" * 50 for one in some))
        for one in some:
            shard.call("XADD", "stream", f"{one + 1}-0", "field", one)
    shard.call("RPUSH", "short", "a", "b")
    return shard


def command(chance: Random) -> list[str]:
    def member() -> str:
        return f"m{chance.randrange(2 * MEMBERS)}"

    end, side = chance.choice("LR"), chance.choice(("LEFT", "right"))
    name, other = chance.sample(("list", "other", "short", "new"), 2)
    commands = [
        ["ZADD", "zset", *chance.choice(([], ["GT"], ["XX"], ["NX"])), "7.5", member()],
        ["ZADD", "zset", "1", member(), "wrong", member()],
        ["ZINCRBY", "zset", "-3", member()],
        ["ZREM", "zset", member(), member()],
        ["ZPOPMIN", "zset"],
        ["HSET", "hash", member(), member(), "new", "x" * chance.randrange(300)],
        ["HDEL", "hash", member(), "new"],
        ["HINCRBY", "hash", member(), "5"],
        ["SADD", "set", member(), "new"],
        ["SREM", "set", member(), "new"],
        [f"{end}PUSH", name, "x", "12", "y" * chance.randrange(9000)],
        [f"{end}POP", name],
        [f"{end}POP", name, str(chance.randrange(MEMBERS))],
        ["RPOPLPUSH", name, chance.choice((name, other, "set"))],
        ["LMOVE", name, other, side, chance.choice(("LEFT", "RIGHT"))],
        ["LREM", name, "1", str(chance.randrange(MEMBERS)) * 50],
        ["XADD", "stream", "*", "field", "x" * chance.randrange(3000)],
        ["XADD", "stream", "MAXLEN", "~", str(chance.randrange(2 * MEMBERS)), "*", "other", "y"],
        ["XTRIM", "stream", "MAXLEN", "~", str(chance.randrange(MEMBERS // 2, 2 * MEMBERS))],
        ["XDEL", "stream", f"{chance.randrange(MEMBERS)}-0"],
        ["DEL", chance.choice(("zset", "hash", "set", "list", "stream"))],
        ["EXPIRE", "zset", "100"],
    ]
    weights = [1] * (len(commands) - 2) + [0.1, 0.1]
    return chance.choices(commands, weights)[0]


def contents(shard: Shard) -> dict[bytes, object]:
    """All keys; of a stream every byte, of others what a client can see."""
    found: dict[bytes, object] = {}
    for key in shard.keyspace.keys(0):
        kind = shard.call("OBJECT", "ENCODING", key), shard.call("PTTL", key)
        value = pack(shard.context, key) if key == b"stream" else of_value(shard.context, key)
        found[key] = kind, value
    return found


def test_what_a_script_has_done_to_large_collections_is_put_back() -> None:
    chance = Random(1)
    shard = new_shard()
    before = contents(shard)
    for number in range(SCRIPTS):
        words = []
        for _ in range(chance.randint(1, 8)):
            one = command(chance)
            words += [str(len(one)), *one]
        text = b"-- %d" % number + TEXT  # a script that was ended is not tried for a while
        shard.send(run([["EVAL", text, 0, *words]]))
        (part,) = shard.parts()
        assert part.elsewhere
        assert contents(shard) == before, (number, words)
        if number % 50 == 0:
            shard.keyspace.check()
    shard.keyspace.check()
