"""Plugins and fixtures for all tests. tests/support/servers.py has the server classes."""

from __future__ import annotations

import contextlib
import fcntl
import gc
import os
import shutil
import signal
import sys
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import hypothesis
import pytest
from hypothesis.internal.conjecture import providers

from scripts import oracles
from shards.memory.allocation import live_blocks
from tests.support import releases, state_machines, suites
from tests.support.certificates import HAS_OPENSSL
from tests.support.launcher import LAUNCHER
from tests.support.notes import LEAKS, ORACLE_ENDS, SANITIZER_REPORTS
from tests.support.resp_client import RespClient
from tests.support.servers import (
    TRANSPORTS,
    Configuration,
    Oracle,
    ServerPool,
    Shardis,
    uses_stand_in,
)
from tests.support.skips import Skips
from tests.support.tracebacks import Tracebacks

# There is no deadline, since an example's duration mostly reflects the machine's load. Every run
# has the same examples, so that only a code change causes a failure; `make soak` draws new ones.
hypothesis.settings.register_profile(
    "same",
    deadline=None,
    derandomize=True,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.register_profile(
    "soak", hypothesis.settings.get_profile("same"), derandomize=False, max_examples=1000
)
hypothesis.settings.load_profile(os.environ.get("SHARDIS_EXAMPLES", "same"))
if hypothesis.settings().derandomize:
    # Hypothesis also draws literals from the source modules imported so far, so the examples would
    # depend on what earlier tests have imported. It has no public switch for this.
    providers.is_local_module_file = lambda path: False


class NativeBlocks:
    """A pytest plugin that fails the run if a test leaks native memory, under `make asan`.

    It compares the number of allocated blocks before a test and after its teardown. A module or
    session fixture must therefore not hold native data structures, which would look like a leak.
    """

    def __init__(self) -> None:
        self.before = 0

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.before = live_blocks()

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        # Garbage that a finalizer has touched, such as a failed task's, takes a further pass.
        while live_blocks() > self.before and gc.collect():
            pass
        if live_blocks() > self.before:
            LEAKS.append(f"{nodeid} left {live_blocks() - self.before} native blocks")


class Notes:
    """A plugin that prints leaks, sanitizer reports and redis-server crashes after the run.

    It gathers them from the lists in tests/support/notes.py of all xdist workers.
    """

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        sent = getattr(session.config, "workeroutput", None)
        if sent is not None:
            sent.update(leaks=LEAKS, reports=SANITIZER_REPORTS, oracle_ends=ORACLE_ENDS)
        if LEAKS or SANITIZER_REPORTS:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        received = getattr(node, "workeroutput", {})  # a process that crashed sends none
        LEAKS.extend(received.get("leaks", ()))
        SANITIZER_REPORTS.extend(received.get("reports", ()))
        ORACLE_ENDS.extend(received.get("oracle_ends", ()))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for problem in LEAKS + SANITIZER_REPORTS:
            terminalreporter.write_line(problem, red=True)
        for case in ORACLE_ENDS:
            terminalreporter.write_line(
                f"redis-server crashed or erred in the case {case!r}", yellow=True
            )


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--fail-on-skip", action="store_true", help="fail if a test is skipped for a missing tool"
    )


