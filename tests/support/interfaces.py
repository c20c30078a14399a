"""Describes the JSON outputs, HTTP routes, metrics and Python API of a build.

To record a release for test_released_interfaces.py, run this file in its built tree:

    PYTHONPATH=. python -P PATH/TO/interfaces.py PATH/TO/tests/data/released/COMMIT.json
"""

from __future__ import annotations

import contextlib
import inspect
import json
import re
import shutil
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

import shardis
from scripts.reference.metrics import families
from shardctl.lifecycle.demo import SERVER, Demo
from shardctl.main import main
from shardis import pytest_plugin
from tests.support import replicas
from tests.support.backups import covered_second, following
from tests.support.browsing import Browser
from tests.support.datasets import ask
from tests.support.migrations import run
from tests.support.patience import until
from tests.support.search import CREATE
from tests.support.servers import free_port, free_ports
from tests.support.shardctl import shardctl

RECORDED_RUNS = 3
JSON_TYPES = {
    dict: "object",
    list: "array",
    str: "string",
    int: "number",
    float: "number",
    bool: "boolean",
    type(None): "null",
}
# These objects are keyed by data, such as command names, instead of by field names.
MAPS = re.compile(r"\.(commands|unsupported_commands|skew)$")
# The dashboard's charts have null for any value that an interval did not measure.
SAMPLED = re.compile(r"\$\.(point|totals|history|values|shards\[]|workers\[]|router)\.")


def shape(value, path="$", found=None):
    """Return {path: JSON types}. `[]` in a path stands for any element of an array or map."""
    found = {} if found is None else found
    found.setdefault(path, set()).add(JSON_TYPES[type(value)])
    if isinstance(value, list):
        for item in value:
            shape(item, f"{path}[]", found)
    elif isinstance(value, dict):
        for name, item in value.items():
            is_data = name[:1].isdigit() or MAPS.search(path)
            shape(item, f"{path}[]" if is_data else f"{path}.{name.replace('.', ',')}", found)
    return found


def breaks(released, current):
    """Yield how a shape differs from a recorded one, apart from new fields and empty arrays."""
    for path, types in released.items():
        if path in current:
            if types != "null" and not current[path] <= set(types.split("|")):
                yield f"{path} was {types}, and is {'|'.join(sorted(current[path]))}"
        elif not path.endswith("[]") and "object" in current.get(path.rpartition(".")[0], ()):
            yield f"{path} is missing"


def printed(server, line, *more):
    where = () if server is None else ("--port", server.port)
    words = [*line.split(), *map(str, more + where), "--json"]
    done = CliRunner().invoke(main, words, catch_exceptions=False)
    assert done.stdout, done.output
    return shape(json.loads(done.stdout))


def outputs(server, lines, topology=""):
    for line in map(str.strip, lines.split(";")):
        yield f"shardctl {line}{topology}", printed(server, line)


def fill(server):
    run(server, "CONFIG SET slowlog-log-slower-than 0 latency-monitor-threshold 1 auto-unite no")
    for line in CREATE, "HSET doc:1 n 1", "MSET a 1 b 1 c 1", "RENAME a b", "DEBUG SLEEP 0.002":
        run(server, line)
    run(server, "CONFIG SET slowlog-log-slower-than -1")


@contextlib.contextmanager
def traffic(server):
    """Give the samplers hot keys and cross-shard requests."""
    stopping = threading.Event()

    def send():
        with server.client() as client:
            while not stopping.wait(0.02):
                client.pipeline([("GET", "b")] * 100 + [("COPY", "b", "a", "REPLACE")] * 5)

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield
        finally:
            stopping.set()
            sending.result()


