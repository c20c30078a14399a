"""Replication benchmarks, each beside Redis 7.2 in the same role.

python -m bench.replication                  everything; needs about 8 GB of memory
python -m bench.replication --quick          under two minutes
python -m bench.replication keep-up sync     some scenarios
python -m bench.replication set --before DIR also another built tree, with replication off
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.macro import process
from bench.macro.load import CLIENTS
from bench.macro.overview import BACKGROUND_CLIENTS, drive_script
from bench.macro.servers import Server, ServerFailed, compiled, exchange, start_redis, start_shardis
from bench.macro.workloads import VALUE, WAIT, WORKLOADS, Workload

OPTIONS = ("--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0")
REDIS = "Redis 7.2"
SERVERS: dict[str, Callable[[], Server]] = {
    REDIS: partial(start_redis, options=OPTIONS),
    "shardis": partial(start_shardis, 0, 0, *OPTIONS),
    "shardis 2+2": partial(start_shardis, 2, 2, *OPTIONS),
}
SET = Workload("set-p16", "", (f"SET k:@a {VALUE}",), 16)
SET_WAIT = Workload("set-wait", "", (*SET.commands, WAIT, "WAIT 1 0"))
KEYS = 100_000
SECONDS_MAX = 600.0
POLL_SECONDS = 0.02


@dataclass(frozen=True, slots=True)
class Plan:
    generator: Path
    seconds: float
    rounds: int
    sync_keys: list[int]
    before: Path | None

    def run(
        self, server: Server, workload: Workload, clients: int = CLIENTS
    ) -> tuple[float, float]:
        """Run a workload, and return the operations per second and their median latency in ms."""
        drive = partial(drive_script, self.generator, server, self.seconds, KEYS)
        with ThreadPoolExecutor() as pool:
            foreground = pool.submit(drive, workload.commands, clients, workload.depth)
            if workload.background:
                drive(workload.background, BACKGROUND_CLIENTS, 1)
            operations, seconds, p50_ms, _ = foreground.result()
        return operations / seconds, p50_ms

    def medians(self, names: Collection[str], measure: Callable[[str], float]) -> dict[str, float]:
        """Call `measure` with each server's name in every round, and return the medians by name.

        The servers take turns, so that changes in machine speed affect them equally.
        """
        rounds = [{name: measure(name) for name in names} for _ in range(self.rounds)]
        return {name: statistics.median(one[name] for one in rounds) for name in names}


@contextmanager
def running(start: Callable[[], Server]) -> Iterator[Server]:
    server = start()
    try:
        yield server
    finally:
        server.stop()


def call(server: Server, command: str) -> str:
    reply = exchange(server.port, command.encode() + b"\r\n", SECONDS_MAX).decode()
    if reply.startswith("-"):
        raise ServerFailed(f"{command}: {reply.strip()}")
    return reply


def info(server: Server, section: str = "replication") -> dict[str, str]:
    lines = call(server, f"INFO {section}").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def catch_up(primary: Server, replica: Server, poll: Callable[[], object] = int) -> float:
    """Wait until the replica reaches the primary's current offset, and return the seconds taken.

    `poll` is called after each unsuccessful check.
    """
    began, offset = time.monotonic(), int(info(primary)["master_repl_offset"])
    while True:
        fields = info(replica)
        elapsed = time.monotonic() - began
        if fields["master_link_status"] == "up" and int(fields["master_repl_offset"]) >= offset:
            return elapsed
        if elapsed > SECONDS_MAX or "master_link_stopped" in fields:
            raise ServerFailed(f"the replica does not catch up: {replica.log_tail()}")
        poll()
        time.sleep(POLL_SECONDS)


@contextmanager
def replica_of(primary: Server, name: str) -> Iterator[Server]:
    """Start SERVERS[name] as a replica of `primary`, and yield it once it has caught up.

    Raises ServerFailed at the end of the block if the replica needed a second full sync.
    """
    with running(SERVERS[name]) as replica:
        call(primary, "CONFIG SET client-output-buffer-limit 'replica 0 0 0'")
        call(replica, f"REPLICAOF 127.0.0.1 {primary.port}")
        catch_up(primary, replica)
        call(primary, "SET streaming 1")
        catch_up(primary, replica)
        yield replica
        if info(primary, "stats")["sync_full"] != "1":
            raise ServerFailed(f"the link broke: {replica.log_tail()}")


def show(title: str, rows: dict[str, dict[str, float]]) -> None:
    """Print {row label: {server: value}} as a Markdown table, with ratios to Redis."""
    names = list(dict.fromkeys(name for row in rows.values() for name in row))
    print(f"\n| {title} | {' | '.join(names)} |\n| --- |{' ---: |' * len(names)}")
    for label, row in rows.items():
        cells = {name: f"{value:,.{0 if value >= 100 else 2}f}" for name, value in row.items()}
        for name in cells.keys() - {REDIS} if row[REDIS] else ():
            cells[name] += f" ({row[name] / row[REDIS]:.2f}x)"
        print(f"| {label} | {' | '.join(cells.get(name, '') for name in names)} |", flush=True)


def pipelined_set(plan: Plan) -> None:
    starts = dict(SERVERS)
    if plan.before is not None:
        starts["before"] = partial(start_shardis, 0, 0, tree=plan.before)
        starts["before 2+2"] = partial(start_shardis, 2, 2, tree=plan.before)
    replicas: dict[str, Server] = {}

    def rate(name: str) -> float:
        per_second, _ = plan.run(primaries[name], SET)
        if replicas:
            catch_up(primaries[name], replicas[name])
        return per_second

    with ExitStack() as stack:
        primaries = {name: stack.enter_context(running(start)) for name, start in starts.items()}
        alone = plan.medians(primaries, rate)
        for name in SERVERS:
            replicas[name] = stack.enter_context(replica_of(primaries[name], REDIS))
        replicated = plan.medians(replicas, rate)
    show("Pipelined SET per second", {"replication off": alone, "one Redis replica": replicated})


def keep_up(plan: Plan) -> None:
    lags: dict[str, dict[str, float]] = {}
    costs: dict[str, dict[str, float]] = {}
    for name in SERVERS:
        with running(SERVERS[REDIS]) as primary, replica_of(primary, name) as replica:
            for workload in (SET, *WORKLOADS):
                before = process.cpu_seconds(replica.roots)
                operations = plan.run(primary, workload)[0] * plan.seconds
                lags.setdefault(workload.name, {})[name] = 1e3 * catch_up(primary, replica)
                used = process.cpu_seconds(replica.roots) - before
                costs.setdefault(workload.name, {})[name] = 1e6 * used / operations
                call(primary, "FLUSHALL")
                catch_up(primary, replica)
    show(f"Replica lag in ms after {plan.seconds:g} s of a saturated Redis primary", lags)
    show("Replica CPU in µs per operation", costs)


def sync_once(primary: Server, name: str) -> tuple[float, float]:
    """Run a full sync from `primary` to a new replica, started by SERVERS[name].

    Return the seconds that it took, and the peak growth of the primary's PSS in percent.
    """
    with running(SERVERS[name]) as replica:
        samples = [process.pss_bytes(primary.roots)]
        began = time.monotonic()

        def sample() -> None:
            if time.monotonic() - began > 0.25 * len(samples):  # PSS is expensive to read
                samples.append(process.pss_bytes(primary.roots))

        call(replica, f"REPLICAOF 127.0.0.1 {primary.port}")
        catch_up(primary, replica, sample)
        seconds = time.monotonic() - began
        if call(replica, "DBSIZE") != call(primary, "DBSIZE"):
            raise ServerFailed("the replica lacks keys")
    return seconds, 100 * (max(samples) / samples[0] - 1)


def full_sync(plan: Plan) -> None:
    for keys in plan.sync_keys:
        sending, growth, receiving = {}, {}, {}
        for name, start in SERVERS.items():
            with running(start) as primary:
                call(primary, f"DEBUG POPULATE {keys} key {len(VALUE)}")
                sending[name], growth[name] = sync_once(primary, REDIS)
                if name == REDIS:
                    receiving = {
                        other: sending[REDIS] if other == REDIS else sync_once(primary, other)[0]
                        for other in SERVERS
                    }
        rows = {
            "seconds, to a Redis replica": sending,
            "seconds, from a Redis primary": receiving,
            "extra memory of the primary, %": growth,
        }
        show(f"Full sync of {keys:,} keys", rows)


def wait_latency(plan: Plan) -> None:
    def p50_us(pairs: dict[str, tuple[str, str]]) -> dict[str, float]:
        primaries = {}
        with ExitStack() as stack:
            for name, (primary, replica) in pairs.items():
                primaries[name] = stack.enter_context(running(SERVERS[primary]))
                stack.enter_context(replica_of(primaries[name], replica))
            return plan.medians(pairs, lambda name: 1e3 * plan.run(primaries[name], SET_WAIT, 1)[1])

    rows = {
        "as primary": p50_us({name: (name, REDIS) for name in SERVERS}),
        "as replica": p50_us({name: (REDIS, name) for name in SERVERS}),
    }
    show("SET + WAIT with Redis at the other end, p50 in µs", rows)


SCENARIOS = {"set": pipelined_set, "keep-up": keep_up, "sync": full_sync, "wait": wait_latency}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", help=f"{', '.join(SCENARIOS)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="short runs, and no 20 million keys")
    parser.add_argument("--seconds", type=float, help="length of each run")
    parser.add_argument("--sync-keys", type=int, nargs="+", help="sizes of the full sync")
    parser.add_argument("--before", type=Path, help="a built tree to compare with")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenario: {', '.join(sorted(unknown))}")
    with tempfile.TemporaryDirectory() as folder:
        plan = Plan(
            compiled("scripted_load.c", Path(folder)),
            options.seconds or (0.5 if options.quick else 5.0),
            3 if options.quick else 5,
            options.sync_keys or [2_000_000, 20_000_000][: 1 if options.quick else 2],
            options.before and options.before.resolve(),
        )
        for name in options.scenarios or SCENARIOS:
            SCENARIOS[name](plan)


if __name__ == "__main__":
    main()
