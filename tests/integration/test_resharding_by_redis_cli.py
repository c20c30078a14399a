"""`redis-cli --cluster` moves slots between shards while plain and cluster clients write."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from random import Random

import pytest
import redis

from tests.support.moving import Load, all_keys, die_at_once, move
from tests.support.patience import until
from tests.support.resp_client import RespClient, parse
from tests.support.servers import Shardis
from tests.support.slots import SLOTS, slot
from tests.support.soak import scaled

SHARDS = 3
CLI_SECONDS_MAX = 300
pytestmark = [
    pytest.mark.extended,
    pytest.mark.skipif(shutil.which("redis-cli") is None, reason="no redis-cli in PATH"),
    pytest.mark.filterwarnings("ignore::ResourceWarning"),  # redis-py leaks some connections
]


class ClusterClient:
    """A cluster-aware client thread that increments counters and checks every reply."""

    def __init__(self, server: Shardis) -> None:
        self.server = server
        self.ends = threading.Event()
        self.problems: list[str] = []
        self.commands = 0
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> ClusterClient:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.ends.set()
        self.thread.join(60)
        assert not self.thread.is_alive()

    def run(self) -> None:
        counts = [0] * 300
        chance = Random(7)
        with (
            redis.RedisCluster(host="127.0.0.1", port=self.server.port + 1) as client,
            self.server.client(60) as plain,
        ):
            while not self.ends.is_set():
                if self.commands % 200 == 0 and plain.call("SAVE") != b"+OK\r\n":
                    self.problems.append("it can't be saved")
                at = chance.randrange(len(counts))
                counts[at] += 1
                self.commands += 1
                try:
                    found = client.incr(f"cluster:{at}")
                except Exception as error:
                    found = repr(error)
                if found != counts[at]:
                    self.problems.append(f"{at}: {found} instead of {counts[at]}")
                    return


@pytest.fixture
def start(own_server: Callable[..., Shardis]) -> Callable[..., Shardis]:
    """A function that starts a server in cluster mode, which is stopped after the test."""

    def begin(*extra: str) -> Shardis:
        return own_server(shards=SHARDS, workers=2, extra=("--cluster-enabled", "yes", *extra))

    return begin


def cluster(server: Shardis, action: str, *words: str) -> str:
    """Run `redis-cli --cluster`, assert that it succeeds, and return its output."""
    command = ["redis-cli", "--cluster", action, f"127.0.0.1:{server.port + 1}", *words]
    done = subprocess.run(
        command,
        input="yes\n" * 9,
        capture_output=True,
        text=True,
        timeout=CLI_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, (command, done.stdout[-3000:], done.stderr)
    return done.stdout


def ids(server: Shardis) -> list[str]:
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(server.node(one).client()) for one in range(SHARDS)]
        return [node.call("CLUSTER", "MYID").split(b"\r\n")[1].decode() for node in nodes]


def node_slots(server: Shardis, index: int) -> int:
    """Return the number of assigned slots, as node `index` sees it."""
    with server.node(index).client() as node:
        return int(node.call("CLUSTER", "INFO").partition(b"slots_assigned:")[2].split()[0])


def slots_of(server: Shardis) -> dict[str, int]:
    """Return the number of slots of each node, by node ID."""
    with server.client() as client:
        text = client.call("CLUSTER", "NODES").decode()
    found = {}
    for line in text.splitlines():
        words = line.split()
        if len(words) >= 8:
            ranges = [word.partition("-") for word in words[8:] if re.fullmatch(r"[\d-]+", word)]
            found[words[0]] = sum(int(b or a) - int(a) + 1 for a, _, b in ranges)
    return found


@pytest.mark.parametrize(
    "extra",
    [pytest.param((), marks=pytest.mark.distributed), ("--appendonly", "yes")],
    ids=["", "logged"],
)
def test_clients_notice_nothing(start, extra: tuple[str, ...]) -> None:
    server = start(*extra)
    first, second, third = ids(server)
    with server.client() as client:
        client.call("DEBUG", "POPULATE", 3000)
        with Load(server) as load, ClusterClient(server) as aware:
            count = scaled(15, 60)
            to = ("--cluster-from", first, "--cluster-to", second, "--cluster-slots", str(count))
            cluster(server, "reshard", *to, "--cluster-yes")
            assert slots_of(server) == {first: 5461 - count, second: 5461 + count, third: 5462}
            cluster(server, "rebalance", "--cluster-threshold", "0.1")
            cluster(server, "fix")
            assert "[OK] All 16384 slots covered" in cluster(server, "check")
            until(lambda: min(load.commands, aware.commands) > 100, 10)
        assert not load.problems
        assert not aware.problems
        assert max(slots_of(server).values()) - min(slots_of(server).values()) < 3
        keys = all_keys(client)
        assert len(keys) == len({*keys}) == int(client.call("DBSIZE")[1:])
        assert {b"key:%d" % number for number in range(3000)} <= {*keys}


def open_slot(server: Shardis, number: int) -> None:
    """Mark slot `number` as migrating from the first node to the second, as redis-cli does."""
    source, target, _ = ids(server)
    with server.node(0).client() as gives, server.node(1).client() as takes:
        assert takes.call("CLUSTER", "SETSLOT", number, "IMPORTING", source) == b"+OK\r\n"
        assert gives.call("CLUSTER", "SETSLOT", number, "MIGRATING", target) == b"+OK\r\n"


@pytest.mark.parametrize(
    ("extra", "rewritten"),
    [((), False), (("--appendonly", "yes"), False), (("--appendonly", "yes"), True)],
    ids=["saved", "logged", "rewritten"],
)
def test_an_open_slot_keeps_its_keys_when_the_server_dies(
    start, extra: tuple[str, ...], rewritten: bool
) -> None:
    server = start(*extra)
    tag = next(f"{{{number}}}" for number in range(100) if slot(b"%d" % number) < 5000)
    number = slot(tag[1:-1].encode())
    keys = [f"{tag}{key}" for key in range(20)]
    with server.client() as client, server.node(0).client() as source:
        client.call("MSET", *(word for key in keys for word in (key, key)))
        open_slot(server, number)
        moved = ("MIGRATE", "127.0.0.1", server.port + 2, "", 0, 5000, "KEYS", *keys[:10])
        assert source.call(*moved) == b"+OK\r\n"
        assert client.call("SET", f"{tag}new", 1) == b"+OK\r\n"
        if not extra:
            assert client.call("SAVE") == b"+OK\r\n"
        elif rewritten:
            assert client.call("BGREWRITEAOF").startswith(b"+Background")
            while "aof_rewrite_in_progress:1" in server.info("persistence"):
                time.sleep(0.01)
    die_at_once(server)
    server.start()
    with server.client() as client:
        for key in keys:
            assert client.call("GET", key) == b"$%d\r\n%b\r\n" % (len(key), key.encode())
        assert client.call("DBSIZE") == b":21\r\n"
        with server.node(0).client() as source:
            if extra:  # from an RDB, the slot's owner loads all of its keys
                name = ids(server)[1]
                refused = source.call("CLUSTER", "SETSLOT", number, "NODE", name)
                assert refused.startswith(b"-ERR Can't assign")
                moved = ("MIGRATE", "127.0.0.1", server.port + 2, "", 0, 5000, "KEYS", *keys[10:])
                assert source.call(*moved) == b"+OK\r\n"
                assert source.call("CLUSTER", "SETSLOT", number, "NODE", name) == b"+OK\r\n"
        cluster(server, "fix")
        assert client.call("DBSIZE") == b":21\r\n"
        assert client.call("EXISTS", *keys, f"{tag}new") == b":21\r\n"
        assert "open slots" not in cluster(server, "check").replace("Check for open slots", "")


TAG = next(f"{{{number}}}" for number in range(100) if slot(b"%d" % number) < 5000)
KEYS = [f"{TAG}{key}" for key in range(200)]


def migrate(server: Shardis, keys: list[str]) -> bytes:
    """MIGRATE `keys` from the first node to the second, and return the reply."""
    with server.node(0).client(60) as source:
        return source.call("MIGRATE", "127.0.0.1", server.port + 2, "", 0, 30_000, "KEYS", *keys)


def missing(client: RespClient, keys: list[str] = KEYS) -> list[str]:
    """Return the `keys` whose value, read with MGET, is not the key's own name.

    If MGET fails because a shard is down, return all of them.
    """
    reply = parse(client.call("MGET", *keys))
    if not isinstance(reply.value, list):  # a shard is down
        return keys
    return [key for key, one in zip(keys, reply.value, strict=True) if one.value != key.encode()]


@pytest.mark.parametrize("gone", [20, 180], ids=["most-stay", "most-have-gone"])
def test_fix_ends_a_slot_that_has_keys_at_two_nodes(start, gone: int) -> None:
    server = start()
    problems: list[list[str]] = []
    ends = threading.Event()

    def read() -> None:
        with server.client(60) as plain:
            while not ends.is_set() and not problems:
                problems.extend(filter(None, [missing(plain)]))

    with server.client() as client:
        client.call("MSET", *(word for key in KEYS for word in (key, key)))
        open_slot(server, slot(TAG[1:-1].encode()))
        assert migrate(server, KEYS[:gone]) == b"+OK\r\n"
        reader = threading.Thread(target=read)
        reader.start()
        try:
            cluster(server, "fix")
            assert "[OK] All 16384 slots covered" in cluster(server, "check")
        finally:
            ends.set()
            reader.join()
        assert not problems
        assert client.call("DBSIZE") == b":%d\r\n" % len(KEYS)
        owner = server.node(int(gone > 100)).client()
        number = slot(TAG[1:-1].encode())
        assert owner.call("CLUSTER", "COUNTKEYSINSLOT", number) == b":%d\r\n" % len(KEYS)
        owner.close()


def test_fix_covers_what_a_node_has_dropped(start) -> None:
    server = start()
    with server.client() as client, server.node(0).client() as node:
        client.call("MSET", *(word for key in KEYS for word in (key, key)))
        number = slot(TAG[1:-1].encode())
        others = [one for one in range(5) if one != number][:2]
        assert node.call("CLUSTER", "DELSLOTS", number, *others) == b"+OK\r\n"
        assert node.call("GET", KEYS[0]) == b"-CLUSTERDOWN Hash slot not served\r\n"
        assert not missing(client)
        cluster(server, "fix")
        while any(node_slots(server, one) < SLOTS for one in range(SHARDS)):
            time.sleep(0.01)  # after redis-cli's EXEC, the slots still have to move
        assert "[OK] All 16384 slots covered" in cluster(server, "check")
        assert node.call("GET", KEYS[0]).endswith(KEYS[0].encode() + b"\r\n")
        assert not missing(client)


def test_a_key_is_at_one_place_whoever_dies_while_it_moves(start) -> None:
    """Regression: a crash between MIGRATE's RESTORE and its DEL left the key on both shards."""
    server = start("--appendonly", "yes")
    chance = Random(5)
    number = slot(TAG[1:-1].encode())
    keys = [f"{TAG}{key}" for key in range(2000)]

    def migrate_in_vain() -> None:
        with contextlib.suppress(OSError):
            migrate(server, keys)

    with server.client(60) as client:
        client.call("MSET", *(word for key in keys for word in (key, key)))
    open_slot(server, number)
    for turn, victims in enumerate((server.shard_pids, server.shard_pids, server.worker_pids)):
        moving = threading.Thread(target=migrate_in_vain)
        moving.start()
        time.sleep(chance.random() * 0.1)
        os.kill(victims()[turn % 2], signal.SIGKILL)
        moving.join()
        with server.client(60) as client, server.node(1).client(60) as target:
            while missing(client, keys):
                time.sleep(0.01)
            assert client.call("DBSIZE") == b":%d\r\n" % len(keys), turn
            assert target.call("CLUSTER", "SETSLOT", number, "STABLE") == b"+OK\r\n"
            assert not missing(client, keys)
        open_slot(server, number)


