"""Operating cluster nodes: redis-cli --cluster, crashes, TLS and the demos."""

from __future__ import annotations

import itertools
import os
import shlex
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.node.clusters import Nodes, address, id_of, manage
from tests.sentinel.fleet import PATIENCE_SECONDS
from tests.support import certificates, processes
from tests.support.faulty_disk import FaultyDisk
from tests.support.resp_client import RespClient, encode
from tests.support.servers import ROOT, free_ports, oracle_binary
from tests.support.shardctl import as_json, command
from tests.support.slots import slot

pytestmark = pytest.mark.distributed


@pytest.fixture
def fleet() -> Iterator[Nodes]:
    with Nodes() as fleet:
        yield fleet


@pytest.mark.parametrize("process", ["router", "shard"])
def test_a_half_dead_primary_is_replaced(fleet: Nodes, process: str) -> None:
    primary = fleet.node("shardis", "health-grace-period 1")
    replica, *voters = (fleet.node("redis") for _ in range(3))
    fleet.join([primary, *voters, replica], ["0 16381", "16382 16382", "16383 16383"])
    fleet.settle([primary, *voters, replica])
    fleet.replicate(replica, primary)
    with primary.client(PATIENCE_SECONDS) as client:
        assert client.pipeline([("SET", "a", 1), ("WAIT", 1, 0)])[1] == b":1\r\n"
    status = as_json(primary, "status", "--sample", 0)
    with processes.stopped((status["shards"][0] if process == "shard" else status[process])["pid"]):
        for node in (replica, *voters):
            node.ask("CONFIG SET cluster-node-timeout 2000")
        fleet.until(lambda: replica.ask("GET a") == "1")
        redirect = f"MOVED {slot(b'a')} {address(replica)}"
        assert primary.ask("SET a 2").startswith(("STUCK", "CLUSTERDOWN", redirect))
    fleet.until(lambda: "master_link_status:up" in primary.ask("INFO replication"))


def test_a_primary_with_a_hung_disk_is_replaced(fleet: Nodes, tmp_path: Path) -> None:
    disk = FaultyDisk(tmp_path)
    disk.skip_real_syncs()
    disk.set_delay(0.005)
    primary = fleet.node("shardis", "appendfsync always")
    primary.crash()
    disk.attach(primary).start()
    replica, *voters = (fleet.node("redis") for _ in range(3))
    fleet.join([primary, *voters, replica], ["0 16381", "16382 16382", "16383 16383"])
    fleet.settle([primary, *voters, replica])
    fleet.replicate(replica, primary)
    with primary.client(PATIENCE_SECONDS) as client:
        for _ in range(20):
            client.call("INCR", "a")
        assert client.call("WAIT", 1, 0) == b":1\r\n"
        assert primary.ask("CONFIG SET health-grace-period 1") == "OK"
        with disk.hung(".aof"):
            client.send(encode("SET", "{a}hangs", 1))
            for node in (replica, *voters):
                node.ask("CONFIG SET cluster-node-timeout 2000")
            fleet.until(lambda: replica.ask("GET a") == "20")
    fleet.until(lambda: "master_link_status:up" in primary.ask("INFO replication"))


