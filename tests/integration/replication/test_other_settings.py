"""No setting changes what a replica or an AOF replay does."""

from __future__ import annotations

from random import Random

import pytest

from persistence.files.crc64 import checksum
from protocol.commands import F
from router.config import BY_NAME, scopes
from router.config.kinds import Bool, Choice, Integer
from shardctl.storage.aof_import import aof_files, load
from tests.differential import newer
from tests.differential.mutations import FAMILIES, mutated
from tests.support.replicas import OK, await_sync, call, follow, full_syncs, running
from tests.support.shard import TABLE
from tests.support.type_samples import SAMPLES, SMALL, expand

pytestmark = [pytest.mark.extended, pytest.mark.safety]

# These decide whether the test can talk to the servers, or whether a client's write is accepted.
OPERATIONAL = (
    *("requirepass", "master", "sentinel-", "dashboard-", "tls-", "min-", "repl", "sync-"),
    *("maxclients", "maxmemory-clients", "client-", "timeout", "save", "auto-", "busy-"),
    *("worker-stuck", "shard-stuck", "health-", "appendfsync", "transit-", "locale-"),
)
# A HyperLogLog has the same registers in either encoding, but its digest covers the bytes.
ENCODING = "hll-sparse-max-bytes"
CHOSEN = {
    "maxmemory": 1 << 40,
    "cache-databases": "allkeys-density 1",
    "maxmemory-policy": "noeviction",  # as cache-databases requires
    "bf-error-rate": "0.2",
    "cf-initial-size": 64,
    "latency-tracking-info-percentiles": "50",
    "notify-keyspace-events": "KEA",
    "search-default-scorer": "TFIDF",
    "stream-node-max-entries": 3,
    "ts-compaction-policy": "max:10m:0m;count:1s:1h:5m",
    "ts-duplicate-policy": "last",
    "ts-ignore-max-time-diff": 5,
    "ts-ignore-max-val-diff": "2.5",
    "ts-retention-policy": 500,
}
WITH_DEFAULTS = """
    TS.CREATE created; TS.ADD created 1 1; TS.ADD created 1 2; TS.MADD created 2 3 created 2 9
    TS.ADD added 1 1 ON_DUPLICATE nonsense; TS.ADD added 1 2; TS.ADD added 3 2; TS.ADD added 900 1
    TS.ADD added 4 1; TS.ADD added 2000 1; TS.DEL added 1990 2010; TS.ADD now * 1 LABELS a b
    TS.ADD own 1 1 DUPLICATE_POLICY SUM LABELS RETENTION 7; TS.ADD own 1 1; TS.ADD own 25 1
    TS.INCRBY up 1 TIMESTAMP 1; TS.INCRBY up 1 TIMESTAMP 2; TS.INCRBY up 1 TIMESTAMP 50
    TS.DECRBY down 1 CHUNK_SIZE 128 LABELS a b; TS.CREATE sums; RENAME up_MAX_10 highest
    TS.CREATERULE created sums AGGREGATION sum 5; TS.ADD created 11 1; TS.DELETERULE created sums
    TS.ADD forged 1 1 SHARDIS.COMPACTION min:1s:0m; TS.ADD forged 2 1 SHARDIS.COMPACTION ? ?
    BF.ADD b1 a; BF.MADD b2 a b; BF.INSERT b3 ITEMS a; BF.INSERT b4 CAPACITY 2 ITEMS a b c d e
    BF.RESERVE b5 0.1 1; BF.MADD b5 a b c d; CF.ADD c1 a; CF.ADDNX c2 a; CF.INSERT c3 ITEMS a
    CF.INSERTNX c4 CAPACITY 4 ITEMS a b c d e f g h i j k l; CF.RESERVE c5 4
    CF.INSERT c5 ITEMS a b c d e f g h i j k l m n o p; CMS.INITBYPROB m1 0.1 0.1
    CMS.INITBYPROB m2 0.1 0.1; CMS.INCRBY m1 a 1; CMS.MERGE m2 1 m1; TDIGEST.CREATE t
    TDIGEST.RESET t; XADD x IDMP p 1 * f v; XADD x IDMP p 2 * f v; XADD x IDMP p 1 * f v
    XCFGSET x IDMP-DURATION 500; XADD x IDMPAUTO p * f v; XADD y * f 1; XADD y * f 2; XADD y * f 3
    XADD y * f 4; XADD y MAXLEN ~ 1 * f 5; XADD y * f 6; XADD y * f 7; XTRIM y MAXLEN ~ 1
    SADD s 3 1 2 10 20 30; SORT s BY nosort STORE sorted; SORT s BY absent* STORE tied; SPOP s 2
    SORT s BY absent* ALPHA STORE alpha; PFADD h1 a b c; PFADD h2 d; PFMERGE h3 h1 h2; PFCOUNT h3
"""


