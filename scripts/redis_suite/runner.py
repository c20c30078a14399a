"""Run Redis test files in parallel, each in a private copy of the suite, and save their output."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from queue import SimpleQueue
from threading import Event
from typing import Any

from bench.macro import machine
from scripts import oracles
from scripts.redis_suite import known
from scripts.redis_suite.inventory import Definition, definitions, skip_patterns

ROOT = machine.ROOT
MANIFEST = "run.json"
UNIT_FOLDERS = ("integration", "unit", "unit/type", "unit/cluster")
TOOLS = ("redis-cli", "redis-benchmark", "redis-check-aof", "redis-check-rdb")
JOBS_MAX = 8
# Each job gets its own port range. The suite also uses the 32 ports below that range, and every
# port + 10000.
FIRST_PORT, PORT_STRIDE, PORTS_PER_JOB = 20100, 300, 250
TESTS_PER_TIMEOUT = 4  # one test may use a quarter of its unit's time
POLL_SECONDS = 0.2
PAUSE_WHOLE_SERVER = """
proc signal_children {name pid} {
    catch {exec kill -$name {*}[exec pgrep -P $pid]}
}
rename pause_process pause_router
rename resume_process resume_router
proc pause_process pid {pause_router $pid; signal_children STOP $pid}
proc resume_process pid {signal_children CONT $pid; resume_router $pid}
"""
"""Tcl that pauses all of a server's processes. The suite would signal only the router's pid."""
FORGET_SHARD_AOFS = """
proc restore_plain_aof path {
    set dir [expr {[file tail $path] eq "appendonlydir" ? [file dirname $path] : $path}]
    set plain $dir/before-resharding/old/appendonlydir
    if {[file exists $plain] && [llength [glob -nocomplain $dir/appendonlydir/*]] <= 1} {
        file delete -force $dir/appendonlydir
        file rename $plain $dir/appendonlydir
    }
    file delete -force {*}[glob -nocomplain -directory $dir shard-* shards.* before-resharding]
}
foreach name {create_aof_dir clean_aof_persistence} {
    if {[info commands plain_$name] ne ""} {rename plain_$name ""}
    rename $name plain_$name
    proc $name path "restore_plain_aof \\$path; plain_$name \\$path"
}
"""
"""Tcl that removes the previous server's per-shard AOFs, which would override a test's new AOF."""
SERVERS_AS_NODES = """
rename start_cluster start_plain_cluster
proc start_cluster {masters replicas options args} {
    lappend options overrides {cluster-member server}
    start_plain_cluster $masters $replicas $options {*}$args
}
"""
"""Tcl that makes each server of `start_cluster` one cluster node, so that tests can assign slots.

By default, each shard is a node of its own and already has slots.
"""


def log_path(logs: Path, unit: str) -> Path:
    return logs / f"{unit.replace('/', '-')}.log"


def run(
    checkout: Path,
    units: Sequence[str],
    logs: Path,
    jobs: int,
    timeout: int,
    settings: Mapping[str, int],
    *,
    update: bool = False,
) -> None:
    """Run test files (`units`) of the Redis suite, and save their output in the folder `logs`.

    Empty `units` means all files. `jobs` files run in parallel, each for up to `timeout` seconds.
    `checkout` is a Redis source tree, and `settings` are config directives for every server. With
    `update`, the earlier results of the other files are kept.
    """
    if not shutil.which("tclsh"):
        raise SystemExit("tclsh not found. Install Tcl 8.6.")
    inventory = _inventory(checkout, units)
    manifest = {
        "machine": machine.describe(),
        "suite": re.findall(r'"(.+)"', (checkout / "src/version.h").read_text())[0],
        "tools": oracles.version(_tools() / "redis-server"),
        "settings": settings,
        "units": {unit: list(map(asdict, tests)) for unit, tests in inventory.items()},
        "reruns": {},
    }
    if update:
        manifest = with_rerun(json.loads((logs / MANIFEST).read_text()), manifest)
    else:
        logs.mkdir(parents=True, exist_ok=True)
        (logs / MANIFEST).unlink(missing_ok=True)
    stop = Event()
    ports: SimpleQueue[int] = SimpleQueue()
    for job in range(jobs):
        ports.put(FIRST_PORT + job * PORT_STRIDE)

    def run_unit(unit: str) -> None:
        log = log_path(logs, unit)
        log.write_text("")
        if known.lookup(known.SKIPPED_UNITS, unit):
            return
        port, started = ports.get(), time.monotonic()
        try:
            with tempfile.TemporaryDirectory(prefix="suite-", ignore_cleanup_errors=True) as folder:
                prepare(checkout, Path(folder), inventory[unit], settings.get("shards", 1))
                source = Path(folder, f"tests/{unit}.tcl")
                source.write_bytes(with_dead_primary(source.read_bytes(), dead.getsockname()[1]))
                execute(_command(unit, port, timeout, settings), Path(folder), log, timeout, stop)
        finally:
            ports.put(port)
        print(f"{unit}: {time.monotonic() - started:.0f} s", file=sys.stderr)

    with socket.socket() as dead, ThreadPoolExecutor(jobs) as pool:
        dead.bind(("127.0.0.1", 0))  # reserves a port that refuses connections
        try:
            list(pool.map(run_unit, inventory))
        finally:
            stop.set()
    # The manifest is written last, to mark a finished run.
    (logs / MANIFEST).write_text(json.dumps(manifest))


def with_rerun(earlier: dict[str, Any], rerun: dict[str, Any]) -> dict[str, Any]:
    """Return the run.json data of an `earlier` full run, updated with a `rerun` of some files.

    Exit with an error if the two runs differ in suite version, tools or settings.
    """
    for name in ("suite", "tools", "settings"):
        if earlier[name] != rerun[name]:
            raise SystemExit(f"The earlier run used {name} {earlier[name]}, not {rerun[name]}.")
    return earlier | {
        "units": earlier["units"] | rerun["units"],
        # Record the commit and machine on which each file was rerun.
        "reruns": earlier["reruns"] | dict.fromkeys(rerun["units"], rerun["machine"]),
    }


def with_dead_primary(source: bytes, port: int) -> bytes:
    """Replace the literal REPLICAOF addresses in a test's source with 127.0.0.1 and `port`.

    Tests make up such addresses when they need an unreachable primary. The caller must reserve
    `port` without listening on it.
    """
    return re.sub(
        rb'(?i)(\s(?:replicaof|slaveof) "?)[\w.]+ \d+', rb"\g<1>127.0.0.1 %d" % port, source
    )


def execute(command: list[str], folder: Path, log: Path, timeout: float, stop: Event) -> None:
    """Run a command in `folder`, and append its output to `log`.

    When it exits, `timeout` seconds pass or `stop` is set, kill its whole process group.
    """
    # Killed servers leave their IPC directories behind, so have them created in `folder`.
    environment = {"TERM": "dumb", "TMPDIR": str(folder), "XDG_RUNTIME_DIR": str(folder)}
    deadline = time.monotonic() + timeout
    with log.open("a") as output:
        child = subprocess.Popen(
            command,
            cwd=folder,
            env=os.environ | environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            while child.poll() is None and not stop.wait(POLL_SECONDS):
                if time.monotonic() > deadline:
                    output.write(f"\n[exception]: unit timed out after {timeout} seconds\n")
                    break
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.wait()


def _inventory(checkout: Path, units: Sequence[str]) -> dict[str, list[Definition]]:
    listed = [
        f"{folder}/{file.stem}"
        for folder in UNIT_FOLDERS
        for file in sorted((checkout / "tests" / folder).glob("*.tcl"))
    ]
    if "unit/type/hash-field-expire" not in listed:
        raise SystemExit(f"{checkout} is not a Redis 7.4 source tree.")
    if unknown := set(units) - set(listed):
        raise SystemExit(f"Unknown units: {', '.join(sorted(unknown))}")
    return {
        unit: definitions(unit, (checkout / f"tests/{unit}.tcl").read_text(errors="replace"))
        for unit in units or listed
    }


def _tools() -> Path:
    """Return the folder with Redis 8's redis-cli and other tools. Those of 7.2 are too old."""
    server = oracles.find("redis8")
    if server is None or not all(server.with_name(name).exists() for name in TOOLS):
        raise SystemExit(oracles.advice("redis8"))
    return server.parent


def prepare(checkout: Path, folder: Path, tests: list[Definition], shards: int = 1) -> None:
    """Lay out `folder` like a built Redis tree whose redis-server is shardis.

    The suite is copied from the Redis source tree `checkout`. `tests` and the number of `shards`
    determine the contents of the skip file.
    """
    shutil.copytree(checkout / "tests", folder / "tests", ignore=shutil.ignore_patterns("tmp"))
    (folder / "tests/tmp").mkdir()
    for name, code in (
        ("util", PAUSE_WHOLE_SERVER),
        ("aofmanifest", FORGET_SHARD_AOFS),
        ("cluster_util", SERVERS_AS_NODES),
    ):
        with (folder / f"tests/support/{name}.tcl").open("a") as helpers:
            helpers.write(code)
    (folder / "src").mkdir()
    tools = _tools()
    for name in TOOLS:
        (folder / "src" / name).symlink_to(tools / name)
    server = folder / "src/redis-server"
    # Without a bytecode cache, each of a thousand servers would compile every module.
    variables = "PYTHONDONTWRITEBYTECODE=", f"PYTHONPATH={ROOT}"
    command = shlex.join(["env", *variables, sys.executable, "-m", "router.main"])
    server.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    server.chmod(0o755)
    skipped = skip_patterns(tests, shards)
    (folder / "skipfile").write_text("".join(f"/{pattern}\n" for pattern in skipped))


def _command(unit: str, port: int, timeout: int, settings: Mapping[str, int]) -> list[str]:
    return [
        *("tclsh", "tests/test_helper.tcl", "--single", unit, "--durable", "--clients", "1"),
        *("--baseport", str(port), "--portcount", str(PORTS_PER_JOB)),
        *("--timeout", str(timeout // TESTS_PER_TIMEOUT), "--skipfile", "skipfile"),
        *("--tags", " ".join(f"-{tag}" for tag in known.SKIPPED_TAGS)),
        *(word for name, value in settings.items() for word in ("--config", name, str(value))),
        *("--config", "pidfile", "redis.pid"),  # the suite's default is the system-wide file
    ]