def test_redis_cli_manages_a_mixed_cluster_under_load(fleet: Nodes) -> None:
    # redis-cli fails if a node that it has emptied turns into a replica.
    stays = "cluster-allow-replica-migration no"
    nodes = [fleet.node(kind, stays) for kind in ("shardis", "redis", "shardis", "shardis")]
    first, second, third, added = nodes
    seed = address(first)
    fleet.ready()
    manage(f"create {seed} {address(second)} {address(third)}")
    manage(f"add-node {address(added)} {seed}")
    fleet.settle(nodes)
    # redis-py cannot follow ASK to a node without slots.
    ends = f"--cluster-from {id_of(third)} --cluster-to {id_of(added)}"
    manage(f"reshard {seed} {ends} --cluster-slots 1")
    fleet.settle(nodes)
    keys = [key for number in range(50_000) if slot(key := b"key:%d" % number) < 10]
    client = fleet.enter_context(redis.RedisCluster("127.0.0.1", first.port))
    counts: Counter[bytes] = Counter()
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.05):
            for key in keys:
                counts[key] += 1
                assert client.incr(key) == counts[key]

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            for source, target in ((first, second), (second, third), (third, added)):
                ends = f"--cluster-from {id_of(source)} --cluster-to {id_of(target)}"
                manage(f"reshard {seed} {ends} --cluster-slots 10")
                fleet.settle(nodes)
            assert added.ask("DBSIZE") == str(len(keys))
            manage(f"rebalance {seed} --cluster-weight {id_of(added)}=0")
            fleet.settle(nodes)
        finally:
            done.set()
        writer.result()
    manage(f"del-node {seed} {id_of(added)}")
    assert "cluster_known_nodes:1" in added.ask("CLUSTER INFO")
    assert added.ask("DBSIZE") == "0"

    # Have redis-cli fix a half-migrated slot, and then an unassigned one.
    assert first.ask("MSET b 1 {b}2 2") == first.ask("SET f 3") == "OK"
    third.ask(f"CLUSTER SETSLOT {slot(b'b')} IMPORTING {id_of(first)}")
    first.ask(f"CLUSTER SETSLOT {slot(b'b')} MIGRATING {id_of(third)}")
    assert first.ask(f"MIGRATE 127.0.0.1 {third.port} b 0 60000") == "OK"
    manage(f"fix {seed}")
    fleet.settle(nodes[:3])
    assert ["1", "2"] in [one.ask("MGET b {b}2") for one in (first, third)]
    for node in nodes[:3]:
        node.ask(f"CLUSTER DELSLOTS {slot(b'f')}")
    manage(f"fix {seed}")
    fleet.settle(nodes[:3])
    assert first.ask("GET f") == "3"
    assert "All 16384 slots covered" in manage(f"check {seed}")
    with redis.RedisCluster("127.0.0.1", first.port) as fresh:
        assert {key: int(fresh.get(key)) for key in keys} == counts


def test_a_node_survives_crashes_and_local_resharding(fleet: Nodes) -> None:
    node, peer = fleet.node("shardis"), fleet.node("redis")
    fleet.join([node, peer], ["0 4000", "4001 16383"])
    fleet.settle([node, peer])
    with node.client(PATIENCE_SECONDS) as client:
        stored = client.pipeline([("SET", n, "x") for n in range(4000)]).count(b"+OK\r\n")

    def status() -> dict[str, list[dict[str, int]]]:
        return as_json(node, "status", "--sample", 0)

    def serves() -> bool:
        return node.ask("DBSIZE") == str(stored) and node.ask("GET a").startswith("MOVED")

    for kind in ("workers", "shards"):
        pids = [one["pid"] for one in status()[kind]]
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        processes.wait_gone(pids, PATIENCE_SECONDS)
        fleet.until(lambda: serves() and "state=down" not in node.ask("INFO everything"))
    node.crash()
    node.start(wait=False)
    fleet.until(serves)

    with node.client(PATIENCE_SECONDS) as blocked:
        blocked.send(encode("BLPOP", "b", 0))
        fleet.until(lambda: "blocked_clients:1" in node.ask("INFO clients"))
        as_json(node, "move", slot(b"b"), "--to", 1)
        as_json(node, "shards", "add")
        node.ask("RPUSH b x")
        assert blocked.read_reply() == encode("b", "x")
    assert [one["keys"] > stored / 4 for one in status()["shards"]] == [True] * 3


