"""Steps of the randomized swarm test that simulate disk faults, or copy and restore the data.

After a power failure or a restore, the newest writes may be missing. But there must be no gap: a
server that has a write must also have all earlier ones.
"""

from __future__ import annotations

import contextlib
import math
import re
import shutil
import time
from collections.abc import Iterator
from random import Random

from tests.checking.ledger import Outcome
from tests.support.backups import covered_second, following
from tests.support.faulty_disk import HUNG_SECONDS, copy_live
from tests.support.resp_client import encode
from tests.support.shardctl import shardctl
from tests.swarm.checks import check_contents
from tests.swarm.faults import STOP_SECONDS, fault
from tests.swarm.features import aof, feature
from tests.swarm.nodes import PROGRESS_SECONDS, Node, until
from tests.swarm.topologies import Group

DATA_FILE = re.compile(r"\.(aof|rdb|manifest|slots)\b")


@fault
def power_failure(group: Group, node: Node, random: Random) -> None:
    """Simulate one to three power failures in a row on `node`.

    Repeating the failure checks that the recovered state is itself durable.
    """
    for _ in range(random.randint(1, 3)):
        group.load.begin_surge()
        time.sleep(0.3)
        durable = _persist(group, random)
        if random.random() < 0.7:  # the worst case: no further sync completes
            node.disk.set_delay(HUNG_SECONDS)
        group.load.end_surge()
        if node.has_aof and node.settings["appendfsync"] == "always":
            durable = math.inf
        time.sleep(random.choice([0, 0.3, 1.5]))
        keep = random.choice([None, Random(random.random())])
        lost = node.disk.cut_power(node, node.data, keep)
        print("lost bytes:", {str(path.relative_to(node.data)): n for path, n in lost.items()})
        if node is group.primary:
            with group.load.suspended():
                node.boot()
                group.await_replication()
                check_contents(group, node, prefix_from=durable)
        else:
            node.boot()
            group.follow(node)


@fault
def slow_disk(group: Group, node: Node, random: Random) -> None:
    _delay_syncs(node, random, random.choice([0.05, 0.5, 2.5]), seconds=3)


@fault
def hung_disk(group: Group, node: Node, random: Random) -> None:
    with node.disk.slow(random.choice([0, 0.005])):  # shards adapt to the latency they have seen
        time.sleep(0.5)
        _delay_syncs(node, random, HUNG_SECONDS, random.choice(STOP_SECONDS))


def _delay_syncs(node: Node, random: Random, delay: float, seconds: float) -> None:
    earlier = len(node.disk.syncs())
    with node.client() as client, node.disk.slow(delay, random.choice(["", "", "shard-0"])):
        client.send(encode(random.choice(["BGSAVE", "BGREWRITEAOF", "PING"])))
        time.sleep(seconds)
    node.await_loaded()
    blocking = [sync.path for sync in node.disk.syncs()[earlier:] if sync.thread == node.pid]
    assert not blocking, f"the router's event loop waited for fsyncs of {blocking}"


@feature
def copied_directory(group: Group, node: Node, random: Random) -> None:
    """Copy the running primary's data directory, and check a server that starts on the copy.

    The copy may be inconsistent, since its files are copied one by one. The server must either load
    valid data, or exit with an error that names the bad file.
    """
    durable, pause = _persist(group, random), random.choice([0, 0.02, 0.2])
    with _scratch_server(group, random) as scratch:
        copy_live(group.primary.data, scratch.data, lambda _: time.sleep(pause), random)
        (scratch.data / "nodes.conf").unlink(missing_ok=True)
        with group.load.suspended():
            scratch.start(wait=False)
            until("the copy is loaded or refused", lambda: scratch.ended or scratch.is_loaded())
            if scratch.ended:
                print(f"the copy was refused:\n{scratch.log(5)}")
                assert scratch.process.returncode == 1
                assert DATA_FILE.search(scratch.log(15)), "the refusal names no file"
            else:
                check_contents(group, scratch, prefix_from=durable)


@feature
def backup(group: Group, node: Node, random: Random) -> None:
    """Back up the primary, then start a second server from the backup and check its data.

    That server uses either a restored copy or the backup folder itself. Flushing it must not affect
    the primary's files.
    """
    primary = group.primary
    if not primary.has_aof:
        aof(group, primary, random)
    group.await_replication()
    with _scratch_server(group, random) as scratch:
        folder = scratch.directory / "backup"
        with group.load.suspended("maintenance"):  # a backup waits for background jobs
            primary.await_complete_aof()
            began = time.monotonic()
            done = shardctl(primary, "backup", folder, "--timeout", PROGRESS_SECONDS)
            assert done.returncode == 0, done
        with group.load.suspended():
            if random.random() < 0.5:
                done = shardctl(None, "restore", folder, scratch.data)
                assert done.returncode == 0, done
                shutil.rmtree(folder)
            else:
                scratch.data = folder
            scratch.boot()
            check_contents(group, scratch, prefix_from=began)
            scratch.insist("FLUSHALL")
            with group.disruption():
                primary.restart()
                group.await_replication()
            check_contents(group, primary)


@feature
def continuous_backup(group: Group, node: Node, random: Random) -> None:
    with restored_from_follower(group, random):
        pass


@contextlib.contextmanager
def restored_from_follower(group: Group, random: Random) -> Iterator[None]:
    """Run a continuous backup during the `with` block, then restore it and check the data.

    The backup is restored on a temporary server, to a point in time just after the block ended.
    """
    group.await_replication()
    with _scratch_server(group, random) as scratch:
        folder = scratch.directory / "archive"
        folder.mkdir()
        every = random.choice([2, 3600])
        with following(group.primary.port, folder, scratch.directory, snapshot_every=every):
            with group.load.suspended("maintenance"):  # a snapshot waits for background jobs
                covered_second(folder)
            yield
            began = time.monotonic()
            second = covered_second(folder)
        with group.load.suspended():
            done = shardctl(None, "restore", folder, scratch.data, "--at", second)
            assert done.returncode == 0, done
            scratch.settings["appendonly"] = "yes"
            scratch.boot()
            check_contents(group, scratch, prefix_from=began)


def _persist(group: Group, random: Random) -> float:
    """Persist the writes so far on the primary, with SAVE or WAITAOF.

    Return a `time.monotonic()` value: every write acknowledged before it is on disk.
    """
    primary = group.primary
    replicated = group.await_replication()
    if not primary.has_aof:
        primary.insist("SAVE")
        return replicated
    primary.await_complete_aof()

    def confirm() -> float | None:
        key = f"list:{random.randrange(30)}"
        write = group.ledger.begin((key,))
        with primary.client(PROGRESS_SECONDS) as client:
            if client.call("RPUSH", key, write.token).startswith(b"-"):
                return None
            write.answer(Outcome.ACKNOWLEDGED)
            return write.answered if client.call("WAITAOF", 1, 0, 0)[:6] == b"*2\r\n:1" else None

    return until("WAITAOF confirms a write", confirm)


@contextlib.contextmanager
def _scratch_server(group: Group, random: Random) -> Iterator[Node]:
    """Yield a standalone server, not yet started. Its shard count may differ from the primary's."""
    source = group.primary.settings
    shards = random.choice([source["shards"], random.randint(1, 3)])
    settings = {"shards": shards, "io-workers": 1, "appendonly": source["appendonly"], "save": ""}
    scratch = Node("scratch", settings, group.primary.knobs)
    try:
        yield scratch
    except BaseException:
        print(f"--- scratch\n{scratch.log()}")
        raise
    finally:
        scratch.kill()
