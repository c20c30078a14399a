"""A fuzzer that generates damaged files and tries to load each one.

The loader may reject a damaged file, but any data that does load must be consistent. For some of
the files, the loaded data is also read, modified, saved and loaded again.

    python -m tests.support.damaged_files KIND FIRST COUNT NOTE

This tests COUNT files, using the random seeds from FIRST on. It writes the current seed to the file
NOTE, so that a crash, hang or memory blowup can be reproduced. KIND is one of:

    rdb         an RDB file of any version, with damaged bytes or wrong numbers such as lengths (see
                tests/support/rdb_writer). Its checksum matches the damaged contents, or is zero
    dump        a RESTORE payload, damaged in the same ways
    log         a multi-part AOF with a damaged manifest, base file or incr file, for a server with
                one or two shards
    manifest    the AOF and snapshot manifests, the slot map and the history of slot moves
"""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import os
import resource
import signal
import sys
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from pathlib import Path
from random import Random
from struct import pack
from tempfile import TemporaryDirectory
from typing import Any

from persistence.aof import manifest as manifests
from persistence.aof.manifest import Manifest, ManifestError
from persistence.files import layout, slot_files
from persistence.files.layout import LayoutError
from persistence.files.snapshot_set import Source
from persistence.rdb.dump import restore
from persistence.rdb.loader import RdbLoader
from persistence.rdb.loading import LoadError, Loading, restore_libraries
from protocol.replies import elements
from shards.durability.appendonly import AppendOnly
from shards.execution.scripts.scripts import ShardScripts
from tests.support.envelopes import RUN_MULTI
from tests.support.power import SETTINGS
from tests.support.rdb_writer import VERSIONS, WORDS, Writer, sealed
from tests.support.resp_client import encode
from tests.support.shard import TABLE, Shard, Word, run
from tests.support.snapshots import save

SECONDS_MAX = 5.0  # CPU time for loading and using one file
MEMORY_BYTES_MAX = 1 << 30  # for the whole process
DATA_BYTES_MAX = 16 << 20  # for the data loaded from one file
LUA_BYTES_MAX = 64 << 20
FAMILY = 16  # consecutive file numbers that share an original; all but the first damage it
DATABASES = 16
USED = 0.3  # the fraction of loaded files that go through `Tester.use`, which is slow
SANITIZED = "libasan" in os.environ.get("LD_PRELOAD", "")  # ASan maps terabytes, so no rlimit

LIES = [0, 0, 0.001, 0.003, 0.01, 0.05]
BYTES = [0, 0x0A, 0x0D, 0x20, 0x24, 0x2A, 0x2D, 0x30, 0x39, 0x7F, 0x80, 0x81, 0xC3, 0xF0, 0xFF]
ODD_SLOTS = bytes(number % 2 for number in range(16384))

COMMANDS = [
    command
    for command in TABLE.table.by_id
    if not command.subcommands and command.name not in ("MULTI", "EXEC", "SELECT")
]
NAME = "appendonly.aof"
PARTS = [("1.base.rdb", "b"), ("1.incr.aof", "i"), ("2.incr.aof", "i")]
COUNTS = [b"-1", b"0", b"7", b"4294967296", b"9223372036854775807", b"99999999999999999999"]
LINES = [encode("MULTI"), encode("EXEC"), encode("SELECT", 2), b"\r\n", b"*", b"$", b"#"]
LINES += [b"#TXN 4098 2 9\r\n", b"#TXN 5 2\r\n", b"#TS:x\r\n", b"#ERA\n"]
LOGGED = [
    *("SET k1 1 PXAT 4000000000000", "RPUSH k2 x y", "HSET k3 f v", "ZADD k4 1.5 m inf n"),
    *("SELECT 1", "SELECT 0", "XADD k0 9-1 f v", "SPOP k1", "DEL k1 k2", "PEXPIREAT k3 5"),
    *("ZINCRBY k4 3 m", "LMOVE k2 k2 LEFT RIGHT", "FLUSHDB", "SWAPDB 0 1", "COPY k1 k2 REPLACE"),
    *("XGROUP CREATE k0 g 0", "XCLAIM k0 g c 0 9-1 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 9-1"),
]
FACTS = {
    f"{NAME}.manifest": "".join(
        f"file {NAME}.{part} seq {part[0]} type {kind}\n" for part, kind in PARTS
    ),
    layout.MANIFEST: "saving 12\nshard 0 0-5460\nshard 1 5461-10921,16383-16383\n",
    slot_files.SLOT_MAP: "saving 0\nshard 0 0-8191\nshard 1 8192-16383\nbegan 3\n",
    slot_files.MOVED_SLOTS: "1700000000 0 0-511\n1700000300 1 0-511,700-800\n",
}
FACT_WORDS = [*COUNTS, b"9" * 5000, b" ", b"\n", b"-", b",", b"'", b'"\\x', b"\xd9\xa3", b"\0"]

