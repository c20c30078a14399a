"""A replica cannot refuse its stream, so the stream waits while the replica defragments."""

import pytest

from tests.support.memory_peak import MemoryPeak, charged_bytes
from tests.support.patience import until
from tests.support.replicas import OK, call, full_syncs, info, running

pytestmark = [pytest.mark.usefixtures("ours_only"), pytest.mark.long]

MB = 1 << 20
COUNT, SIZE = 600_000, 100
FILL_HASH = "for n = 0, ARGV[1] - 1 do redis.call('HSET', KEYS[1], 'key:' .. n, ARGV[2]) end"


def catch_up(primary, replica):
    """Unlike `await_sync`, compute no digest, which takes memory."""
    until(lambda: info(replica)["master_link_status"] == "up", 60)
    offset = int(info(primary)["master_repl_offset"])
    until(lambda: int(info(replica)["master_repl_offset"]) >= offset, 60)


def replace_every_other(primary, replica, *delete, during_save=False):
    """Replace half of the values with 36 MB of large ones, while the replica has 20 MB free.

    Return its memory limit and its peak.
    """
    assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
    catch_up(primary, replica)
    limit = charged_bytes(replica.pid) + 20 * MB
    assert call(replica, "CLIENT", "PAUSE", 600_000, "WRITE") == OK  # so that a burst follows
    with primary.client(60) as client:
        for first in range(0, COUNT, 2000):
            names = (f"key:{number}" for number in range(first, first + 2000, 2))
            assert client.call(*delete, *names) == b":1000\r\n"
        assert set(client.pipeline(("SET", n, bytes(MB // 8)) for n in range(36 * 8))) == {OK}
    assert call(replica, "CONFIG", "SET", "memory-limit", limit) == OK
    if during_save:
        assert call(replica, "CONFIG", "SET", "rdb-key-save-delay", 100_000) == OK
        assert call(replica, "BGSAVE").startswith(b"+")
    with MemoryPeak(replica.pid) as memory:
        assert call(replica, "CLIENT", "UNPAUSE") == OK
        catch_up(primary, replica)
    assert call(replica, "DBSIZE") == call(primary, "DBSIZE")
    assert full_syncs(primary) == 1
    return limit, memory.peak_bytes()


@pytest.mark.parametrize("shards", [1, 2])
def test_a_replica_stays_within_its_limit_while_its_values_grow(shards):
    with running(shards=1) as primary, running("--io-workers", "1", shards=shards) as replica:
        with primary.client(60) as client:
            assert client.call("DEBUG", "POPULATE", COUNT, "key", SIZE) == OK
        limit, peak = replace_every_other(primary, replica, "DEL")
        assert peak < limit


def test_the_stream_goes_on_if_the_gaps_cannot_be_returned():
    with running(shards=1) as primary, running("--io-workers", "1", shards=1) as replica:
        with primary.client(60) as client:
            assert client.call("EVAL", FILL_HASH, 1, "h", COUNT, bytes(SIZE)) == b"$-1\r\n"
        limit, peak = replace_every_other(primary, replica, "HDEL", "h")
        assert peak > limit


def test_the_stream_does_not_wait_for_a_snapshot():
    with running(shards=1) as primary, running("--io-workers", "1", shards=1) as replica:
        with primary.client(60) as client:
            assert client.call("DEBUG", "POPULATE", COUNT, "key", SIZE) == OK
        replace_every_other(primary, replica, "DEL", during_save=True)
        assert info(replica, "persistence")["rdb_bgsave_in_progress"] == "1"
