"""The behavior that every registered data type must have.

A new type needs a sample in tests/support/type_samples.py. The first tests run each type in an
in-process shard. The last ones run all types on real servers.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from persistence.aof.commands import commands_of
from persistence.rdb.dump import restore
from persistence.rdb.loader import RdbError
from persistence.snapshot.snapshot import Snapshot
from protocol.commands import F
from protocol.datatypes import BY_NAME, DATA_TYPES, MODULE_TYPES, DataTypeInfo
from protocol.modules import module_category
from protocol.reply import Reply
from shardctl.common.client import Target
from shardctl.main import main
from shardctl.migrate.servers import Server
from shardctl.migrate.sync import Link
from shardctl.migrate.verify import Verifier
from shards.execution.batch.replay import Replay
from shards.execution.undo.undo import Undo
from shards.inspect.digest import of_value
from shards.inspect.unseen import unseen
from shards.types.registry import declare
from tests.probes.methods import kept_bytes
from tests.property.test_moving_values import Logged, digests
from tests.support import durable, migrations, replicas
from tests.support.datasets import ask
from tests.support.dumps import bulk
from tests.support.moving import finished
from tests.support.patience import until
from tests.support.rdb_writer import sealed
from tests.support.resp_client import RespClient, encode
from tests.support.rollbacks import contents, new_shard, run_script
from tests.support.servers import Shardis
from tests.support.shard import TABLE, Shard, Word
from tests.support.sides import Pair
from tests.support.slots import SLOTS, slot
from tests.support.snapshots import digest, load, save
from tests.support.type_samples import LARGE, SAMPLES, SMALL, Command, Sample, expand

pytestmark = pytest.mark.extended

KEY = "key"
PARTS_BYTES_MIN = 64 << 10


@pytest.fixture(params=DATA_TYPES, ids=lambda info: info.name)
def info(request: pytest.FixtureRequest) -> DataTypeInfo:
    return request.param


@pytest.fixture
def sample(info: DataTypeInfo) -> Sample:
    return SAMPLES[info.name]


@pytest.fixture(params=[SMALL, LARGE], ids=["small", "large"])
def size(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def rng() -> Random:
    return Random(1)


@pytest.fixture
def shard(sample: Sample, size: int) -> Iterator[Shard]:
    shard = new_shard()
    execute(shard, *sample.create(KEY, size))
    yield shard
    shard.keyspace.check()


def execute(shard: Shard, *commands: Command) -> bytes:
    """Run `commands`, assert that none fails, and return the last reply, however large."""
    for command in commands:
        reply = Reply(2)
        shard.executor.runner.refresh_time()
        shard.context.database = 0
        words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
        shard.executor.runner.run_arguments(words, reply)
        data = reply.take()
        assert not data.startswith(b"-"), (command[:5], data)
    return data


def writes(sample: Sample, rng: Random, count: int, key: str = KEY) -> list[Command]:
    return [sample.change(key, rng), *(sample.write(key, rng) for _ in range(count - 1))]


def digest_of(shard: Shard, key: str) -> bytes:
    with unseen(shard.context):
        shard.context.database = 0
        return of_value(shard.context, key.encode()).hex().encode()


def replayed(log: bytes) -> Shard:
    shard = Shard()
    replay = Replay(shard.executor.runner, log)
    assert replay.step(0)
    assert not replay.errors, replay.first_error
    shard.keyspace.check()
    return shard


def test_every_type_has_a_sample() -> None:
    assert SAMPLES.keys() == BY_NAME.keys()


@pytest.mark.parametrize("info", MODULE_TYPES, ids=lambda info: info.name)
def test_a_module_type_s_sample_has_all_its_writes(info: DataTypeInfo, sample: Sample) -> None:
    declared = {
        command.name
        for command in TABLE.table
        if F.WRITE in command.flags and F.INTERNAL not in command.flags
        if command.keys and module_category(command.name) == info.category
    }
    assert declared == {*sample.untested, *(one.split()[0] for one in sample.templates)}


@pytest.mark.parametrize(
    "info",
    [
        DataTypeInfo(1, "other", "list", "nowhere"),
        DataTypeInfo(16, "other", "list", "nowhere"),
        DataTypeInfo(5, "list", "list", "nowhere"),
        DataTypeInfo(5, "too-short!", "list", "nowhere", versions=(1,)),
        DataTypeInfo(5, "ninechars", "list", "nowhere", versions=(1024,)),
    ],
)
def test_an_invalid_declaration_is_refused(info: DataTypeInfo) -> None:
    with pytest.raises(ValueError, match="data type"):
        declare(info)


def test_identity(shard: Shard, info: DataTypeInfo) -> None:
    execute(shard, ["SET" if info.name == "list" else "RPUSH", "other", "x"])
    assert execute(shard, ["TYPE", KEY]) == b"+%b\r\n" % info.name.encode()
    for name in (info.name, info.name.upper()):
        found = execute(shard, ["SCAN", 0, "COUNT", 100_000, "TYPE", name])
        assert found.endswith(encode(KEY))
    assert bulk(execute(shard, ["OBJECT", "ENCODING", KEY])) == b"raw" or not info.versions
    for name, other in SAMPLES.items():
        if name != info.name:
            assert shard.call(*other.change(KEY, Random(1))).startswith(b"-"), name


def test_the_digest_follows_the_contents(shard: Shard, sample: Sample, rng: Random) -> None:
    execute(shard, ["COPY", KEY, "copy"])
    before = digest_of(shard, KEY)
    assert digest_of(shard, "copy") == before
    execute(shard, sample.change(KEY, rng))
    assert digest_of(shard, "copy") == before != digest_of(shard, KEY)


@pytest.mark.parametrize("removal", [["DEL", KEY], ["UNLINK", KEY], ["PEXPIREAT", KEY, 1]])
def test_memory_is_counted_and_returned(sample: Sample, rng: Random, removal: Command) -> None:
    shard = Shard()
    shard.keyspace.start_reaper()
    execute(shard, ["SET", "{key}", "x"])  # allocates the slot's table
    empty = shard.keyspace.used_memory
    execute(shard, *sample.create(KEY, LARGE), *writes(sample, rng, 30))
    shard.keyspace.check()
    usage = shard.keyspace.memory_usage(0, KEY.encode())
    assert usage > PARTS_BYTES_MIN
    assert shard.keyspace.used_memory - empty == pytest.approx(usage, rel=0.01)  # plus indexes
    execute(shard, removal)
    shard.keyspace.check()
    assert shard.keyspace.used_memory == empty


@pytest.mark.parametrize("last", [None, "DEL", "FLUSHALL"])
def test_a_snapshot_ignores_later_writes(
    shard: Shard, sample: Sample, rng: Random, last: str | None
) -> None:
    execute(shard, ["PEXPIREAT", KEY, 9 * 10**12])
    wanted = digest(shard)
    pieces: list[bytes] = []
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
    execute(shard, *writes(sample, rng, 20))
    undo = Undo(shard.keyspace)
    undo.begin()
    execute(shard, *writes(sample, rng, 20))
    undo.put_back()
    snapshot.step(1)
    execute(shard, ["RENAME", KEY, "new"], *writes(sample, rng, 20, "new"))
    if last is not None:
        execute(shard, [last, "new"] if last == "DEL" else [last])
    assert snapshot.step(0)
    assert digest(load(b"".join(pieces))) == wanted


def test_a_loader_skips_the_keys_of_other_shards(shard: Shard) -> None:
    execute(shard, ["COPY", KEY, "copy"])
    data = save(shard.keyspace)
    for key in (KEY.encode(), b"copy"):
        owned = bytes(number == slot(key) for number in range(SLOTS))
        assert list(load(data, slots=owned).keyspace.keys(0)) == [key]


def test_the_aof_and_its_rewrite_rebuild_it(sample: Sample, size: int, rng: Random) -> None:
    shard, log = Shard(), Logged()
    shard.context.effects.attach(log)
    for command in (*sample.create(KEY, size), *writes(sample, rng, 40), ["EXPIRE", KEY, 999]):
        assert not shard.call(*command).startswith(b"-")
    assert digest(replayed(log.text)) == digest(shard)
    assert digest(replayed(b"".join(commands_of(save(shard.keyspace), 16)))) == digest(shard)


def test_a_logged_command_that_fails_is_not_called_unsupported(sample: Sample, rng: Random) -> None:
    other = ["SADD" if sample is SAMPLES["list"] else "RPUSH", KEY, "x"]
    replay = Replay(Shard().executor.runner, encode(*other) + encode(*sample.change(KEY, rng)))
    assert replay.step(0)
    assert replay.errors == 1


def test_a_restored_dump_behaves_like_the_original(
    shard: Shard, sample: Sample, rng: Random
) -> None:
    other = Shard()
    execute(other, ["RESTORE", KEY, 0, bulk(execute(shard, ["DUMP", KEY]))])
    assert digest(other) == digest(shard)
    for command in writes(sample, rng, 40):
        assert execute(other, command) == execute(shard, command), command
    assert digest(other) == digest(shard)
    other.keyspace.check()


def test_a_damaged_dump_is_refused_or_valid(sample: Sample, rng: Random) -> None:
    shard = Shard()
    payload = bulk(execute(shard, *sample.create(KEY, SMALL), ["DUMP", KEY]))
    value, footer = payload[:-10], payload[-10:]
    for end in range(len(value)):
        assert restore(shard.context, b"damaged", value[:end] + footer) is None
    for at in range(len(value)):
        damaged = value[:at] + bytes([value[at] ^ 1 << rng.randrange(8)]) + value[at + 1 :]
        if restored := restore(shard.context, b"damaged", damaged + footer):
            restored.put()
    shard.keyspace.check()


@pytest.mark.parametrize("info", MODULE_TYPES, ids=lambda info: info.name)
def test_an_unknown_encoding_version_is_refused_by_name(info: DataTypeInfo, sample: Sample) -> None:
    shard = Shard()
    value = bulk(execute(shard, *sample.create(KEY, SMALL), ["DUMP", KEY]))[:-10]
    record = value[:1] + b"\x03key" + value[1:9] + bytes([99]) + value[10:]
    with pytest.raises(RdbError, match=f"Key 'key' .* '{info.name}' in encoding version 99"):
        load(sealed(b"REDIS0011" + record + b"\xff"))


def test_a_rollback_restores_it(shard: Shard, sample: Sample, rng: Random) -> None:
    endings: list[list[Command]] = [
        [],
        [["DEL", KEY]],
        [["SET", KEY, "x"]],
        [["FLUSHALL"]],
        [["RENAME", KEY, "new"], *writes(sample, rng, 5, "new")],
        [["COPY", KEY, "new"], ["MOVE", KEY, 1], *writes(sample, rng, 5, "new")],
    ]
    for ending in endings:
        before = contents(shard)
        run_script(shard, [*writes(sample, rng, 60), *ending], commit=False)
        assert contents(shard) == before, ending
        run_script(shard, writes(sample, rng, 5), commit=True)
        assert contents(shard) != before
        shard.keyspace.check()


def test_undo_records_of_a_large_value_are_small(sample: Sample, rng: Random) -> None:
    shard = Shard()
    execute(shard, *sample.create(KEY, LARGE))
    undo = Undo(shard.keyspace)
    for template in sample.templates:
        undo.begin()
        execute(shard, expand(template, KEY, rng))
        assert kept_bytes(undo) < PARTS_BYTES_MIN // 4, template
        undo.put_back()


def test_a_slot_move_keeps_concurrent_writes(sample: Sample, size: int, rng: Random) -> None:
    pair, log = Pair(), Logged()
    source = pair.source.shard
    source.keyspace.tune(inline_bytes_max=4096)
    pair.target.shard.keyspace.tune(inline_bytes_max=4096)
    pair.target.shard.context.effects.attach(log)
    execute(source, *sample.create(KEY, size))
    pair.begin()
    for _ in range(10):
        assert pair.copy_some(1)
        for command in writes(sample, rng, 5):
            assert not source.call(*command).startswith(b"-")
    wanted = digests(pair.source)
    pair.copy()
    pair.flip()
    assert digests(pair.target) == wanted
    assert digests(log.loaded(pair.target, {})) == wanted
    pair.target.shard.keyspace.check()


# On real servers

KEYS = {f"{name}:{size}": (name, size) for name in SAMPLES for size in (SMALL, LARGE)}


def send(client: RespClient, commands: list[list[Word]]) -> None:
    for command, reply in zip(commands, client.pipeline(commands), strict=True):
        assert not reply.startswith(b"-"), (command[:5], reply)


def fill(client: RespClient) -> None:
    send(client, [one for key, (name, n) in KEYS.items() for one in SAMPLES[name].create(key, n)])


def all_writes(rng: Random) -> list[Command]:
    return [one for key, (name, _) in KEYS.items() for one in writes(SAMPLES[name], rng, 4, key)]


def values(client: RespClient, prefix: str = "") -> list[bytes]:
    found = ask(client, "DEBUG", "DIGEST-VALUE", *(prefix + key for key in KEYS))
    assert b"0" * 40 not in found
    return found


def connect(server: Shardis) -> Server:
    return Server(Target(port=server.port))


@pytest.fixture(scope="module")
def server() -> Iterator[Shardis]:
    with replicas.running(*durable.LOGGED, shards=3) as server:
        yield server


@pytest.fixture(scope="module")
def other_server() -> Iterator[Shardis]:
    with replicas.running(shards=2) as server:
        yield server


@pytest.fixture
def client(server: Shardis) -> Iterator[RespClient]:
    server.flush()
    with server.client(migrations.PATIENCE_SECONDS) as client:
        fill(client)
        yield client


def test_replicas_and_the_aof_follow_moves_and_cross_shard_commands(
    server: Shardis, other_server: Shardis, client: RespClient, rng: Random
) -> None:
    replicas.follow(other_server, server)
    send(client, all_writes(rng))
    wanted = values(client)
    for source, target in ("", "{a}"), ("{a}", "{b}"), ("{b}", "{c}"):  # three different shards
        send(client, [["COPY" if not source else "RENAME", source + k, target + k] for k in KEYS])
        assert values(client, target) == wanted
    send(client, [["COPY", "{c}" + key, "{a}" + key] for key in KEYS])
    assert values(client, "{a}") == wanted

    slots = ",".join(str(slot(key.encode())) for key in (*KEYS, "c"))
    job = int(ask(client, "SHARDIS", "MOVE", 0, slots))
    for _ in range(4):
        commands = all_writes(rng)
        commands = [one for one in commands if one[0] != "XADD"]  # XADD's IDs depend on the time
        twins = [[f"{{c}}{word}" if word == one[1] else word for word in one] for one in commands]
        send(client, [*commands, *twins])
    assert finished(client, job)["state"] == "done"
    assert values(client) == values(client, "{c}") != wanted
    merged, source = "{b}merged", f"{{a}}CMSk-TYPE:{LARGE}"
    send(client, [["COPY", source, merged], ["EXPIRE", merged, 9999]])
    count = int(ask(client, "CMS.QUERY", source, 100)[0])
    ask(client, "CMS.MERGE", merged, 2, merged, source, "WEIGHTS", 1, 2)
    assert int(ask(client, "CMS.QUERY", merged, 100)[0]) == 3 * count
    assert int(ask(client, "TTL", merged)) > 0
    merged, source = f"{{a}}TDIS-TYPE:{SMALL}", "{b}observations"
    send(client, [["TDIGEST.CREATE", source], ["TDIGEST.ADD", source, -9, -8]])
    send(client, [["EXPIRE", merged, 9999], ["TDIGEST.MERGE", merged, 2, source, merged]])
    assert ask(client, "TDIGEST.BYRANK", merged, 0, 999) == [b"-9", b"inf"]
    assert int(ask(client, "TTL", merged)) == -1  # as in RedisBloom
    replicas.await_sync(server, other_server)
    assert replicas.call(other_server, "REPLICAOF", "NO", "ONE") == b"+OK\r\n"

    wanted = durable.digest(server)
    ask(client, "DEBUG", "LOADAOF")
    assert durable.digest(server) == wanted
    ask(client, "BGREWRITEAOF")
    send(client, all_writes(rng))
    wanted = durable.digest(server)
    replicas.await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    ask(client, "DEBUG", "LOADAOF")
    assert durable.digest(server) == wanted
    ask(client, "DEBUG", "RELOAD")
    assert durable.digest(server) == wanted


def test_keyspace_events(server: Shardis, client: RespClient, rng: Random) -> None:
    with server.client() as subscriber:
        subscriber.call("PSUBSCRIBE", "__keyevent@0__:*")
        for key, (name, _) in KEYS.items():
            if not (letter := SAMPLES[name].event_class):
                continue
            ask(client, "CONFIG", "SET", "notify-keyspace-events", "E" + letter)
            command = SAMPLES[name].change(key, rng)
            ask(client, *command)
            channel = f"__keyevent@0__:{command[0].lower()}"
            assert subscriber.read_reply() == encode("pmessage", "__keyevent@0__:*", channel, key)
    ask(client, "CONFIG", "SET", "notify-keyspace-events", "")


def test_acl_categories(client: RespClient, rng: Random) -> None:
    for info in DATA_TYPES:
        name = str(SAMPLES[info.name].change(KEY, rng)[0])
        assert name.lower().encode() in ask(client, "ACL", "CAT", info.category)


def test_eviction(client: RespClient) -> None:
    ask(client, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1)
    try:
        until(lambda: client.call("DBSIZE") == b":0\r\n")
    finally:
        ask(client, "CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 0)


def test_shardctl_bigkeys(server: Shardis, client: RespClient) -> None:
    report = json.loads(migrations.shardctl(server, "bigkeys", "--json", "-n", "99").output)
    assert {name: one["keys"] for name, one in report["types"].items()} == dict.fromkeys(SAMPLES, 2)
    for found in report["keys"]:
        name, size = KEYS[found["key"]]
        assert found["type"] == name
        assert (found["bytes"] > PARTS_BYTES_MIN) == (size == LARGE)
        assert found["length"] > 0 if BY_NAME[name].length_command else found["length"] is None
    table = migrations.shardctl(server, "bigkeys", "-n", "99").output
    assert ["ReJSON-RL", "-"] in [line.split()[1:3] for line in table.splitlines()]


def test_shardctl_export_and_import(server: Shardis, client: RespClient, tmp_path: Path) -> None:
    def export(*options: str, code: int = 0) -> str:
        return migrations.shardctl(server, "export", str(path), *options, code=code).output

    path = tmp_path / "export.rdb"
    modules = [f"--with-module={info.category}" for info in MODULE_TYPES]
    for index, info in enumerate(MODULE_TYPES):
        others = modules[:index] + modules[index + 1 :]
        assert f"cannot hold key '{info.name}:" in export("--for=redis-7.2", *others, code=1)
        assert not path.exists()
    assert all(info.name in export() for info in MODULE_TYPES)
    for options in (["--for=redis-8"], ["--for=redis-7.0", *modules]):
        assert "Warning" not in export(*options)
        (tmp_path / options[0]).mkdir()
        arguments = ["import", str(path), str(tmp_path / options[0])]
        assert CliRunner().invoke(main, arguments).exit_code == 0
        loaded = load((tmp_path / options[0] / "dump.rdb").read_bytes())
        theirs = [digest_of(loaded, key) for key in KEYS]
        assert theirs == values(client)


def test_shardctl_migrate(other_server: Shardis, rng: Random) -> None:
    with replicas.running() as source, source.client(migrations.PATIENCE_SECONDS) as client:
        fill(client)
        other_server.flush()
        migrations.migrate(source, other_server, "--yes", "--mode=scan")
        assert durable.digest(other_server) == durable.digest(source)
        ask(client, "CONFIG", "SET", "min-replicas-to-write", 0)
        ask(client, "CLIENT", "UNPAUSE")
        send(client, all_writes(rng))
        other_server.flush()
        migrations.migrate(source, other_server, "--yes")
        assert durable.digest(other_server) == durable.digest(source)


def test_shardctl_migrate_notices_different_values(
    server: Shardis, other_server: Shardis, client: RespClient
) -> None:
    server.flush()
    other_server.flush()
    with other_server.client() as other:
        for name, sample in SAMPLES.items():
            for one, seed in (client, 1), (other, 2):  # equal lengths, different contents
                send(one, sample.create(name, SMALL))
                send(one, [sample.change(name, Random(seed))])
        send(other, [["SET", "equal", 1]])
    send(client, [["SET", "equal", 1]])
    with connect(server) as source, connect(other_server) as target:
        verifier = Verifier([source], target, Mock(Link))
        _, (differing,) = verifier.sample(0, lambda *_: None)
    assert set(differing[0]) == set(SAMPLES)
