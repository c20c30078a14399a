"""Counters that wrap and tables that grow on a server that has run for months.

32-bit counters start just below their maximum (see protocol/counters.pxd), so even a new server
wraps them.
"""

import json

import pytest

from tests.support.replicas import OK, await_sync, call, follow, full_syncs, info, running
from tests.support.resp_client import bulk
from tests.support.servers import Oracle

pytestmark = pytest.mark.extended

FAIL = "return redis.error_reply(KEYS[1]..' is locked')"


def test_large_values_cross_the_wrap_of_the_bulk_counters(own_server):
    with own_server(shards=1, workers=1).client() as client:
        for number in range(6):
            value = bytes([number]) * (1 << 20)
            assert client.call("SET", "k", value) == OK
            assert client.call("GET", "k") == bulk(value)


@pytest.mark.parametrize("keys", [1, 2])
@pytest.mark.parametrize("codes", [128, 129, 1000])
def test_error_codes_are_capped_as_in_redis(shardis, redis8, codes, keys):
    found = []
    for server in shardis, redis8:
        with server.client() as client:
            client.call("CONFIG", "RESETSTAT")
            client.pipeline(("EVAL", FAIL, keys, f"k{n}", "other") for n in range(codes))
            flooded = client.call("INFO", "errorstats")
            assert info(server, "stats")["total_error_replies"] == str(codes)
            client.call("CONFIG", "RESETSTAT")
            client.pipeline(("EVAL", FAIL, keys, "k" * n, "other") for n in (30, 31, 10_000))
            found.append((flooded, client.call("INFO", "errorstats")))
    assert found[0] == found[1]


@pytest.mark.parametrize("tag", ["{one}", ""], ids=["in one shard", "in total"])
def test_reaching_the_cap_is_logged(shardis, connect, tag):
    client, warning = connect(), "Errorstats stopped adding new errors"
    before = shardis.log_path.read_text().count(warning)
    client.call("CONFIG", "RESETSTAT")
    for codes, lines in (range(128), 0), ([128], 1), ([129, 130], 1):
        for n in codes:  # not pipelined, so that each is counted by the shard of its key
            client.call("EVAL", FAIL, 1, f"{tag}k{n}")
        client.call("INFO", "errorstats")
        assert shardis.log_path.read_text().count(warning) - before == lines
    client.call("CONFIG", "RESETSTAT")


@pytest.mark.parametrize("wrap", [2**31, 2**32])
def test_replication_offsets_pass_32_bits(wrap):
    with running("--appendonly", "yes") as primary, running(shards=3) as replica:
        follow(replica, primary)
        assert call(replica, "REPLICAOF", "NO", "ONE") == OK
        primary.process.terminate()
        primary.process.wait(60)
        marker = primary.directory / "shardis-replication.json"
        marker.write_text(json.dumps({**json.loads(marker.read_text()), "offset": wrap - 5000}))
        primary.start()
        redis = Oracle().start()
        try:
            follow(replica, primary)
            follow(redis, primary)
            assert int(info(primary)["master_repl_offset"]) < wrap
            with primary.client() as client:
                for number in range(4):
                    assert client.call("MSET", "a", "x" * 2000, "b", number) == OK
                    if number == 2:
                        assert client.call("CLIENT", "KILL", "TYPE", "replica") == b":2\r\n"
                    assert client.call("WAIT", 2, 0, timeout=60) == b":2\r\n"
            await_sync(primary, replica)
            await_sync(primary, redis)
            assert int(info(primary)["master_repl_offset"]) > wrap
            assert full_syncs(primary) == 2
        finally:
            redis.kill()
