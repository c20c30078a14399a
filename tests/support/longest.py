"""Find the slowest single commands while a collection grows large and then shrinks again.

    python -m tests.support.longest hash 1000000 [threshold in us]

Each data type has a "life": a fixed sequence of commands that grows a collection, tries other
commands on it at various sizes, and shrinks it. An in-process shard runs the life, and the CPU time
of each command is measured.

Noise from the machine can make any command slow once. So the life is repeated, and a command is
reported only if it exceeds the threshold every time.
"""

from __future__ import annotations

import gc
import json
import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ProcessPoolExecutor

from shards.memory.heap import tune_allocator
from tests.support.envelopes import PART, REPLY_HEADER, read_replies, requests
from tests.support.shard import Shard, Word, run

LIMIT_US = 1000.0
REPEATS = 5
STAGES = 60  # evenly spaced sizes at which a collection is probed, besides the small sizes
SMALL = 1200  # larger than every size limit of a compact encoding
SMALL_STEP = 8
ENDINGS_COUNT = 20_000  # bounds the size at which a collection is freed in every way in ENDINGS
TAGS = 2048  # hash tags for the keys of the "spread" life
HOLE = b"\xff" * 8  # the placeholder for a member in a template
REPLY_AT = REPLY_HEADER.size + PART.size

Template = tuple[bytes, ...]
Step = tuple[bytes, bool]  # a message, and whether its time counts
Life = Generator[Step, bytes]


def message(*words: Word) -> bytes:
    """Encode one command as a worker's request message."""
    return requests(1, [run([words])])


def template(*words: Word) -> Template:
    """Encode a command, and split the bytes at each HOLE, an 8-byte placeholder argument.

    To fill in the placeholders, call `value.join(pieces)` on the result. `value` must be 8 bytes
    long too, because the lengths are already encoded.
    """
    return tuple(message(*words).split(HOLE))


def text(n: int) -> bytes:
    """Return the nth 8-digit number, for use as a collection member, score or stream ID."""
    return b"%d" % (10_000_000 + n)


def word(n: int) -> bytes:
    """Return a unique 8-byte string for `n` that is not a number, such as b"m0000042"."""
    return b"m%07d" % n


def cursor_of(reply: bytes) -> bytes:
    """The cursor of a SCAN's reply."""
    return reply.split(b"\r\n", 3)[2]


class Driver(Shard):
    """A shard whose commands are timed."""

    def __init__(self) -> None:
        super().__init__()
        self.keyspace.start_reaper()
        self.executor.answers.unread_bytes_max = 1 << 62  # no worker acknowledges replies

    def execute(self, message: bytes, refused: bool = False) -> tuple[int, bytes]:
        """Run the request `message`. Return (thread CPU time in nanoseconds, first reply message).

        An error reply raises AssertionError unless `refused` is true. Any further messages from the
        shard are discarded.
        """
        clock, which = time.clock_gettime_ns, time.CLOCK_THREAD_CPUTIME_ID
        link = self.links[0]
        link.post(message)
        service = self.executor.service
        before = clock(which)
        service()
        spent = clock(which) - before
        reply = link.fetch()
        assert reply is not None
        if not refused and reply[REPLY_AT : REPLY_AT + 1] == b"-":
            raise AssertionError((message, reply))
        for link in (*self.links, *self.bulk):
            while link.fetch() is not None:
                pass
        return spent, reply

    def wait_for_reaper(self) -> None:
        """Wait until the lazy-free thread is idle.

        Its work is not measured, but it would slow down timed commands by taking allocator locks.
        """
        while self.keyspace.lazyfree_pending:
            time.sleep(0.001)