def one_server(folder):
    with contextlib.closing(Demo(folder, free_ports(1))) as demo:
        lines = "shards 2", "io-workers 1", "enable-debug-command yes", "key-group bull: 2"
        (server,) = demo.start(["primary"], *lines)
        yield from outputs(server, "config set hz 20; config diff; config rewrite; key-groups")
    with replicas.running("--io-workers", "1") as server:
        fill(server)
        with traffic(server):
            yield from outputs(server, "hot; doctor")
        with server.client():
            yield from outputs(
                server,
                """big; bigkeys; clients; config get hz; config set hz wrong; slowlog;
                latency --pings 2; status --sample 0.1; top -n 1 -i 0.1; slots; slots a; shards;
                move 0-9 --to 1; moves; rebalance --by slots --weight 0=2 --dry-run;
                rebalance --by slots --weight 0=2 --yes; clients --kill --yes""",
            )
        yield "shardctl export", printed(server, "export", folder / "export.rdb")
        yield from outputs(server, "shards add; shards remove; restart worker 0 --grace 0")
    capture = folder / "monitor.txt"
    lines = '"SET" "a" "1"', '"RENAME" "user:1" "user:2"', '"GRAPH.QUERY" "g" "q"'
    capture.write_text("".join(f"{n}.000000 [0 127.0.0.1:1] {lines[n % 3]}\n" for n in range(900)))
    yield "shardctl assess", shape(json.loads(shardctl(None, "assess", capture, "--json").stdout))


def backups(folder):
    archive, first, second = folder / "archive", folder / "first", folder / "second"
    with replicas.running("--io-workers", "1", "--appendonly", "yes") as server:
        fill(server)
        yield "shardctl backup", printed(server, "backup", first)
        archive.mkdir()
        with following(server.port, archive, folder):
            covered_second(archive)
            run(server, "FLUSHALL")
            run(server, "MSET a 2 b 2")
            covered_second(archive)
        for line in (
            *("backup --list", "backup --verify", "backup --forget-before 1700000000"),
            *("undo --list", "undo --before-flush --wait 0 --yes"),
        ):
            yield f"shardctl {line}", printed(server, line, archive)
        printed(server, "backup", second)
    yield "shardctl doctor --data", printed(None, "doctor --data", first)
    shutil.rmtree(second / "shard-0")
    shutil.copytree(first / "shard-0", second / "shard-0")
    yield "shardctl recover", printed(None, "recover --keep-all", second)


def two_servers(folder):
    options = "--io-workers", "1"
    with replicas.running(*options) as primary, replicas.running(*options, shards=1) as replica:
        fill(primary)
        source = "--from", f"127.0.0.1:{primary.port}"
        for line in "migrate --check", "migrate --mode scan --yes", "migrate --force --yes":
            yield f"shardctl {line}", printed(replica, line, *source)
        run(primary, "CONFIG SET min-replicas-to-write 0")
        replicas.follow(replica, primary)
        yield from outputs(primary, "status --sample 0", " (primary)")
        yield from outputs(replica, "status --sample 0", " (replica)")
        replicas.crash(primary, "shard0")
        yield from outputs(primary, "accept-loss --yes")


def group(folder):
    with contextlib.closing(Demo(folder, free_ports(3))) as demo:
        (primary,) = demo.start(["primary"], *SERVER)
        (replica,) = demo.start(["replica"], *SERVER, f"replicaof 127.0.0.1 {primary.port}")
        demo.wait_for(replica, ("INFO", "replication"), "master_link_status:up")
        (sentinel,) = demo.start(["sentinel"], f"sentinel monitor main 127.0.0.1 {primary.port} 1")
        until(lambda: "'ok'" in str(sentinel.call("SENTINEL", "REPLICAS", "main")))
        yield from outputs(sentinel, "failover")


def cluster_node(folder):
    port = free_port()
    lines = "cluster-enabled yes", "cluster-member server", f"dashboard-port {port}"
    with contextlib.closing(Demo(folder, free_ports(1))) as demo:
        (node,) = demo.start(["primary"], *SERVER, *lines, f"cluster-port {free_port()}")
        node.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        demo.wait_for(node, ("CLUSTER", "INFO"), "cluster_state:ok")
        yield from outputs(node, "status --sample 0; rebalance --cluster --dry-run", " (cluster)")
        browser = Browser(port).wait()
        browser.request("/")
        yield answered("GET /api/nodes", browser.request("/api/nodes"))
        yield from outputs(node, "upgrade --grace 0")


def answered(name, answer):
    kind = answer.headers["content-type"].partition(";")[0]
    body = answer.json if kind == "application/json" else None
    return f"{name}: {answer.status} {kind}", shape(body)


