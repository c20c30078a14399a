"""A replica that does not read is dropped before its primary runs out of memory, but no sooner.

The primary's directory is a tmpfs, to which it must not spill. test_full_primary.py has a disk.
"""

import tempfile
import time
from random import Random

import pytest

from actors.system.disk_space import is_in_memory
from router.replicator.replicator import TICK_SECONDS
from tests.production.meters import PeakMemory
from tests.support.patience import attempts
from tests.support.replicas import OK, ManualReplica, await_info, follow, info, running

KEYS = 2580
VALUE = Random(1).randbytes(64 << 10)
TIGHT_MB, AMPLE_MB = 350, 800
NO_SPILL = "its file system is in memory"

pytestmark = pytest.mark.usefixtures("ours_only")


@pytest.fixture
def directory():
    with tempfile.TemporaryDirectory(dir="/dev/shm") as name:
        assert is_in_memory(name)
        yield name


def write_all(server, command, *args, may_refuse=False):
    """Run a command on each of 160 MB of keys, and return the server's peak memory in MB.

    With `may_refuse`, go on through -OOM, which must end when the stalled replica is dropped.
    In a shortage, slow down until the replicator has tried to spill, or the writes outrun its tick.
    """
    with server.client() as client, PeakMemory(server) as memory:
        peak = 0
        for first in range(0, KEYS, 30):
            commands = [(command, key, *args) for key in range(first, first + 30)]
            for _ in attempts(20, "writes are still refused"):
                replies = client.pipeline(commands)
                if not (may_refuse and any(reply.startswith(b"-OOM") for reply in replies)):
                    break
            assert set(replies) <= {OK, b":%d\r\n" % len(VALUE)}
            is_short = info(server, "memory")["mem_pressure"] != "ample"
            if is_short and NO_SPILL not in server.log(200):
                time.sleep(TICK_SECONDS)
            peak = max(peak, memory.take() >> 20)
    return peak


@pytest.mark.parametrize("limit", [TIGHT_MB, AMPLE_MB])
@pytest.mark.parametrize(
    ("is_syncing", "write", "shards"),
    [
        pytest.param(True, ("SETRANGE", 0, "x"), 1, id="old-values"),
        pytest.param(False, ("SET", VALUE), 1, id="new-values"),
        pytest.param(True, ("SET", VALUE), 2, id="both"),
    ],
)
def test_a_stalled_replica_takes_only_free_memory(is_syncing, write, shards, limit, directory):
    with running("--memory-limit", f"{limit}mb", "--dir", directory, shards=shards) as primary:
        write_all(primary, "SET", VALUE)
        with ManualReplica(primary, "capa", "eof") as stalled:
            assert stalled.psync() == "+FULLRESYNC"
            if not is_syncing:
                stalled.read_diskless_rdb()
                stalled.ack()
            peak = write_all(primary, *write, may_refuse=limit == TIGHT_MB)
            if limit == AMPLE_MB:
                assert peak > TIGHT_MB
                if is_syncing:
                    stalled.read_diskless_rdb()
                assert info(primary)["connected_slaves"] == "1"
                return
            assert peak < limit
            stalled.await_close()
        assert "little memory is left" in primary.log()
        assert NO_SPILL in primary.log()
        await_info(primary, connected_slaves=0)
        with running(shards=1) as replica:
            follow(replica, primary)
