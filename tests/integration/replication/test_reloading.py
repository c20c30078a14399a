"""A primary that reloads its own files must not replicate the loaded writes again."""

import pytest

from tests.support.replicas import OK, await_sync, call, follow, running

pytestmark = pytest.mark.long


def test_debug_loadaof_and_reload_leave_the_replica_alone():
    with running("--appendonly", "yes", shards=3) as primary, running(shards=1) as replica:
        follow(replica, primary)
        for count, subcommand in enumerate(("LOADAOF", "RELOAD", "LOADAOF"), 1):
            call(primary, "INCR", "a")
            call(primary, "EVAL", "redis.call('INCR', 'b') redis.call('INCR', 'c')", 2, "b", "c")
            assert call(primary, "DEBUG", subcommand) == OK
            await_sync(primary, replica)
            assert call(replica, "MGET", "a", "b", "c") == b"*3\r\n" + b"$1\r\n%d\r\n" % count * 3