def dashboard(folder):
    port = free_port()
    with replicas.running("--io-workers", "1", "--dashboard-port", str(port)) as server:
        fill(server)
        browser = Browser(port).wait()
        yield answered("GET /api/session", browser.request("/api/session"))
        yield answered("POST /login", browser.sign_in("default", "any"))
        for path in "/api/keys", "/api/cross-shard":  # these start the samplers
            browser.request(path)
        with traffic(server):
            yield "GET /events", shape(browser.frame(after=3))
        api = """session shards/history/300 replication/history/300 slots slots/history/0 slots/3300
            slot-of?key=b keys cross-shard indexes slowlog clients config plan"""
        for path in "/", "/login", "/healthz", "/metrics", *map("/api/{}".format, api.split()):
            yield answered(f"GET {path}", browser.request(path))
        with server.client() as client:
            scraped = text_string_to_metric_families(browser.request("/metrics").body.decode())
            yield (
                "metrics",
                metrics(*families(ask(client, "INFO", "everything").decode()), *scraped),
            )
            for path, body in {
                "clients/kill": {"id": int(ask(client, "CLIENT", "ID"))},
                "config": {"name": "hz", "value": "20"},
                "save": None,
                "moves": {"moves": [{"slots": "0-9", "to": 1}]},
                "moves/stay": {"id": 99},
            }.items():
                yield answered(f"POST /api/{path}", browser.act(path, body))
        until(lambda: browser.request("/api/moves").json[0]["state"] == "done")
        yield answered("GET /api/moves", browser.request("/api/moves"))
        yield answered("POST /api/logout", browser.act("logout"))


def metrics(*found):
    """Return a shape whose fields are the metrics, with their types and labels."""
    described = {"$": {"object"}}
    for family in found:
        labels = {*getattr(family, "_labelnames", ())}.union(*(x.labels for x in family.samples))
        name = family.name + "_total" * (family.type == "counter")
        described.setdefault(f"$.{name}", {" ".join([family.type, *sorted(labels)])})
    return described


def python_api(folder):
    """Yield a shape whose fields are the public names. A function's fields are its parameters."""
    described = {"$": {"object"}}
    members = {name: getattr(shardis, name) for name in shardis.__all__}
    for name, value in (vars(shardis.Server) | vars(shardis.Server())).items():
        if not name.startswith("_") or name in ("__init__", "__enter__", "__exit__"):
            members[f"Server:{name}"] = value
    for name in dir(pytest_plugin):
        if name.startswith("shardis_"):
            members[f"fixture:{name}"] = inspect.unwrap(getattr(pytest_plugin, name))
    for name, value in members.items():
        if isinstance(value, property):
            described[f"$.{name}"] = {value.fget.__annotations__["return"]}
        elif inspect.isfunction(value):
            signature = inspect.signature(value)
            parameters = [x for x in signature.parameters.values() if not x.name.startswith("_")]
            described[f"$.{name}"] = {"object"}
            described[f"$.{name}.return"] = {signature.return_annotation}
            described[f"$.{name}.required"] = {str(sum(x.default is x.empty for x in parameters))}
            for at, one in enumerate(parameters):
                place = f" {at}" * (one.kind <= one.POSITIONAL_OR_KEYWORD)
                described[f"$.{name}.{one.name}"] = {one.kind.description + place}
        else:
            kind = type(value).__name__ if isinstance(value, str | int) else "type"
            described[f"$.{name}"] = {kind}
    yield "shardis", described


SCENARIOS = one_server, backups, two_servers, group, cluster_node, dashboard, python_api


def record(scenario):
    """Return the fields that every run of a scenario has, with all the types that they took."""
    runs = []
    for _ in range(RECORDED_RUNS):
        with tempfile.TemporaryDirectory() as folder:
            runs.append(dict(scenario(Path(folder))))
    for paths in runs[0].values() if scenario is dashboard else ():
        for path in filter(SAMPLED.match, paths):
            if "number" in paths[path]:
                paths[path].add("null")
    return {
        name: {
            path: "|".join(sorted(set().union(*(one[name][path] for one in runs))))
            for path in sorted(paths)
            if all(path in one[name] for one in runs)
        }
        for name, paths in runs[0].items()
    }


if __name__ == "__main__":
    recorded = {scenario.__name__: record(scenario) for scenario in SCENARIOS}
    Path(sys.argv[1]).write_text(json.dumps(recorded, indent=1) + "\n")