def test_a_node_that_loads_an_old_snapshot_leaves_out_what_has_gone(start) -> None:
    server = start()
    with server.client(60) as client:
        client.call("MSET", KEYS[0], "old", KEYS[1], "old")
        open_slot(server, slot(TAG[1:-1].encode()))
        assert client.call("SAVE") == b"+OK\r\n"
        assert migrate(server, KEYS[:1]) == b"+OK\r\n"
        assert client.call("SET", KEYS[0], "new") == b"+OK\r\n"
        os.kill(server.shard_pids()[0], signal.SIGKILL)
        server.wait_until_loaded()
        assert client.call("MGET", *KEYS[:2]) == b"*2\r\n$3\r\nnew\r\n$3\r\nold\r\n"
        assert client.call("DBSIZE") == b":2\r\n"


def test_the_target_of_an_open_slot_comes_back_with_what_was_saved(start) -> None:
    """No saved key is lost if a shard crashes while it is importing a slot.

    Regression: on restart, it loaded only the slots that it owned, and so lost the migrated keys.
    """
    server = start()
    before, after, stays = KEYS[:3]
    with server.client(60) as client:
        client.call("MSET", before, "saved", after, "saved", stays, "saved")
        client.call("SELECT", 1)
        client.call("SET", stays, "elsewhere")
        client.call("SELECT", 0)
        open_slot(server, slot(TAG[1:-1].encode()))
        assert migrate(server, [before]) == b"+OK\r\n"
        assert client.call("SAVE") == b"+OK\r\n"
        assert migrate(server, [after]) == b"+OK\r\n"
        os.kill(server.shard_pids()[1], signal.SIGKILL)
        server.wait_until_loaded()
        for key in (before, after, stays):
            assert client.call("GET", key) == b"$5\r\nsaved\r\n", key
            assert client.call("DEL", key) == b":1\r\n"
            assert client.call("GET", key) == b"$-1\r\n", "it was at both ends"
        assert client.call("DBSIZE") == b":0\r\n"
        client.call("SELECT", 1)
        assert client.call("DBSIZE") == b":1\r\n"


def test_a_slot_moves_in_one_way_at_a_time(start) -> None:
    server = start()
    open_slot(server, 5)
    with server.client() as client:
        reply = client.call("SHARDIS", "MOVE", 2, "0-10")
        assert reply.startswith(b"-ERR slot 5 is being migrated")
    with server.node(0).client() as source, server.node(1).client() as target:
        for node in (source, target):
            assert node.call("CLUSTER", "SETSLOT", 5, "STABLE") == b"+OK\r\n"
    assert move(server, "0-10", 2)["state"] == "done"