def pytest_configure(config: pytest.Config) -> None:
    if (cli := oracles.tool("redis-cli")) and str(cli) != shutil.which("redis-cli"):
        os.environ["PATH"] = os.pathsep.join([str(cli.parent), *os.get_exec_path()])
    # Servers collate by the environment's locale, and tests expect byte order.
    os.environ.pop("LC_ALL", None)
    os.environ["LC_COLLATE"] = "C"
    config.pluginmanager.register(Skips(fail=config.getoption("--fail-on-skip")), "skips")
    config.pluginmanager.register(NativeBlocks(), "native-blocks")
    config.pluginmanager.register(Notes(), "notes")
    config.pluginmanager.register(Tracebacks(), "tracebacks")
    config.pluginmanager.register(LAUNCHER, "launcher")
    config.pluginmanager.register(suites, "suites")
    config.pluginmanager.register(state_machines, "state-machines")
    # A shell's background job ignores SIGINT, and the processes under test would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Disable the GC while collecting tests, which creates many objects but little garbage."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Lock each test module while it is collected, so parallel pytest processes take turns.

    Only the first then has to rewrite its assertions. The others load the cached bytecode.
    """
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as source:
        with contextlib.suppress(OSError):  # NFS locks only writable files
            fcntl.flock(source, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_finish() -> None:
    """Speed up garbage collection by making it skip the loaded modules and the test items.

    This matters because the leak check (NativeBlocks) runs the garbage collector after many tests.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000, 5, 5)


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Return pytest's `caplog`, after collecting the garbage of earlier tests.

    Otherwise asyncio could log about their leftover tasks and futures during this test.
    """
    gc.collect()
    return caplog


# No server outlives a test file, because the files that share a process differ from run to run.
@pytest.fixture(scope="module")
def oracle_server() -> Iterator[Oracle]:
    """A redis-server that all tests of one test module share. It is not reset between them."""
    server = Oracle()
    server.start()
    yield server
    server.stop()


@pytest.fixture
def oracle(oracle_server: Oracle) -> Oracle:
    """The running redis-server, empty."""
    oracle_server.flush()
    return oracle_server


@pytest.fixture(scope="module")
def newer_oracle() -> Iterator[Callable[[str], Oracle]]:
    """A function that takes "redis8" or "valkey9" and returns that reference server, flushed.

    Each server starts on first use, and is shared by the module's tests.
    """
    running: dict[str, Oracle] = {}

    def get(release: str) -> Oracle:
        if release not in running:
            running[release] = Oracle(release=release)
            running[release].start()
        running[release].flush()
        return running[release]

    yield get
    for server in running.values():
        server.stop()


@pytest.fixture
def redis8(newer_oracle: Callable[[str], Oracle]) -> Oracle:
    """A running Redis 8.8 server with no data."""
    return newer_oracle("redis8")


@pytest.fixture
def valkey9(newer_oracle: Callable[[str], Oracle]) -> Oracle:
    """The running Valkey 9.1, empty."""
    return newer_oracle("valkey9")


@pytest.fixture(scope="module")
def server_pool() -> Iterator[ServerPool]:
    """A pool of shardis servers that the tests of one file share, so tests must not break them."""
    pool = ServerPool()
    yield pool
    pool.close()


@pytest.fixture(scope="module", params=TRANSPORTS)
def transport(request: pytest.FixtureRequest, server_pool: ServerPool) -> Iterator[str]:
    """Run all tests of a module over each connection type, and yield it: "tcp", "tls" or "unix"."""
    name: str = request.param
    if name != "tcp" and uses_stand_in():
        pytest.skip("the stand-in listens on one port")
    if name == "tls" and not HAS_OPENSSL:
        pytest.skip("no openssl command to make certificates with")
    server_pool.transport = name
    yield name
    server_pool.transport = "tcp"


@pytest.fixture
def shardis(server_pool: ServerPool) -> Shardis:
    """Our server, empty, with two shards and two workers."""
    return server_pool.get(Configuration(shards=2))


@pytest.fixture
def connect(shardis: Shardis) -> Iterator[Callable[..., RespClient]]:
    """A function that opens a connection to `shardis`. All are closed after the test."""
    opened: list[RespClient] = []

    def open_one(resp: int = 2, timeout: float = 10.0) -> RespClient:
        client = shardis.client(timeout=timeout, resp=resp)
        opened.append(client)
        return client

    yield open_one
    for client in opened:
        client.close()


@pytest.fixture
def own_server() -> Iterator[Callable[..., Shardis]]:
    """Return a function that starts a private server, which is killed after the test."""
    started: list[Shardis] = []

    def start(**options: object) -> Shardis:
        server = Shardis(Configuration(**options))  # type: ignore[arg-type]
        started.append(server)
        server.start()
        return server

    yield start
    for server in started:
        server.kill()


@pytest.fixture
def released() -> Path:
    """The built tree of the last release.

    The first build outlasts a test's timeout, so mark the test with `timeout(func_only=True)`.
    """
    return releases.built_tree()


@pytest.fixture
def ours_only() -> None:
    """Skip a shardis-only test if SHARDIS_TEST_COMMAND runs another server in place of shardis."""
    if uses_stand_in():
        pytest.skip("the stand-in has no shards and workers")


@pytest.fixture(scope="module", autouse=True)
def no_linked_keys() -> None:
    """Before each test file, forget which keys were linked by time series compaction rules.

    That record is global to the process, so it would otherwise carry over from earlier files.
    """
    if links := sys.modules.get("shards.series_tables.links"):
        links.renew_marks()