def stages(count: int) -> Iterator[tuple[int, bool]]:
    """Yield (size, is_sampled) for each collection size from 0 to `count` - 1.

    `is_sampled` marks the sizes at which to time extra commands. These are many small sizes, about
    STAGES evenly spaced ones, and the last one.
    """
    step = max(count // STAGES, 1)
    for n in range(count):
        yield n, n % step == 0 or (n < SMALL and n % SMALL_STEP == 0) or n == count - 1


def probe(probes: list[bytes | Callable[[bytes], Life]]) -> Life:
    """Yield each encoded request in `probes` as a step to be timed, that is, as (request, True).

    An item that was made by `scan()` expands to the first few requests of a scan.
    """
    for one in probes:
        if isinstance(one, bytes):
            yield one, True
        else:
            yield from one(b"0")


def scan(*words: Word) -> Callable[[bytes], Life]:
    """Return a generator function that fetches four pages with the SCAN-like command `words`.

    The word "cursor" stands for the current cursor, as in `scan("HSCAN", "key", "cursor")`.
    """

    def pages(cursor: bytes) -> Life:
        for _ in range(4):
            reply = yield message(*(cursor if part == "cursor" else part for part in words)), True
            cursor = cursor_of(read_replies(reply)[1][0].data)

    return pages


COMMON: list[bytes | Callable[[bytes], Life]] = [
    message("TYPE", "key"),
    message("OBJECT", "ENCODING", "key"),
    message("MEMORY", "USAGE", "key"),
    message("MEMORY", "USAGE", "key", "SAMPLES", 5),
    message("EXISTS", "key"),
    message("EXPIRE", "key", 1000),
    message("TTL", "key"),
    message("PERSIST", "key"),
    message("RENAME", "key", "{key}2"),
    message("RENAME", "{key}2", "key"),
    message("MOVE", "key", 1),
    message("SWAPDB", 0, 1),
]


ENDINGS_OF_ALL: list[list[Word]] = [["UNLINK", "{key}2"], ["TYPE", "{key}2"], ["FLUSHDB", "ASYNC"]]
ENDINGS: list[list[Word]] = [
    ["DEL", "{key}2"],
    ["SET", "{key}2", "x"],
    ["RENAME", "{key}3", "{key}2"],
    ["COPY", "{key}3", "{key}2", "REPLACE"],
    ["SORT", "none", "STORE", "{key}2"],
    ["SUNIONSTORE", "{key}2", "{key}4"],
    ["ZUNIONSTORE", "{key}2", 1, "{key}4"],
    ["EXPIRE", "{key}2", -1],
    *ENDINGS_OF_ALL,
]


def endings(driver: Driver, several: bool) -> Life:
    """Yield (request, is_timed) pairs that copy the key named "key", and time freeing the copy.

    Copies are freed by UNLINK, expiry and FLUSHDB ASYNC. `several` adds DEL and various overwrites.
    Each needs a fresh copy, which is slow for a very large collection.
    """
    for ending in ENDINGS if several else ENDINGS_OF_ALL:
        yield message("COPY", "key", "{key}2", "REPLACE"), False
        yield message("SET", "{key}3", "x"), False
        yield message("DEL", "{key}4"), False
        yield message("SADD", "{key}4", "x"), False
        if ending[0] == "TYPE":
            yield message("PEXPIRE", "{key}2", 5), False
            driver.now_ms += 10
        if ending[0] == "FLUSHDB":
            yield message("MOVE", "{key}2", 2), False
            yield message("SWAPDB", 0, 2), False
        yield message(*ending), True
        if ending[0] == "FLUSHDB":
            yield message("SWAPDB", 0, 2), False
        driver.wait_for_reaper()
        # Time the next allocations too: the allocator may first have to sort the freed blocks.
        for size in (10, 30, 100, 300, 1000, 3000, 10_000):
            yield message("SET", "{key}4", "x" * size), True
    yield message("DEL", "{key}2", "{key}3", "{key}4"), False


def simple(
    driver: Driver,
    count: int,
    add: list[Template],
    member: Callable[[int], bytes],
    probes: list[bytes | Callable[[bytes], Life]],
    remove: list[Template],
) -> Life:
    """Yield (request, is_timed) pairs that grow a collection to `count` members and empty it.

    `member(n)` returns the nth member. `add` and `remove` are templates of the commands that add
    and remove one member, used in rotation. `probes` are extra requests to time at various sizes.
    """
    for n, staged in stages(count):
        yield member(n * 7919 % count).join(add[n % len(add)]), True
        if staged:
            yield from probe(probes)
            yield from probe(COMMON)
        if n == min(count, ENDINGS_COUNT) // 2:
            yield from endings(driver, True)
    yield from endings(driver, False)
    left = count
    for n, staged in stages(count):
        # Remove the members in a different order than they were added.
        yield member(n * 104729 % count).join(remove[n % len(remove)]), True
        left -= 1
        if staged and left > 1:
            yield from probe(probes)


def hash_life(driver: Driver, count: int) -> Life:
    probes: list[bytes | Callable[[bytes], Life]] = [
        message("HSET", "key", "one", "value"),
        message("HGET", "key", "one"),
        message("HSET", "key", "one", "a longer value"),
        message("HSETNX", "key", "one", "value"),
        message("HINCRBY", "key", "number", 1),
        message("HINCRBYFLOAT", "key", "number", "1"),
        message("HMGET", "key", "one", "number", "none"),
        message("HEXISTS", "key", "one"),
        message("HSTRLEN", "key", "one"),
        message("HLEN", "key"),
        message("HRANDFIELD", "key"),
        message("HRANDFIELD", "key", 3, "WITHVALUES"),
        message("HRANDFIELD", "key", -10),
        scan("HSCAN", "key", "cursor", "COUNT", 10),
        message("HDEL", "key", "one"),
    ]
    yield from simple(
        driver,
        count,
        [template("HSET", "key", HOLE, "value")],
        word,
        probes,
        [template("HDEL", "key", HOLE)],
    )


def set_probes() -> list[bytes | Callable[[bytes], Life]]:
    return [
        message("SADD", "key", "20000000"),
        message("SISMEMBER", "key", "20000000"),
        message("SMISMEMBER", "key", "20000000", "none"),
        message("SCARD", "key"),
        message("SRANDMEMBER", "key"),
        message("SRANDMEMBER", "key", 3),
        message("SRANDMEMBER", "key", -10),
        message("SADD", "{key}small", "20000000", "1"),
        message("SINTER", "key", "{key}small"),
        message("SINTERCARD", 2, "key", "{key}small", "LIMIT", 1),
        message("SDIFF", "{key}small", "key"),
        message("SMOVE", "key", "{key}other", "20000000"),
        message("SMOVE", "{key}other", "key", "20000000"),
        message("SMOVE", "key", "{key}other", "20000000"),
        scan("SSCAN", "key", "cursor", "COUNT", 10),
        message("DEL", "{key}other"),
    ]


def set_life(driver: Driver, count: int) -> Life:
    add, remove = template("SADD", "key", HOLE), template("SREM", "key", HOLE)
    yield from simple(driver, count, [add], word, set_probes(), [remove])


def intset_life(driver: Driver, count: int) -> Life:
    """Yield the commands that grow a set to `count` integers, probe it, and empty it with SPOP."""
    add, pop = template("SADD", "key", HOLE), message("SPOP", "key")
    yield from simple(driver, count, [add], text, set_probes(), [(pop,)])


def zset_life(driver: Driver, count: int) -> Life:
    probes: list[bytes | Callable[[bytes], Life]] = [
        message("ZADD", "key", 15_000_000, "one"),
        message("ZINCRBY", "key", 1, "one"),
        message("ZADD", "key", "GT", 10, "one"),
        message("ZSCORE", "key", "one"),
        message("ZMSCORE", "key", "one", "none"),
        message("ZRANK", "key", "one"),
        message("ZREVRANK", "key", "one", "WITHSCORE"),
        message("ZCARD", "key"),
        message("ZRANGE", "key", 0, 9, "WITHSCORES"),
        message("ZRANGE", "key", -10, -1),
        message("ZRANGE", "key", count // 2, count // 2 + 9),
        message("ZRANGE", "key", "(10500000", "+inf", "BYSCORE", "LIMIT", 5, 10),
        message("ZREVRANGEBYSCORE", "key", "+inf", 10_500_000, "LIMIT", 5, 10),
        message("ZRANGEBYLEX", "key", "-", "+", "LIMIT", 0, 10),
        message("ZCOUNT", "key", 10_100_000, 10_900_000),
        message("ZLEXCOUNT", "key", "-", "+"),
        message("ZRANDMEMBER", "key"),
        message("ZRANDMEMBER", "key", 3, "WITHSCORES"),
        message("ZRANDMEMBER", "key", -10),
        message("ZRANGESTORE", "{key}other", "key", 0, 9),
        message("ZREM", "key", "one"),
        message("ZADD", "key", 1, "first", 99_000_000, "last"),
        message("ZPOPMIN", "key"),
        message("ZPOPMAX", "key"),
        message("ZADD", "key", 1, "first", 99_000_000, "last"),
        message("ZREMRANGEBYRANK", "key", 0, 0),
        message("ZREMRANGEBYSCORE", "key", 99_000_000, 99_000_000),
        scan("ZSCAN", "key", "cursor", "COUNT", 10),
        message("DEL", "{key}other"),
    ]
    yield from simple(
        driver,
        count,
        [template("ZADD", "key", HOLE, HOLE)],
        text,
        probes,
        [
            template("ZREM", "key", HOLE),
            (message("ZPOPMIN", "key"),),
            (message("ZREMRANGEBYRANK", "key", -1, -1),),
        ],
    )


def list_life(driver: Driver, count: int, size: int = -2, depth: int = 0) -> Life:
    driver.keyspace.set_limits({"list-max-listpack-size": size, "list-compress-depth": depth})
    probes: list[bytes | Callable[[bytes], Life]] = [
        message("LPUSH", "key", "first"),
        message("RPUSH", "key", "last"),
        message("LPUSHX", "key", "first"),
        message("RPUSHX", "key", "last"),
        message("LLEN", "key"),
        message("LINDEX", "key", 0),
        message("LINDEX", "key", -1),
        message("LRANGE", "key", 0, 9),
        message("LRANGE", "key", -10, -1),
        message("LSET", "key", 0, "another first"),
        message("LSET", "key", -1, "another last"),
        message("LPOS", "key", "another first"),
        message("LPOS", "key", "another last", "RANK", -1),
        message("LINSERT", "key", "BEFORE", "another first", "new"),
        message("LREM", "key", 1, "new"),
        message("LMOVE", "key", "key", "LEFT", "RIGHT"),
        message("RPOPLPUSH", "key", "key"),
        message("LMOVE", "key", "{key}other", "RIGHT", "LEFT"),
        message("LMPOP", 1, "key", "LEFT"),
        message("LPOP", "key"),
        message("RPOP", "key", 1),
        message("LTRIM", "key", 0, -1),
        message("DEL", "{key}other"),
    ]
    yield from simple(
        driver,
        count,
        [template("RPUSH", "key", HOLE), template("LPUSH", "key", HOLE)],
        word,
        probes,
        [(message("LPOP", "key"),), (message("RPOP", "key"),), (message("LPOP", "key", 1),)],
    )


def compressed_life(driver: Driver, count: int) -> Life:
    """Yield commands that grow a compressed list to `count` elements and then empty it.

    The list uses the largest node size.
    """
    yield from list_life(driver, count, -5, 1)


def stream_life(driver: Driver, count: int) -> Life:
    """Yield (request, is_timed) pairs that grow a stream to `count` entries and then shrink it.

    A consumer group reads every entry, but acknowledges none until the stream has its full size.
    """
    probes: list[bytes | Callable[[bytes], Life]] = [
        message("XLEN", "key"),
        message("XRANGE", "key", "-", "+", "COUNT", 10),
        message("XREVRANGE", "key", "+", "-", "COUNT", 10),
        message("XRANGE", "key", 10_500_000, "+", "COUNT", 10),
        message("XREAD", "COUNT", 1, "STREAMS", "key", 0),
        message("XINFO", "STREAM", "key"),
        message("XINFO", "GROUPS", "key"),
        message("XINFO", "CONSUMERS", "key", "group"),
        message("XPENDING", "key", "group"),
        message("XPENDING", "key", "group", "-", "+", 10),
        message("XPENDING", "key", "group", "-", "+", 10, "consumer"),
        message("XCLAIM", "key", "group", "another", 0, "10000000-0"),
        message("XAUTOCLAIM", "key", "group", "consumer", 0, "0", "COUNT", 10),
        message("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 1, "STREAMS", "key", 0),
        message("XTRIM", "key", "MAXLEN", "~", count),
        message("XGROUP", "CREATE", "key", "second", 0),
        message("XREADGROUP", "GROUP", "second", "c", "COUNT", 1, "STREAMS", "key", ">"),
        message("XGROUP", "CREATECONSUMER", "key", "second", "d"),
        message("XGROUP", "DELCONSUMER", "key", "second", "c"),
        message("XGROUP", "DESTROY", "key", "second"),
    ]
    read = message("XREADGROUP", "GROUP", "group", "consumer", "COUNT", 1, "STREAMS", "key", ">")
    added = [
        template("XADD", "key", HOLE, "field", "value"),
        template("XADD", "key", "MAXLEN", "~", count * 2, HOLE, "field", "value"),
    ]
    yield message("XGROUP", "CREATE", "key", "group", "$", "MKSTREAM"), False
    for n, staged in stages(count):
        yield text(n).join(added[n & 1]), True
        yield read, True
        if staged:
            yield from probe(probes)
            yield from probe(COMMON)
    yield from endings(driver, count <= ENDINGS_COUNT)
    acknowledge, delete = template("XACK", "key", "group", HOLE), template("XDEL", "key", HOLE)
    for n, staged in stages(count):
        yield text(n * 104729 % count).join(acknowledge), True
        if staged:
            yield from probe(probes)
    for n, staged in stages(count // 2):
        yield text(n * 2).join(delete), True
        if staged:
            yield from probe(probes)
    # Approximate trimming removes whole nodes, a few per command.
    for n in range(count // 200):
        yield message("XTRIM", "key", "MAXLEN", "~", count // 2 - n * 100, "LIMIT", 200), True


def bitmap_life(driver: Driver, count: int) -> Life:
    """Yield (request, is_timed) pairs that grow a string by 8 bytes `count` times.

    They also time other string commands at various sizes, and the freeing of the full-size string.
    """
    for n, staged in stages(count):
        if n & 1:
            yield message("SETBIT", "key", n * 64 + 63, 1), True
        else:
            yield message("APPEND", "key", b"8 bytes."), True
        if staged:
            yield from probe(
                [
                    message("SETBIT", "key", 7, 1),
                    message("GETBIT", "key", n * 64),
                    message("BITFIELD", "key", "SET", "u8", n * 32, 200, "INCRBY", "i16", 16, 1),
                    message("SETRANGE", "key", n * 4, "some"),
                    message("GETRANGE", "key", -10, -1),
                    message("STRLEN", "key"),
                    message("BITCOUNT", "key", 0, 100),
                    message("BITPOS", "key", 1),
                    *COMMON,
                ]
            )
    yield from endings(driver, True)


def log_life(driver: Driver, count: int) -> Life:
    """Yield commands that add `count` elements to a HyperLogLog, and read it as it grows.

    Its encoding changes from sparse to dense along the way.
    """
    add = template("PFADD", "key", HOLE)
    for n, staged in stages(count):
        yield text(n).join(add), True
        if staged:
            yield from probe([message("PFCOUNT", "key"), *COMMON])


def keyspace_life(driver: Driver, count: int, tags: int) -> Life:
    """Yield (request, is_timed) pairs that create `count` keys, change TTLs and delete the keys.

    The keys are spread over `tags` different hash tags.
    """
    names = [b"{%d}" % tag for tag in range(tags)]
    changes = [
        [template(words[0], name + HOLE, *words[1:]) for name in names]
        for words in (
            ["SET", "value", "EX", "1000"],
            ["SET", "value"],
            ["EXPIRE", "1000"],
            ["PERSIST"],
            ["DEL"],
            ["UNLINK"],
        )
    ]
    probes: list[bytes | Callable[[bytes], Life]] = [
        scan("SCAN", "cursor", "COUNT", 10),
        scan("SCAN", "cursor", "COUNT", 10, "TYPE", "hash"),
        message("RANDOMKEY"),
        message("DBSIZE"),
        message("SET", "{0}one", "value"),
        message("GET", "{0}one"),
        message("INCR", "{0}number"),
        message("RENAME", "{0}one", "{0}two"),
        message("COPY", "{0}two", "{0}one"),
        message("MSET", "{0}one", "1", "{0}two", "2"),
        message("TOUCH", "{0}one", "{0}two"),
        message("DEL", "{0}one", "{0}two", "{0}number"),
        message("SWAPDB", 0, 1),
        message("SWAPDB", 0, 1),
    ]
    for n, staged in stages(count):
        key = n * 7919 % count
        yield word(key).join(changes[n & 1][key % tags]), True
        if staged:
            yield from probe(probes)
    for turn in (2, 3, 2):
        for n, staged in stages(count):
            key = n * 104729 % count
            yield word(key).join(changes[turn][key % tags]), True
            if staged:
                yield from probe(probes)
    for n, staged in stages(count):
        key = n * 15485863 % count
        yield word(key).join(changes[4 + (n & 1)][key % tags]), True
        if staged:
            yield from probe(probes)


def slot_life(driver: Driver, count: int) -> Life:
    yield from keyspace_life(driver, count, 1)


def spread_life(driver: Driver, count: int) -> Life:
    yield from keyspace_life(driver, count, TAGS)
    yield message("SET", "last", "value"), True
    yield message("FLUSHALL", "ASYNC"), True


LIVES: dict[str, Callable[[Driver, int], Life]] = {
    "hash": hash_life,
    "set": set_life,
    "intset": intset_life,
    "zset": zset_life,
    "list": list_life,
    "compressed-list": compressed_life,
    "stream": stream_life,
    "bitmap": bitmap_life,
    "hyperloglog": log_life,
    "slot": slot_life,
    "spread": spread_life,
}


def shown(message: bytes) -> str:
    """Return the first six words of the encoded command in `message`, as text for reports."""
    words = message[message.index(b"*") :].split(b"\r\n")[2::2]
    return " ".join(word[:20].decode("latin-1") for word in words[:6])


def live(name: str, count: int, threshold_us: float,
         steps_max: int = sys.maxsize) -> dict[int, tuple[float, str]]:  # fmt: skip
    """Run the command sequence `LIVES[name]` once, and return the commands over `threshold_us`.

    `count` is the collection size to reach, and `steps_max` limits the number of commands. The
    result is {position in the sequence: (microseconds, command)}.
    """
    driver = Driver()
    steps = LIVES[name](driver, count)
    threshold = int(threshold_us * 1000)
    found: dict[int, tuple[float, str]] = {}
    number = 0
    one, counts = next(steps)
    while number < steps_max:
        spent, reply = driver.execute(one)
        if counts and number and spent > threshold:  # step 0 pays for copy-on-write faults
            found[number] = spent / 1000, shown(one)
        number += 1
        try:
            one, counts = steps.send(reply)
        except StopIteration:
            break
    return found


def longest(name: str, count: int,
            threshold_us: float = LIMIT_US) -> dict[int, tuple[float, str]]:  # fmt: skip
    """Run the command sequence `LIVES[name]` repeatedly, and return the commands that stay slow.

    A command is returned only if it exceeds `threshold_us` in every run. `count` is the collection
    size to reach. The result is {position in the sequence: (best time in microseconds, command)}.
    """

    def once(*args: int) -> dict[int, tuple[float, str]]:
        # Use a new process each time. A reused heap would hide the cost of mapping new pages.
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as alone:
            return alone.submit(live, name, count, threshold_us, *args).result()

    found = once()
    for _ in range(REPEATS - 1):
        if not found:
            break
        again = once(max(found) + 1)
        found = {
            step: min(found[step], again[step]) for step in found.keys() & again.keys()
        }  # keep only the steps that were slow both times
    return found


def measure(names: list[str], count: int, threshold_us: float = LIMIT_US) -> list[str]:
    """Time commands on large collections in a subprocess, and return a line per slow command.

    `names` are keys of LIVES, such as "hash". Each collection grows to `count` elements. A command
    is slow if it exceeds `threshold_us` in every repetition.
    """
    words = [sys.executable, "-m", __name__, ",".join(names), str(count), str(threshold_us)]
    done = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True)
    found: list[str] = json.loads(done.stdout)
    return found


def main() -> None:
    tune_allocator()
    gc.collect()
    gc.freeze()
    gc.disable()
    count = int(sys.argv[2])
    threshold_us = float(sys.argv[3]) if len(sys.argv) > 3 else LIMIT_US
    lines = []
    for name in sys.argv[1].split(","):
        found = longest(name, count, threshold_us)
        for step, (us, command) in sorted(found.items()):
            lines.append(f"{name}, step {step}: {us:.0f} us: {command}")
    print(json.dumps(lines))


if __name__ == "__main__":
    main()