def other_value(name):
    directive = BY_NAME[name]
    default, kind = directive.default_value(), directive.kind
    if name in CHOSEN:
        return CHOSEN[name]
    if isinstance(kind, Bool):
        return "no" if default else "yes"
    if isinstance(kind, Choice):
        return next(word for word in kind.words if word != default)
    assert isinstance(kind, Integer), f"choose another value for {name}"
    lowest = max(kind.low, 1)
    return lowest if lowest != default else default + 1


def other_settings():
    names = sorted(name for name in scopes.SHARED - {ENCODING} if not name.startswith(OPERATIONAL))
    return [word for name in names for word in (f"--{name}", str(other_value(name)))]


def writes():
    rng = Random(0)
    lines = WITH_DEFAULTS.replace("\n", ";").split(";")
    yield from filter(None, (line.split() for line in lines))
    for name, sample in SAMPLES.items():
        yield from sample.create(name, SMALL)
        yield from (expand(one, name, rng) for one in sample.templates)
    for number, (name, templates) in enumerate(FAMILIES.items(), 1):
        yield ["SELECT", number]
        yield from mutated(templates, name, 300)
    for family in newer.hashes, newer.strings, newer.counters, newer.streams:
        yield ["DEL", *newer.KEYS]
        yield from (family(rng) for _ in range(100))


@pytest.mark.parametrize(("shards", "is_usual"), [(1, True), (2, False), (1, False)])
def test_the_stream_and_the_aof_say_everything(tmp_path, capsys, shards, is_usual):
    ours, theirs = ([], other_settings()) if is_usual else (other_settings(), [])
    aof = "--appendonly", "yes", "--dir", str(tmp_path)
    with running(*aof, *ours, shards=shards) as primary, running(*theirs, shards=3) as replica:
        follow(replica, primary)
        with primary.client() as client:
            client.pipeline(list(writes()))
        await_sync(primary, replica)
        assert full_syncs(primary) == 1
        assert call(replica, "EXISTS", "added_MAX_10", "forged_MIN_1000") == b":%d\r\n" % (
            not is_usual
        )
        digest = call(primary, "DEBUG", "DIGEST")
        primary.stop()
    if shards == 1:
        load(aof_files(tmp_path / "appendonlydir"))
        assert "Assumed" not in capsys.readouterr().err
    with running(*aof, *theirs, shards=shards) as restarted:
        assert call(restarted, "DEBUG", "DIGEST") == digest


def test_every_write_command_of_a_module_is_replayed():
    sent = {str(args[0]).upper() for args in writes()}
    names = {one.name for one in TABLE.table if one.flags & (F.WRITE | F.INTERNAL) == F.WRITE}
    modules = {name for name in names if "." in name and not name.startswith(("FT.", "_FT."))}
    assert modules - sent == {"BF.LOADCHUNK", "CF.LOADCHUNK"}


def without_policy(primary):
    """Return the DUMP of a series as older versions of Redis store it, with no duplicate policy."""
    dumps = []
    for policy in "MIN", "MAX":
        assert call(primary, "TS.CREATE", "k", "DUPLICATE_POLICY", policy) == OK
        dumps.append(call(primary, "DUMP", "k").split(b"\r\n", 1)[1][:-10])
        call(primary, "DEL", "k")
    body = bytes(a if a == b else 0 for a, b in zip(*dumps, strict=True))
    return body + checksum(body).to_bytes(8, "little")


def test_a_series_without_a_policy_follows_the_primary_s_setting():
    with running("--ts-duplicate-policy", "sum") as primary, running() as replica:
        follow(replica, primary)
        assert call(primary, "RESTORE", "k", 0, without_policy(primary)) == OK
        call(primary, "TS.MADD", "k", 1, 1, "k", 1, 2, "k", 2, 1)
        assert call(primary, "CONFIG", "SET", "ts-duplicate-policy", "max") == OK
        assert call(primary, "TS.ADD", "k", 2, 7) == b":2\r\n"
        await_sync(primary, replica)
        assert call(replica, "TS.RANGE", "k", "-", "+").split()[3::3] == [b"+3", b"+7"]