# Commands for each key type. `word` and `other` become random strings, `number` a small integer.
USES = {
    b"string": ["GET key", "APPEND key word", "SETRANGE key 3 word", "INCR key", "STRLEN key"],
    b"list": [
        *("LRANGE key 0 -1", "LPOS key word", "LINSERT key BEFORE word other", "LREM key -1 word"),
        *("LSET key number other", "LTRIM key 1 -2", "LPOP key number", "RPUSH key word other"),
        *("LMOVE key key LEFT RIGHT", "LINDEX key number", "SORT key ALPHA"),
    ],
    b"set": [
        *("SMEMBERS key", "SADD key word other", "SREM key word", "SPOP key number", "SSCAN key 0"),
        *("SRANDMEMBER key -3", "SUNIONSTORE key key", "SISMEMBER key word", "SCARD key"),
    ],
    b"zset": [
        *("ZRANGE key 0 -1 WITHSCORES", "ZADD key number word 2 other", "ZINCRBY key -1 word"),
        *("ZREM key word", "ZPOPMIN key", "ZPOPMAX key number", "ZREMRANGEBYRANK key 1 2"),
        *("ZRANGEBYLEX key - +", "ZCOUNT key -inf number", "ZREVRANK key word", "ZSCAN key 0"),
    ],
    b"hash": [
        *("HGETALL key", "HSET key word other", "HDEL key word", "HINCRBY key word number"),
        *("HRANDFIELD key -3 WITHVALUES", "HSCAN key 0", "HSTRLEN key word", "HVALS key"),
    ],
    b"stream": [
        *("XRANGE key - +", "XREVRANGE key + - COUNT number", "XADD key * word other"),
        *("XADD key MAXLEN number * word other f v", "XDEL key 6-0 6-1 7-0", "XTRIM key MINID 6"),
        *("XREADGROUP GROUP group one COUNT number STREAMS key >", "XINFO STREAM key FULL"),
        *("XREADGROUP GROUP group two STREAMS key 0", "XACK key group 5-0 5-1 5-2 6-1"),
        *("XAUTOCLAIM key group idle 0 0", "XPENDING key group - + 10", "XPENDING key group"),
        *("XGROUP DELCONSUMER key group one", "XGROUP DESTROY key group", "XSETID key 99-1"),
        *("XSETID key 7-5", "XADD key 7-6 f v", "XTRIM key MINID 7-1", "XDEL key 5-0 7-1 8-0 9-2"),
        *("XGROUP SETID key group 6-0 ENTRIESREAD number", "XTRIM key MAXLEN ~ number"),
        *("XCLAIM key group idle 0 5-0 6-0 7-1 FORCE", "XGROUP CREATE key new $"),
    ],
    b"TSDB-TYPE": ["TS.RANGE key - +", "TS.ADD key number 1", "TS.DEL key 0 number", "TS.INFO key"],
}
USES_OF_ANY = ["DUMP key", "MEMORY USAGE key"]
# The commands that list a collection's members, and that look them up.
FOUND = {b"set": ("SMEMBERS", "SMISMEMBER"), b"hash": ("HKEYS", "HMGET")}


def damaged(chance: Random, whole: bytes, words: Sequence[bytes]) -> bytes:
    """Return a randomly corrupted copy of `whole`, with bytes changed, inserted or removed.

    Some of the insertions are picked from `words`.
    """
    content = bytearray(whole)
    for _ in range(chance.choice([1, 1, 2, 4])):
        at = chance.randrange(len(content) + 1)
        match chance.randrange(8):
            case 0 | 1 if at < len(content):
                content[at] ^= 1 << chance.randrange(8)
            case 2:
                content[at : at + 1] = bytes([chance.choice(BYTES)])
            case 3:
                content[at : at + 1] = chance.randbytes(1)
            case 4:
                del content[at : at + chance.choice([1, 2, 10, 1000])]
            case 5:
                content[at:at] = chance.choice(words)
            case 6:
                other = chance.randrange(len(content) + 1)
                content[at:at] = content[other : other + chance.randrange(1, 60)]
            case _:
                del content[at:]
    return bytes(content)


@lru_cache(maxsize=1)
def rdb_file(family: int) -> tuple[Writer, bytes]:
    """Generate a random, possibly corrupt RDB file. `family` is the random seed.

    Return the Writer that generated it, and the file's bytes without the checksum.
    """
    chance = Random(family)
    writer = Writer(chance, chance.choice(LIES))
    return writer, writer.file(chance.choice([1, 2, 4]))


