"""`compress-strings` on running servers, whose data fits only while it is compressed."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from random import Random

import pytest

from dashboard.memory_metrics import memory_metrics
from shards.keyspace.keyspace import FORCE_COMPRESSION
from tests.checking.trials import trial
from tests.support import timings
from tests.support.backups import covered_second, following, run
from tests.support.patience import until
from tests.support.replicas import PROMPT, await_sync, call, follow, info, restart
from tests.support.resp_client import bulk, encode, integer
from tests.support.servers import Oracle
from tests.support.shardctl import as_json, shardctl
from tests.support.slots import slot

pytestmark = pytest.mark.long

MB = 1 << 20
OK = b"+OK\r\n"
ON = "--compress-strings", "yes"
MAXMEMORY = 6 * MB
LIMITED = "--maxmemory", str(MAXMEMORY), *PROMPT
CAUSE = "compress-strings is off"


def page(number):
    """Every 50th is large enough to move in pieces, and every 500th is of the largest size."""
    size = MB if number % 500 == 0 else 200_000 if number % 50 == 0 else 10_000
    return (Random(number).randbytes(size // 12) + b"<td>a cell</td>\n" * (size // 16))[:size]


def fill(server):
    """Write until the server is full, and return the digest."""
    with server.client(60) as client:
        number = 0
        while (reply := client.call("SET", f"page:{number}", page(number))) == OK:
            number += 1
    assert reply.startswith(b"-OOM")
    assert memory(server, "used_memory_uncompressed") > 5 * MAXMEMORY
    return call(server, "DEBUG", "DIGEST")


def memory(server, field):
    return int(info(server, "memory")[field])


def assert_fits(server, digest):
    assert call(server, "DEBUG", "DIGEST") == digest
    assert call(server, "DBSIZE") == integer(memory(server, "compressed_strings"))
    until(lambda: memory(server, "mem_protected") < MAXMEMORY * 1.2)


def peak_bytes(pid):
    with open(f"/proc/{pid}/status") as file:
        return next(int(line.split()[1]) << 10 for line in file if line.startswith("VmHWM"))


def rewrite(server):
    until(lambda: call(server, "BGREWRITEAOF").startswith(b"+"))
    busy = "aof_rewrite_in_progress", "aof_rewrite_scheduled"
    until(lambda: {info(server, "persistence")[name] for name in busy} == {"0"})
    assert info(server, "persistence")["aof_last_bgrewrite_status"] == "ok"


@pytest.mark.sample
def test_info_shows_the_stored_and_the_plain_size(own_server):
    server = own_server()
    call(server, "SET", "before", page(1))
    assert memory(server, "compressed_strings") == 0
    assert call(server, "CONFIG", "SET", "compress-strings", "yes") == OK
    call(server, "MSET", "a", page(1), "b", page(2), "noise", os.urandom(5000), "short", "v")
    fields = info(server, "memory")
    stored = int(fields["compressed_strings_stored_bytes"])
    assert fields["compressed_strings"] == "2"
    assert fields["compressed_strings_plain_bytes"] == "20000"
    assert 1600 < stored < 2000
    assert int(fields["used_memory_uncompressed"]) == int(fields["used_memory"]) + 20_000 - stored
    metrics = {one.name: one.samples[0].value for one in memory_metrics(fields) if one.samples}
    names = (f"shardis_compressed_strings{end}" for end in ("", "_stored_bytes", "_plain_bytes"))
    assert [metrics[name] for name in names] == [2, stored, 20_000]
    assert int(call(server, "MEMORY", "USAGE", "a")[1:]) < 1100
    for command in "DUMP", "OBJECT ENCODING", "DEBUG DIGEST-VALUE":
        assert call(server, *command.split(), "a") == call(server, *command.split(), "before")
    call(server, "FLUSHALL")
    assert memory(server, "compressed_strings_plain_bytes") == 0


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_a_full_server_is_rewritten_split_and_restarted(own_server, preamble):
    logged = "--appendonly", "yes", "--aof-use-rdb-preamble", preamble
    no_rewrites = "--auto-aof-rewrite-percentage", "0"  # the moved keys are replayed as logged
    server = own_server(shards=1, extra=(*ON, *LIMITED, *logged, *no_rewrites))
    digest = fill(server)
    restart(server)
    assert_fits(server, digest)
    rewrite(server)
    assert shardctl(server, "shards", "add", 1).returncode == 0
    assert_fits(server, digest)
    server.configuration = replace(server.configuration, shards=2)
    restart(server)
    assert_fits(server, digest)


def test_a_full_server_is_saved_synced_and_failed_over(own_server):
    primary, replica = (own_server(shards=n, extra=(*ON, *LIMITED)) for n in (2, 3))
    digest = fill(primary)
    restart(primary, "SAVE")
    assert_fits(primary, digest)
    follow(replica, primary)
    assert_fits(replica, digest)
    assert call(primary, "FAILOVER") == OK
    until(lambda: info(replica)["role"] == "master")
    for number in range(0, 300, 50):  # these cross shards, in pieces
        assert call(replica, "RENAME", f"page:{number}", f"renamed:{number}") == OK
    await_sync(replica, primary)
    digest = call(replica, "DEBUG", "DIGEST")
    for server in primary, replica:
        assert_fits(server, digest)


def test_a_split_with_the_directive_off_keeps_the_strings_compressed(own_server):
    server = own_server(shards=1, extra=(*ON, *LIMITED))
    digest = fill(server)
    until(lambda: call(server, "CONFIG", "SET", "compress-strings", "no") == OK)
    assert shardctl(server, "shards", "add", 2).returncode == 0
    assert_fits(server, digest)
    assert "after a restart, or on a new replica, the data needs" in server.log(200)
    refused = shardctl(server, "upgrade")
    assert refused.returncode
    assert CAUSE in refused.stderr


def test_a_full_server_is_backed_up_restored_and_undone(own_server, tmp_path):
    server, archive = own_server(extra=(*ON, *LIMITED)), tmp_path / "archive"
    archive.mkdir()
    fill(server)
    call(server, "DEL", *(f"page:{number}" for number in range(1, 400)))  # staged keys are longer
    digest = call(server, "DEBUG", "DIGEST")
    with following(server.port, archive, tmp_path):
        covered_second(archive)
        call(server, "FLUSHALL")
        run("undo", archive, "-p", server.port, "--before-flush", "--yes")
    with server.client() as client:
        for database in range(1, 16):  # the receipts
            client.pipeline([("SELECT", database), ("FLUSHDB",)])
    assert_fits(server, digest)
    run("restore", archive, tmp_path / "restored", "--before-flush")
    options = "--dir", str(tmp_path / "restored"), "--appendonly", "yes"
    assert_fits(own_server(extra=(*ON, *LIMITED, *options)), digest)


@pytest.mark.parametrize("persistence", [(), ("--appendonly", "yes")], ids=["snapshot", "aof"])
def test_a_start_with_the_directive_off_names_the_cause_and_loses_no_file(own_server, persistence):
    server = own_server(extra=(*ON, *LIMITED, *persistence))
    digest, on = fill(server), server.configuration
    server.configuration = replace(on, extra=(*LIMITED, *persistence))
    restart(server, "SAVE")
    until(lambda: CAUSE in server.log(200))
    assert call(server, "DEBUG", "DIGEST") == digest
    assert call(server, "SET", "k", "v").startswith(b"-OOM")
    for pid in server.pids():  # as the kernel would in a real container
        os.kill(pid, signal.SIGKILL)
    server.process.wait(60)
    server.configuration = on
    server.start().wait_until_loaded()
    assert_fits(server, digest)


@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize(("maxmemory", "is_named"), [("400kb", True), ("4mb", False)])
def test_a_load_that_ends_at_once_names_the_cause_too(own_server, shards, maxmemory, is_named):
    server = own_server(shards=shards, extra=ON)
    with server.client(60) as client:
        client.pipeline(("SET", number, page(1)) for number in range(80))
    server.configuration = replace(server.configuration, extra=("--maxmemory", maxmemory))
    restart(server, "SAVE")
    server.wait_until_loaded()
    assert (CAUSE in server.log(200)) == is_named


@pytest.mark.parametrize("side", ["primary", "replica"])
def test_only_one_side_of_a_replica_compresses(own_server, side):
    primary = own_server(extra=(*PROMPT, *ON * (side == "primary")))
    replica = own_server(shards=3, extra=(*LIMITED, *ON * (side == "replica")))
    with primary.client(60) as client:
        client.pipeline(("SET", number, page(number)) for number in range(600))
        follow(replica, primary)
        client.pipeline(("SET", number, page(number)) for number in range(600, 700))
        client.pipeline([("APPEND", 1, "x"), ("SETBIT", 50, 9, 1), ("BITOP", "XOR", "x", 2, 100)])
    await_sync(primary, replica)
    counts = [memory(server, "compressed_strings") for server in (primary, replica)]
    assert counts == ([699, 0] if side == "primary" else [0, 699])
    if side == "primary":
        until(lambda: CAUSE in replica.log(200))
    assert CAUSE not in (primary if side == "primary" else replica).log(200)


def test_the_directive_changes_under_load_beside_saves_and_a_replica(own_server):
    primary, replica = (own_server(extra=PROMPT) for _ in range(2))
    follow(replica, primary)

    def work(worker):
        rng, model = Random(worker), {}
        with primary.client(60) as client:
            for _ in range(400):
                key, other = (f"{worker}:{rng.randrange(20)}" for _ in range(2))
                if rng.random() < 0.7:
                    model[key] = page(rng.randrange(1, 200))
                    assert client.call("SET", key, model[key]) == OK
                else:
                    model[key] = model.get(key, b"") + b"more"
                    assert client.call("APPEND", key, "more") == integer(len(model[key]))
                assert client.call("GET", other) == bulk(model.get(other))

    seen = set()
    with ThreadPoolExecutor(4) as pool:
        results = [pool.submit(work, worker) for worker in range(4)]
        while not all(one.done() for one in results):
            for word in "yes", "no":
                for server in primary, replica:
                    assert call(server, "CONFIG", "SET", "compress-strings", word) == OK
                call(primary, "BGSAVE")
                seen.add(memory(primary, "compressed_strings"))
        for one in results:
            one.result()
    assert len(seen) > 1
    await_sync(primary, replica)


def test_commands_that_hold_several_strings_reply_as_redis_does(own_server, oracle):
    texts = {key: page(number)[:3000] for number, key in enumerate("abcdef", 1)}
    commands = [
        ("MSET", *(word for pair in texts.items() for word in pair)),
        ("MSET", "w:a", "0" * 300 + "2", "w:b", "0" * 300 + "1", "big", page(0), "{a}", page(50)),
        ("RPUSH", "list", "a", "b"),
        ("SORT", "list", "BY", "w:*", "GET", "*", "GET", "w:*"),
        *(("LCS", "a", key) for key in "bcd"),
        *(("BITOP", "XOR", "x", *keys) for keys in (texts, ("a", "big", "{a}"))),
        ("EVAL", "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}", 2, "a", "big"),
        ("MGET", "x", "big", *texts),
    ]
    for shards in 1, 3:
        oracle.flush()
        with own_server(shards=shards, extra=ON).client() as ours, oracle.client() as theirs:
            assert ours.pipeline(commands) == theirs.pipeline(commands)


def test_a_thousandfold_gain_does_not_multiply_the_memory_of_other_work(own_server):
    """300 MB are plain. No step may hold more than a fraction of that in a shard."""
    server = own_server(shards=1, extra=(*ON, *PROMPT))
    replica, keys = own_server(extra=ON), [f"{{one slot}}{n}" for n in range(300)]
    with server.client(120) as client:
        for key in keys:
            assert client.call("SET", key, bytes(MB)) == OK
        assert memory(server, "compressed_strings_stored_bytes") < 30_000
        client.send(b"".join(encode("GET", key) for key in keys))
        assert all(client.read_reply() == bulk(bytes(MB)) for _ in keys)
        assert client.call("SAVE") == OK
        follow(replica, server)
        assert shardctl(server, "shards", "add", 1).returncode == 0
        for shard in 1, 0:
            assert shardctl(server, "move", slot(keys[0].encode()), "--to", shard).returncode == 0
        for target in "a", "b":
            assert client.call("BITOP", "OR", target, *keys) == integer(MB)
    assert memory(server, "compressed_strings") == 302
    for one in server, replica:
        assert max(map(peak_bytes, one.shard_pids().values())) < 150 * MB


def test_an_mget_holds_its_values_once(own_server):
    peaks = []
    for options in (), ON:
        server = own_server(shards=1, extra=options)
        call(server, "SET", "k", bytes(MB))
        before = peak_bytes(pid := server.shard_pids()[0])
        assert len(call(server, "MGET", *["k"] * 60)) > 60 * MB
        peaks.append(peak_bytes(pid) - before)
    assert peaks[1] < peaks[0] + 10 * MB


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_partial_reads_stay_within_maxmemory(own_server, policy):
    server = own_server(shards=1, extra=(*ON, *LIMITED, "--maxmemory-policy", policy))
    with server.client(60) as client:
        for number in range(50):
            client.call("SET", number, b"\x80".ljust(MB, b"\0"))
        script = "for n = 0, 49 do redis.call('GETBIT', n, 0) end"
        assert client.call("EVAL", script, 50, *range(50)) == bulk(None)
        assert 44 <= memory(server, "compressed_strings") < 50
        assert memory(server, "used_memory") < MAXMEMORY + MB
        assert client.call("SET", "k", "v") == OK


def test_a_full_cache_makes_room_for_a_bitmap_that_is_in_use(own_server):
    cache = "--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru"
    server, noise = own_server(shards=1, extra=(*ON, *cache)), os.urandom(50_000)
    with server.client(60) as client:
        client.pipeline(("SET", number, noise) for number in range(1000))
        assert client.pipeline([("SET", "k", bytes(MB)), ("GETBIT", "k", 9)]) == [OK, integer(0)]
        assert memory(server, "compressed_strings") == 0
        assert int(client.call("DBSIZE")[1:]) > 700


@pytest.mark.timed
@pytest.mark.parametrize("caller", ["pipeline", "script"])
def test_a_restored_bitmap_is_decompressed_once(own_server, caller):
    script = "for n = 1, 20000 do redis.call('GETBIT', KEYS[1], n) end"
    requests = [("EVAL", script, 1, "k")] if caller == "script" else [("GETBIT", "k", 9)] * 20_000
    seconds = []
    for options in (), ON:
        server = own_server(shards=1, extra=options)
        with server.client(60) as client:
            client.call("SETBIT", "source", 8 * MB - 1, 1)
            payload = client.call("DUMP", "source").partition(b"\r\n")[2][:-2]
            assert client.call("RESTORE", "k", 0, payload) == OK
            assert memory(server, "compressed_strings") == bool(options)
            clock = ~server.shard_pids()[0] << 3 | 2  # the shard's CPU time
            client.pipeline(requests[:1])
            assert memory(server, "compressed_strings") == 0
            before = time.clock_gettime(clock)
            client.pipeline(requests)
            seconds.append(time.clock_gettime(clock) - before)
    timings.record("GETBIT on a restored bitmap, compressed/plain", seconds[1] / seconds[0])


def test_assess_predicts_the_gain(own_server, request):
    ours, oracle = own_server(extra=ON), Oracle()  # a used Redis has megabytes of statistics
    request.addfinalizer(oracle.kill)
    oracle.start()
    for server in ours, oracle:
        with server.client(60) as client:
            client.pipeline(("SET", number, page(50 * number + 1)) for number in range(900))
            client.call("SELECT", 2)
            client.pipeline(("LPUSH", number, os.urandom(3000)) for number in range(300))
    data = memory(ours, "compressed_strings_stored_bytes") + 300 * 3000
    found = as_json(oracle, "assess", "--seconds", 0.1, code=5)["compression"]
    assert (found["sampled_keys"], found["compressible_keys"]) == (1000, 750)
    assert found["ratio"] == pytest.approx((900 * 10_000 + 300 * 3000) / data, rel=0.15)
    assert "times as many keys" in shardctl(oracle, "assess", "--seconds", 0.1).stdout


def test_migrate_counts_the_data_as_the_target_will_store_it(own_server, oracle):
    source, target = own_server(extra=(*ON, *PROMPT)), own_server(extra=LIMITED)
    for server in source, oracle:
        with server.client(60) as client:
            client.pipeline(("SET", number, page(50 * number + 1)) for number in range(2000))

    def migrate(server, *options):
        return shardctl(target, "migrate", "--from", f"127.0.0.1:{server.port}", *options)

    for server in source, oracle:
        assert "that the target cannot evict" in migrate(server, "--check").stdout
    call(target, "CONFIG", "SET", "compress-strings", "yes")
    for server in source, oracle:
        assert "that the target cannot evict" not in migrate(server, "--check").stdout
    assert migrate(source, "--yes").returncode == 0
    assert_fits(target, call(oracle, "DEBUG", "DIGEST"))


@pytest.mark.distributed
@pytest.mark.timeout(900)
def test_the_checking_workload_survives_faults_with_every_string_compressed(tmp_path, monkeypatch):
    monkeypatch.setenv(FORCE_COMPRESSION, "1")
    with trial("aof", tmp_path) as workload:
        workload.step("stall, then kill", "shard", "mixed")
