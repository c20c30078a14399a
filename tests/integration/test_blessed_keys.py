"""Keys that Redis's BLESS protects are refused wherever the eviction policy could take them."""

from __future__ import annotations

from contextlib import closing

import pytest

from persistence.rdb.blessed import must_refuse
from persistence.rdb.loader import RdbLoader
from shards.keyspace.keyspace import Keyspace
from tests.integration.test_replica import ScriptedPrimary, stop_reason
from tests.support.backups import run
from tests.support.durable import LOGGED, ours, started
from tests.support.newest_rdb import EXPIRY, NO_EVICT, RECORDED, file, payload, string
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.resp_client import encode
from tests.support.servers import ServerError

pytestmark = [pytest.mark.extended, pytest.mark.safety]

OK = b"+OK\r\n"
ALL_KEYS = "--maxmemory-policy", "allkeys-lru"
DROP = "--drop-bless-flags", "yes"
BLESSED = (RECORDED / "blessed.rdb").read_bytes()  # k is blessed, and t has a TTL
PAYLOAD = payload(16, 0, b"\1v", NO_EVICT)


def refuses(server):
    with pytest.raises(ServerError, match=r"BLESS.*drop-bless-flags yes"), started(server):
        pass


def loads(server):
    with started(server):
        assert call(server, "GET", "k") == b"$1\r\nv\r\n"


@pytest.mark.sample(shards=1)
@pytest.mark.parametrize("shards", [1, 2])
def test_a_snapshot_loads_only_if_the_key_is_safe_or_the_user_agrees(tmp_path, shards):
    (tmp_path / "dump.rdb").write_bytes(BLESSED)
    refuses(ours(tmp_path, *ALL_KEYS, shards=shards))
    for options in ("--maxmemory-policy", "volatile-lru"), (*ALL_KEYS, *DROP):
        loads(ours(tmp_path, *options, shards=shards))


@pytest.mark.parametrize(
    "aof",
    [BLESSED, file(16, b"\xfa\x09redis-ver\x068.12.0") + encode("RESTORE", "k", 0, PAYLOAD)],
    ids=["base", "command"],
)
def test_an_aof_of_redis_is_checked_too(tmp_path, aof):
    (tmp_path / "appendonly.aof").write_bytes(aof)
    refuses(ours(tmp_path, *LOGGED, *ALL_KEYS))
    loads(ours(tmp_path, *LOGGED, *ALL_KEYS, *DROP))


def test_a_payload_in_our_own_aof_loads_under_any_policy(tmp_path):
    (tmp_path / "appendonly.aof").write_bytes(encode("RESTORE", "k", 0, PAYLOAD))
    loads(ours(tmp_path, *LOGGED, *ALL_KEYS))


def test_restore_and_a_reload_follow_the_current_settings(tmp_path):
    with started(ours(tmp_path, "--maxmemory-policy", "volatile-lru", shards=2)) as server:
        assert call(server, "RESTORE", "k", 0, PAYLOAD) == OK
        assert b"BLESS" in call(server, "RESTORE", "k", 90000, PAYLOAD, "REPLACE")
        assert call(server, "TTL", "k") == b":-1\r\n"
        (tmp_path / "dump.rdb").write_bytes(file(16, EXPIRY + NO_EVICT + string(b"k")))
        assert call(server, "DEBUG", "RELOAD", "NOSAVE").startswith(b"-ERR")
        assert call(server, "CONFIG", "SET", "drop-bless-flags", "yes") == OK
        assert call(server, "DEBUG", "RELOAD", "NOSAVE") == OK
        assert call(server, "RESTORE", "k", 90000, PAYLOAD, "REPLACE") == OK


def test_an_import_keeps_the_flags_or_drops_them_on_request(tmp_path):
    (rdb := tmp_path / "in.rdb").write_bytes(BLESSED)
    (other := tmp_path / "other.rdb").write_bytes(file(11, string(b"o")))
    (aof := tmp_path / "in.aof").write_bytes(
        file(16, b"\xfa\x08aof-base\xc0\x01", NO_EVICT + string(b"k")) + encode("SET", "a", 1)
    )
    run("import", rdb, data := tmp_path / "data")
    refuses(ours(data, *ALL_KEYS))
    for sources in [other, rdb], [aof]:
        assert "--drop-bless-flags" in run("import", *sources, data, "--force", code=1)
    for sources in [rdb], [other, rdb], [aof]:
        run("import", *sources, data, "--force", "--drop-bless-flags")
        loads(ours(data, *ALL_KEYS))


@pytest.mark.parametrize("mode", ["disabled", "swapdb"])
def test_a_replica_keeps_its_data_rather_than_take_a_key_that_it_could_evict(tmp_path, mode):
    server = ours(tmp_path, *ALL_KEYS, "--repl-diskless-load", mode, shards=2)
    with started(server):
        assert call(server, "SET", "k", "old") == OK
        with closing(ScriptedPrimary(server)) as primary:
            primary.full_sync(BLESSED)
            assert "BLESS" in stop_reason(server)
        assert call(server, "GET", "k") == b"$3\r\nold\r\n"
        assert call(server, "CONFIG", "SET", "drop-bless-flags", "yes") == OK
        with closing(ScriptedPrimary(server)) as primary:
            primary.full_sync(BLESSED)
            until(lambda: call(server, "GET", "k") == b"$1\r\nv\r\n")


@pytest.mark.parametrize(
    ("policy", "caches", "database", "label", "is_refused"),
    [
        ("noeviction", "", 0, EXPIRY, False),
        ("volatile-ttl", "", 0, b"", False),
        ("volatile-ttl", "", 3, EXPIRY, True),
        ("allkeys-lfu", "", 0, b"\xfc\1" + bytes(7), False),  # it has expired
        ("noeviction", "allkeys-lru 1", 0, b"", False),
        ("noeviction", "allkeys-lru 1", 1, b"", True),
    ],
)
def test_only_a_key_that_the_policy_covers_counts(policy, caches, database, label, is_refused):
    (keyspace := Keyspace()).now_ms = 1000
    records = b"\xfe%c" % database, NO_EVICT + label + string(b"k"), EXPIRY + string(b"t")
    loader = RdbLoader(keyspace, file(16, *records))
    assert loader.step(1_000_000)
    values = {"maxmemory-policy": policy, "cache-databases": caches, "drop-bless-flags": False}
    assert must_refuse(loader.blessed, values) == is_refused