@lru_cache(maxsize=1)
def dump_value(family: int) -> tuple[Writer, bytes]:
    """Generate a random, possibly corrupt DUMP payload. `family` is the random seed.

    Return the Writer that generated it, and the payload without its version and checksum.
    """
    chance = Random(family)
    writer = Writer(chance, chance.choice(LIES))
    kind, value = writer.value()
    return writer, bytes([kind]) + value


@lru_cache(maxsize=1)
def log_files(family: int) -> dict[str, bytes]:
    """Return the files of a random AOF as {name: contents}, using `family` as the seed.

    If the seed is odd, the manifest says that the AOF belongs to shard 0 of 2.
    """
    chance = Random(family)
    text = FACTS[f"{NAME}.manifest"].encode()
    writer = Writer(chance)
    return {
        f"{NAME}.manifest": b"# shard 0 of 2\n" + text if family % 2 else text,
        f"{NAME}.1.base.rdb": writer.seal(writer.file(1)),
        f"{NAME}.1.incr.aof": commands(chance),
        f"{NAME}.2.incr.aof": commands(chance),
    }


def commands(chance: Random) -> bytes:
    """Return an incr file's contents: typical logged writes, and occasionally a random command."""
    logged = []
    for _ in range(chance.choice([1, 3, 10])):
        if chance.random() < 0.9:
            one = encode(*chance.choice(LOGGED).split())
        else:
            command = chance.choice(COMMANDS)
            count = abs(command.arity) + (chance.randrange(4) if command.arity < 0 else 0)
            words = [
                *command.name.split("|"),
                *chance.choices(["k1", "k2", "0", "1", "f", "*"], k=count),
            ]
            one = encode(*words[:count])
        if chance.random() < 0.1:
            one = encode("SELECT", 0) + one
            logged.append(b"#TXN %d 2 %d\r\n" % (4096 * chance.randrange(9) + 2, len(one)))
        logged.append(one)
    return b"".join(logged)


