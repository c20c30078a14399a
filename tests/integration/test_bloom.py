"""Bloom filters give the same replies as RedisBloom, and contain the same bits."""

from __future__ import annotations

from tests.support.bloom_calls import RECORDING, chunks, transcripts
from tests.support.resp_client import parse
from tests.support.servers import Configuration

# RedisBloom's DUMP after BF.RESERVE key 0.01 2 and BF.MADD key 1 2 3 4 5 6 7 8
DUMPED = bytes.fromhex(
    "07813016e5a289bef80402070203020502020202047b14ae47e17a743f020804e9862fb2350e264002404002"
    "00050804c001107005500e02020204047b14ae47e17a643f0209044af7d49edef028400240400200050813d2"
    "89013d28618f02040208047b14ae47e17a543f020a04aa677a8b87d32b40024080020005100000000000a8aa"
    "2a00000000000000000201000e0018614f54eaf736d8"
)
FOOTER_BYTES = 10


def test_replies_and_bits_equal_those_recorded_from_redisbloom(server_pool):
    server = server_pool.get(Configuration(shards=2))
    assert list(transcripts(server.port)) == RECORDING.read_text().splitlines()


def test_a_dump_of_redisbloom_is_restored_and_written_back_unchanged(connect):
    client = connect()
    assert client.call("RESTORE", "key", 0, DUMPED) == b"+OK\r\n"
    assert client.call("BF.MEXISTS", "key", 1, 7, "other") == b"*3\r\n:1\r\n:1\r\n:0\r\n"
    assert parse(client.call("DUMP", "key")).value[:-FOOTER_BYTES] == DUMPED[:-FOOTER_BYTES]


def test_chunks_of_a_large_filter_rebuild_it(connect):
    client = connect()
    client.call("BF.RESERVE", "from", "0.001", 10_000_000)
    client.call("BF.MADD", "from", *range(1000))
    dumped = list(chunks(client.call, "from"))
    assert len(dumped) == 3
    for cursor, chunk in dumped:
        assert client.call("BF.LOADCHUNK", "to", cursor, chunk) == b"+OK\r\n"
    assert client.call("BF.MEXISTS", "to", *range(1000)) == b"*1000\r\n" + b":1\r\n" * 1000


def test_a_filter_beyond_the_size_limit_is_refused_and_creates_no_key(connect):
    client = connect()
    assert client.call("BF.RESERVE", "key", "1e-30", 2**30) == b"-ERR could not create filter\r\n"
    assert client.call("EXISTS", "key") == b":0\r\n"


def test_only_a_new_item_aborts_a_watcher(connect):
    watcher, writer = connect(), connect()
    writer.call("BF.ADD", "key", "old")
    for item, outcome in (("old", b"*0\r\n"), ("new", b"*-1\r\n")):
        watcher.call("WATCH", "key")
        writer.call("BF.ADD", "key", item)
        watcher.call("MULTI")
        assert watcher.call("EXEC") == outcome


def test_the_aof_does_not_depend_on_the_defaults(own_server, tmp_path):
    options = ("--appendonly", "yes", "--dir", str(tmp_path))
    server = own_server(extra=options)
    with server.client() as client:
        settings = ("bf-error-rate", "0.5", "bf-initial-size", 3, "bf-expansion-factor", 5)
        assert client.call("CONFIG", "SET", *settings) == b"+OK\r\n"
        assert client.call("CONFIG", "SET", "bf-error-rate", 1).startswith(b"-ERR")
        client.call("BF.RESERVE", "reserved", "0.01", 2)
        for key in ("added", "reserved"):
            client.call("BF.MADD", key, *range(10))
            client.call("BF.ADD", key, "last")
        before = [client.call("BF.DEBUG", key) for key in ("added", "reserved")]
        assert b"capacity:3 size:3 ratio:0.125" in before[0]
        assert b"capacity:10 " in before[1]
    server.stop()
    with own_server(extra=options).client() as client:
        assert [client.call("BF.DEBUG", key) for key in ("added", "reserved")] == before
