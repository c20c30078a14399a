"""Workloads modelled on applications. Those named `x-...` use keys on several shards."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import zip_longest
from string import ascii_lowercase

WAIT = ""  # in a list of commands: wait for the replies so far before sending more
VALUE = "v" * 64


@dataclass(frozen=True, slots=True)
class Workload:
    """The commands that a client sends for one application-level operation, over and over.

    In the commands, @a, @b, ... stand for random numbers (see scripted_load.c).
    """

    name: str
    about: str
    commands: tuple[str, ...]
    depth: int = 1  # operations pipelined by each client
    preload: bool = False  # create all k:NNNNNN keys first, so that reads hit
    background: tuple[str, ...] = ()  # run on extra connections, and not counted


RATE_LIMIT = (
    "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],60) end return n"
)
TRANSFER = (
    "local b=tonumber(redis.call('get',KEYS[1]) or 0) redis.call('set',KEYS[1],b-1) "
    "return redis.call('incr',KEYS[2])"
)
ADD_JOB = (
    "local id=redis.call('incr',KEYS[1]) redis.call('hset','q:job:'..id,'data',ARGV[1]) "
    "redis.call('xadd',KEYS[3],'maxlen','~',10000,'*','added',id) "
    "return redis.call('lpush',KEYS[2],id)"
)
TAKE_JOB = (
    "local id=redis.call('rpop',KEYS[1]) if not id then return end "
    "local d=redis.call('hgetall','q:job:'..id) redis.call('del','q:job:'..id) "
    "redis.call('xadd',KEYS[2],'maxlen','~',10000,'*','done',id) return d"
)
QUEUE = (
    f'EVAL "{ADD_JOB}" 3 q:id q:wait q:events {VALUE}',
    WAIT,
    f'EVAL "{TAKE_JOB}" 2 q:wait q:events',
)
SET, GET = f"SET k:@a {VALUE} EX 600", "GET k:@b"
TEN_KEYS = [f"k:@{letter}" for letter in "abcdefghij"]
MSET = "MSET " + " ".join(f"{key} {VALUE}" for key in TEN_KEYS)

WORKLOADS = (
    Workload("cache", "`SET`, then `GET`", (SET, WAIT, GET), preload=True),
    Workload("cache-p16", "`SET` and `GET`, in pipelines of 16", (SET, GET), 8, preload=True),
    Workload("limiter-lua", "Lua rate limiter on one key", (f'EVAL "{RATE_LIMIT}" 1 rl:@a',)),
    Workload(
        "session-multi",
        "`MULTI` on one key",
        ("MULTI", f"HSET s:@a user {VALUE}", "EXPIRE s:@a 600", "EXEC"),
    ),
    Workload("x-mget10", "`MGET` of 10 keys", ("MGET " + " ".join(TEN_KEYS),), preload=True),
    Workload("x-mset10", "`MSET` of 10 keys", (MSET,)),
    Workload("x-mset10-p16", "`MSET` of 10 keys, in pipelines of 16", (MSET,), 16),
    Workload(
        "x-multi-hot",
        "`MULTI` that enqueues a job, with three hot keys",
        (
            "MULTI",
            "SADD queues default",
            f"HSET job:@a data {VALUE}",
            "LPUSH queue:default @a",
            "LTRIM queue:default 0 999",
            "INCR stat:enqueued",
            "EXEC",
        ),
    ),
    Workload(
        "x-watch",
        "`WATCH`, `GET` and `MULTI` on two keys",
        ("WATCH a:@a a:@b", WAIT, "GET a:@a", WAIT, "MULTI", "DECR a:@a", "INCR a:@b", "EXEC"),
    ),
    Workload(
        "x-lmove",
        "`LPUSH`, `BLMOVE`, then `LPOP`",
        (
            "LPUSH pending job@a",
            WAIT,
            "BLMOVE pending working:@a RIGHT LEFT 1",
            WAIT,
            "LPOP working:@a",
        ),
    ),
    Workload(
        "x-brpop3",
        "`LPUSH`, then `BRPOP` on three queues",
        ("LPUSH queue:low job@a", WAIT, "BRPOP queue:critical queue:default queue:low 1"),
    ),
    Workload(
        "x-rename", "`SET`, then `RENAME`", (f"SET tmp:@a@b {VALUE}", WAIT, "RENAME tmp:@a@b k:@a")
    ),
    Workload(
        "x-sinter",
        "`SADD` to two sets, then `SINTER`",
        ("SADD t:@a 1 2 3 4", "SADD t:@b 3 4 5 6", WAIT, "SINTER t:@a t:@b"),
    ),
    Workload("x-lua-2keys", "Lua transfer between two keys", (f'EVAL "{TRANSFER}" 2 a:@a a:@b',)),
    Workload("x-lua-queue", "Lua job queue with undeclared keys", QUEUE),
    Workload(
        "cache-beside-queue",
        "`SET`, then `GET`, while other clients run the Lua job queue",
        (SET, WAIT, GET),
        preload=True,
        background=QUEUE,
    ),
)
# The scaling sweep adds these.
SCRIPTED = (
    Workload(
        "lua-p16",
        "Lua counter, in pipelines of 16",
        ("EVAL \"return redis.call('incr',KEYS[1])\" 1 c:@a",),
        16,
    ),
    Workload(
        "bull-queue",
        "The Lua job queue with BullMQ's key names",
        tuple(command.replace("q:", "bull:mail:") for command in QUEUE),
    ),
)
# Batch jobs and cache warm-ups, which saturate one core. bench/durable.py runs these.
PIPELINES = (
    Workload("set-p64", "`SET`", (SET,), 64),
    Workload("mset-p16", "`MSET` of 10 keys", (MSET,), 16),
    Workload("mset-p64", "`MSET` of 10 keys", (MSET,), 64),
    Workload("mset-600b-p4", "`MSET` of 600-byte values", (MSET.replace(VALUE, "v" * 600),), 4),
    Workload("mget-p16", "`MGET` of 10 keys", ("MGET " + " ".join(TEN_KEYS),), 16, preload=True),
    Workload(
        "unlink-p32",
        "`SET`, and `UNLINK` of 10 keys",
        (f"SET k:@a {VALUE}", "UNLINK " + " ".join(TEN_KEYS)),
        32,
    ),
    Workload(
        "multi-p32",
        "`MULTI` with one hot key",
        ("MULTI", f"HSET user:@a name {VALUE}", "ZADD by-name 1 @a", "EXPIRE user:@a 600", "EXEC"),
        32,
    ),
    Workload(
        "multi-counters-p32",
        "`MULTI` with three counters",
        ("MULTI", "INCR day:@a", "INCR hour:@b", "INCR page:@c", "EXEC"),
        32,
    ),
    Workload(
        "multi-of-msets",
        "`MULTI` with two `MSET`s and a `DEL`, of 10 keys each",
        (
            "MULTI",
            MSET,
            MSET.replace("k:", "j:"),
            "DEL " + " ".join(TEN_KEYS).replace("k:", "old:"),
            "EXEC",
        ),
    ),
    Workload(
        "lua-and-get-p16", "Lua rate limiter and `GET`", (f'EVAL "{RATE_LIMIT}" 1 rl:@a', GET), 16
    ),
    Workload(
        "rename-p16", "`SET` and `RENAME`", (f"SET tmp:@a@b {VALUE}", "RENAME tmp:@a@b k:@a"), 16
    ),
)


def _in_cache(name: str, about: str, *requests: tuple[str, ...]) -> Workload:
    """Return four pipelines of 24 cache commands. Each request sits in the middle of one."""
    commands: list[str] = []
    for trip, request in zip_longest(range(4), requests, fillvalue=()):
        keys = [f"k{trip}:@{letter}" for letter in ascii_lowercase[:24]]
        cache = [f"GET {k}" if at % 4 else f"SET {k} {VALUE} EX 600" for at, k in enumerate(keys)]
        commands += [*cache[:12], *request, *cache[12:], WAIT]
    return Workload(name, about, tuple(commands[:-1]), preload=True)


def _queue(prefix: str) -> list[tuple[str, ...]]:
    return [(command.replace("q:", prefix),) for command in QUEUE if command != WAIT]


UNLOCK = "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0"
# A busy cache in which about one request in a hundred does something else. mixed.py runs these.
MIXED = (
    _in_cache("plain", "nothing else"),
    _in_cache("lock", "a lock", ("SET l:@y t NX PX 30000",), (f'EVAL "{UNLOCK}" 1 l:@y t',)),
    _in_cache(
        "result",
        "`MULTI` with `PUBLISH`",
        ("MULTI", f"SETEX r:@y 600 {VALUE}", f"PUBLISH r:@y {VALUE}", "EXEC"),
    ),
    _in_cache(
        "short-ttl",
        "`MULTI` on two rate limits",
        ("MULTI", "INCR ip:@y", "EXPIRE ip:@y 10", "INCR user:@z", "EXPIRE user:@z 10", "EXEC"),
    ),
    _in_cache("rename", "`RENAME`", (f"SET tmp:@y@z {VALUE}", "RENAME tmp:@y@z page:@y")),
    _in_cache("sinter", "`SINTER`", ("SADD t:@y 1 2 3", "SINTER t:@y t:@z")),
    _in_cache("lua-2keys", "a script on two keys", (f'EVAL "{TRANSFER}" 2 a:@y a:@z',)),
    _in_cache(
        "lua-no-keys",
        "a script without `KEYS`",
        ("EVAL \"return redis.call('incr',ARGV[1])\" 0 n:@y",),
    ),
    _in_cache(
        "lmove",
        "an `LMOVE` queue",
        ("LPUSH pending job@y",),
        ("LMOVE pending working:@y RIGHT LEFT",),
        ("LPOP working:@y",),
    ),
    _in_cache("bull-queue", "a Lua queue, BullMQ's prefix", *_queue("bull:mail:")),
    _in_cache("lua-queue", "a Lua queue, another prefix", *_queue("q:")),
)