class Tester:
    """Loads possibly damaged files into a shard, to check that they are rejected or usable.

    A second shard, `copy`, loads what the first one saves.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.loop = asyncio.new_event_loop()
        self.shard, self.copy = Shard(), Shard()
        self.shard.executor.answers.unread_bytes_max = 1 << 62  # no worker acknowledges replies
        self.scripts = ShardScripts(self.shard.executor.runner, LUA_BYTES_MAX)
        self.scripts.join(self.shard.executor)
        self.add_libraries = partial(restore_libraries, self.scripts.functions.restore, b"REPLACE")
        self.logs = [self.new_log(shards) for shards in (1, 2)]

    def new_log(self, shards: int) -> AppendOnly:
        log = AppendOnly(
            self.shard.executor.runner,
            SETTINGS | {"rdbchecksum": False},
            self.directory / str(shards),
            on_released=lambda number: None,
            shards=shards,
            ask=self.agree if shards > 1 else None,
        )
        log.on_libraries = self.add_libraries
        log.files.directory.mkdir(parents=True)
        return log

    async def agree(self, message: dict[str, Any]) -> dict[str, Any] | None:
        """Stand in for the router, and answer a shard's `message` during AOF recovery.

        The answers are those for a server with two shards, where the other shard's AOF is empty.
        """
        if message["op"] == "recover":
            return {"lead": 2, "debts": []}
        return {"generation": None, "released": False, "scan": True, "owed": [], "aborted": []}

    # One loader per KIND. `family` seeds the original file, which is damaged unless `member` is 0.
    # Each returns True if the file loaded, and False if it was damaged and rejected.

    def rdb(self, chance: Random, family: int, member: int) -> bool:
        writer, content = rdb_file(family)
        if member:
            content = damaged(chance, content, WORDS)
        path = self.directory / "dump.rdb"
        path.write_bytes(writer.seal(content, checked=chance.random() < 0.7))
        slots = ODD_SLOTS if chance.random() < 0.1 else None
        loading = Loading(
            self.shard.keyspace,
            [Source(path, whole=slots is None)],
            slots,
            preamble=chance.random() < 0.3,
            on_libraries=self.add_libraries,
        )
        try:
            while not loading.step(10**6):
                pass
        except LoadError:
            assert member or writer.lies, "a whole file is refused"
            return False
        return True

    def dump(self, chance: Random, family: int, member: int) -> bool:
        writer, content = dump_value(family)
        if member:
            content = damaged(chance, content, WORDS)
        found = restore(self.shard.context, b"k0", sealed(content + pack("<H", VERSIONS)))
        if found is None:
            assert member or writer.lies, "a whole value is refused"
            return False
        found.put()
        return True

    def log(self, chance: Random, family: int, member: int) -> bool:
        log = self.logs[family % 2]
        files = log_files(family)
        victim = chance.choice(list(files)) if member else ""
        for name, content in files.items():
            there = damaged(chance, content, COUNTS + LINES) if name == victim else content
            (log.files.directory / name).write_bytes(there)
        log.files.manifest = Manifest(NAME)
        try:
            self.loop.run_until_complete(log.load())
        except LoadError:
            assert member, "a whole log is refused"
            return False
        return True

    def manifest(self, chance: Random, family: int, member: int) -> bool:
        victim = chance.choice(list(FACTS)) if member else ""
        for name, text in FACTS.items():
            content = text.encode()
            there = damaged(chance, content, FACT_WORDS) if name == victim else content
            (self.directory / name).write_bytes(there)
        try:
            manifests.read(self.directory, NAME)
            layout.read_manifest(self.directory)
            slot_files.read_slot_map(self.directory)
            slot_files.read_began(self.directory)
            slot_files.trim_history(self.directory, 1_700_000_000)
            if chance.random() < 0.01:  # slow, since it visits every slot
                slot_files.roll_back_map(self.directory, 1_700_000_000)
        except ManifestError, LayoutError:
            assert member, "a whole manifest is refused"
            return False
        return True

    # Checking the loaded data

    def use(self, chance: Random) -> None:
        """Check that the loaded data is usable, by running random commands on every key.

        Then save a snapshot, and check that it loads into the spare shard `self.copy`.
        """
        shard, keyspace = self.shard, self.shard.keyspace
        assert keyspace.used_memory < DATA_BYTES_MAX
        for database in range(DATABASES):
            for key in list(keyspace.keys(database)):
                kind = keyspace.type(database, key)
                if kind is None:
                    continue  # it has expired
                if kind in FOUND:
                    names, look = FOUND[kind]
                    members = strings(shard.call(names, key, database=database))
                    found = elements(shard.call(look, key, *members, database=database)) or []
                    assert b":0\r\n" not in found, key
                    assert b"$-1\r\n" not in found, key
                drawn = chance.choices(USES.get(kind, USES_OF_ANY), k=3)
                uses = [in_words(chance, use, key) for use in drawn]
                shard.send(run(uses, flags=RUN_MULTI, database=database))
                shard.parts()
        keyspace.check()
        load(self.copy, save(keyspace), preamble=True)
        for database in range(DATABASES):
            assert self.copy.keyspace.size(database) == keyspace.size(database)

    def forget(self) -> None:
        """Delete all keys of `self.shard` and `self.copy`, and all function libraries."""
        for shard in (self.shard, self.copy):
            for database in range(DATABASES):
                if shard.keyspace.size(database):
                    shard.keyspace.flush(database)
        if self.scripts.functions.codes:
            self.scripts.functions.restore([], b"FLUSH")


def in_words(chance: Random, use: str, key: bytes) -> list[Word]:
    """Turn a template from USES into a command, filling in `key` and random arguments."""
    drawn = {"key": key, "word": chance.choice(WORDS), "other": chance.choice(WORDS)}
    drawn["number"] = b"%d" % chance.randrange(5)
    return [drawn.get(word, word) for word in use.split()]


def load(shard: Shard, content: bytes, **options: Any) -> None:
    """Load the contents of an RDB file into a shard, or raise RdbError if they are invalid.

    `options` are passed to RdbLoader.
    """
    loader = RdbLoader(shard.keyspace, content, **options)
    while not loader.step(10**6):
        pass


def strings(reply: bytes) -> list[bytes]:
    """Return the bulk strings in an array reply."""
    return [element.partition(b"\r\n")[2][:-2] for element in elements(reply) or []]


def main(kind: str, first: int, count: int, note: Path) -> None:
    """Generate and load `count` damaged files of type `kind`, numbered from `first`.

    Each must either be rejected or yield consistent data. The current file's number is written to
    `note`, in case the process crashes.
    """
    logging.getLogger("shardis").setLevel(logging.CRITICAL)
    if not SANITIZED:
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    faulthandler.enable()
    faulthandler.register(signal.SIGPROF, chain=True)  # print the stack, then die
    descriptor = os.open(note, os.O_WRONLY | os.O_CREAT)
    loaded = 0
    with TemporaryDirectory() as directory:
        tester = Tester(Path(directory))
        load_one: Callable[[Random, int, int], bool] = getattr(tester, kind)
        tester.use(Random(0))
        tester.forget()
        for number in range(first, first + count):
            os.pwrite(descriptor, b"%20d" % number, 0)
            signal.setitimer(signal.ITIMER_PROF, SECONDS_MAX)  # SIGPROF kills the process
            chance = Random(number)
            found = load_one(chance, *divmod(number, FAMILY))
            loaded += found
            tester.shard.keyspace.check()
            if found and chance.random() < USED:
                tester.use(chance)
            tester.forget()
    signal.setitimer(signal.ITIMER_PROF, 0)
    print(f"{kind}: {count} damaged files, {loaded} of them loaded")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4]))
