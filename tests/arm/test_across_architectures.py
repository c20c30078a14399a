"""A replica on the other architecture stores the same values. `make test-arm` runs this."""

from __future__ import annotations

import os
from random import Random

import pytest

from tests.support import replicas
from tests.support.servers import Shardis

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]


class Arm(Shardis):
    def command(self):
        command = super().command()
        options = command[command.index("router.main") + 1 :]
        return ["env", "-u", "PYTHONPATH", f"{os.environ['SHARDIS_ARM']}/shardis-server", *options]


@pytest.fixture(scope="module")
def servers():
    if "SHARDIS_ARM" not in os.environ:
        pytest.skip("needs the cross build of `make test-arm`")
    with replicas.running() as native, replicas.running(kind=Arm) as arm:
        yield {"native": native, "arm": arm}


def float_writes(rng):
    """Yield writes whose results a replica computes for itself."""

    def floats(count):
        return [repr(rng.uniform(-80, 80)) for _ in range(count)]

    yield "TS.CREATE", "{t}raw"
    for aggregator in "avg", "twa", "std.p", "var.s":
        yield "TS.CREATE", f"{{t}}{aggregator}"
        yield "TS.CREATERULE", "{t}raw", f"{{t}}{aggregator}", "AGGREGATION", aggregator, 70
    yield "TDIGEST.CREATE", "digest", "COMPRESSION", 10
    for n in range(100):
        yield "TS.ADD", "{t}raw", 1 + 9 * n, *floats(1)
        yield "TDIGEST.ADD", "digest", *floats(5)
        yield "VADD", "f32", "VALUES", 9, *floats(9), n, "NOQUANT"
        yield "VADD", "reduced", "REDUCE", 5, "VALUES", 9, *floats(9), n
        yield "GEOADD", "{g}places", *floats(2), n
        yield "ZADD", "{z}a", *floats(1), n
        yield "ZADD", "{z}b", *floats(1), n
        yield "INCRBYFLOAT", "number", *floats(1)
        yield "PFADD", "unique", *floats(3)
    yield "ZUNIONSTORE", "{z}sum", 2, "{z}a", "{z}b", "WEIGHTS", *floats(2)
    around = "FROMMEMBER", 0, "BYRADIUS", 20_000, "km", "STOREDIST"
    yield "GEOSEARCHSTORE", "{g}distances", "{g}places", *around


@pytest.mark.parametrize(("first", "second"), [("native", "arm"), ("arm", "native")])
def test_a_replica_stores_what_its_primary_does(servers, first, second):
    primary, replica = servers[first], servers[second]
    replicas.call(primary, "REPLICAOF", "NO", "ONE")
    replicas.call(primary, "DEBUG", "CHANGE-REPL-ID")
    for seed in range(2):  # the first round arrives in the full sync, and the second in the stream
        primary.flush()
        with primary.client(120) as client:
            replies = client.pipeline(list(float_writes(Random(seed))))
        assert not [reply for reply in replies if reply.startswith(b"-")]
        replicas.call(replica, "REPLICAOF", "127.0.0.1", primary.port)
        replicas.await_sync(primary, replica)
    assert replicas.full_syncs(primary) == 1


def test_a_member_is_within_no_distance_of_itself(servers):
    arm, rng = servers["arm"], Random(2)
    replicas.call(arm, "REPLICAOF", "NO", "ONE")
    for name in range(10, 60):
        replicas.call(arm, "GEOADD", "spots", *(repr(rng.uniform(-80, 80)) for _ in "xy"), name)
        found = replicas.call(arm, "GEOSEARCH", "spots", "FROMMEMBER", name, "BYRADIUS", 0, "m")
        assert found == b"*1\r\n$2\r\n%d\r\n" % name