def test_migrate_and_redirects_use_tls(fleet: Nodes) -> None:
    files, first = certificates.certificates(), free_ports(2)
    tls = (
        *("tls-cluster yes", f"tls-ca-cert-file {files.ca_crt}"),
        *(f"tls-cert-file {files.server_crt}", f"tls-key-file {files.server_key}"),
    )
    node = fleet.node("shardis", f"tls-port {first}", *tls)
    peer = fleet.node("redis", f"tls-port {first + 1}", *tls)
    fleet.join([node], ["0 16383"])
    node.ask(f"CLUSTER MEET 127.0.0.1 {first + 1}")
    fleet.settle([node, peer])
    assert node.ask("SET b " + os.urandom(200_000).hex()) == "OK"
    peer.ask(f"CLUSTER SETSLOT {slot(b'b')} IMPORTING {id_of(node)}")
    node.ask(f"CLUSTER SETSLOT {slot(b'b')} MIGRATING {id_of(peer)}")
    assert node.ask(f"MIGRATE 127.0.0.1 {peer.port} b 0 500").startswith("IOERR")
    assert node.ask(f"MIGRATE 127.0.0.1 {first + 1} b 0 60000") == "OK"
    assert node.ask("GET b").endswith(address(peer))
    with RespClient(first, timeout=120, tls=certificates.client_context("client")) as client:
        assert client.call("GET", "b").endswith(b":%d\r\n" % (first + 1))


def start_demo(fleet: Nodes, topology: str, port: int) -> tuple[subprocess.Popen[str], list[str]]:
    """Start `shardctl demo`. Once it is ready, return the process and the lines that it printed."""
    words = command(None, "demo", topology, "--port", port)
    demo = fleet.enter_context(subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, text=True))
    fleet.callback(demo.terminate)
    assert demo.stdout is not None
    lines = []
    while "Ctrl-C" not in (line := demo.stdout.readline()):
        assert line, lines
        lines.append(line)
    return demo, lines


def test_the_ha_demo_serves_its_one_address_and_stops(fleet: Nodes) -> None:
    port = free_ports(10)
    demo, lines = start_demo(fleet, "ha", port)
    pids = processes.tree(demo.pid)
    assert f"redis-cli -p {port + 9} incr visits" in "".join(lines)
    for visits in (1, 2, 3):  # the balancer sends each connection to the next server
        with RespClient(port + 9, timeout=PATIENCE_SECONDS) as client:
            assert client.call("INCR", "visits") == b":%d\r\n" % visits
    demo.terminate()
    assert demo.wait(PATIENCE_SECONDS) == 0
    assert not processes.wait_gone(pids, PATIENCE_SECONDS)


def test_the_split_demo_splits_under_its_client(fleet: Nodes) -> None:
    demo, _ = start_demo(fleet, "split", free_ports(2))
    assert demo.stdout is not None
    reports = (line for line in demo.stdout if line.startswith(("Keys per", "The client")))
    before, _, after, client = itertools.islice(reports, 4)
    assert (before.count("|"), after.count("|")) == (0, 3)
    assert "with 0 errors" in client


@pytest.mark.parametrize("topology", ["replica", "sentinel", "cluster"])
def test_a_demo_does_what_it_suggests(fleet: Nodes, topology: str) -> None:
    port = free_ports(6)
    demo, lines = start_demo(fleet, topology, port)
    pids = processes.tree(demo.pid)
    first, *middle, last = (shlex.split(one, comments=True) for one in lines if one[:2] == "  ")

    def run(words: list[str]) -> str:
        if words[0] == "kill":
            os.kill(int(words[2]), signal.SIGKILL)
            return ""
        cli = [str(Path(oracle_binary()).with_name("redis-cli"))]
        program = cli if words[0] == "redis-cli" else command(None)
        done = subprocess.run([*program, *words[1:]], cwd=ROOT, capture_output=True, check=False)
        return done.stdout.decode()

    assert run(first) == "OK\n"
    if topology == "cluster":
        fleet.until(lambda: run(["redis-cli", "-p", str(port + 5), "dbsize"]) == "1\n")
    for words in middle:
        run(words)
    outcomes = {"replica": ["master"], "sentinel": [port + 1, port + 2], "cluster": ["hello"]}
    fleet.until(lambda: {*map(str, outcomes[topology])} & {*run(last).split()})
    demo.terminate()
    assert demo.wait(PATIENCE_SECONDS) == 0
    assert not processes.wait_gone(pids, PATIENCE_SECONDS)
