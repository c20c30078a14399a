"""Look for false failovers while all primaries are saturated and saving snapshots."""

from __future__ import annotations

import itertools
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from bench.cluster import nodes
from bench.macro.load import CLIENTS
from bench.macro.overview import drive_script
from bench.macro.servers import Server, ServerFailed, compiled
from bench.macro.workloads import VALUE

TAGS: Final = 16
KEYS_PER_TAG: Final = 20_000
BURST_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.1
ALARMS: Final = {
    "Failovers": "Failover election won",
    "Nodes marked as failed": r"Marking node .* as failing",
    "Changes to cluster_state:fail": "Cluster state changed: fail",
}
ERRORS: Final = "Load runs ended by an error"


def table(first_port: int, node_timeout_ms: int, seconds: float) -> Iterator[str]:
    """Run a cluster under load and snapshots, and yield a Markdown table of event counts.

    Afterwards, exit with an error if the cluster was ever unhealthy.
    """
    program = [*nodes.SHARDIS, "--appendonly", "yes"]
    with nodes.cluster(program, first_port, node_timeout_ms) as pairs:
        generator = compiled("scripted_load.c", pairs[0][0].directory)
        logs = [server.directory / "log" for pair in pairs for server in pair]
        before = _alarms(logs)
        end = time.monotonic() + seconds
        with ThreadPoolExecutor(2 * len(pairs)) as pool:
            jobs = [pool.submit(_load, generator, primary, end) for primary, _ in pairs]
            jobs += [pool.submit(_save, primary, end) for primary, _ in pairs]
        counts = sum((job.result() for job in jobs), _alarms(logs) - before)
    yield "| Event | Count |\n| --- | ---: |"
    for name in ("Commands", "Snapshots", *ALARMS, ERRORS):
        yield f"| {name} | {counts[name]:,} |"
    if any(counts[name] for name in (*ALARMS, ERRORS)):
        raise SystemExit("The cluster did not stay healthy.")


def _alarms(logs: list[Path]) -> Counter[str]:
    text = "".join(log.read_text(errors="replace") for log in logs)
    return Counter({name: len(re.findall(pattern, text)) for name, pattern in ALARMS.items()})


def _load(generator: Path, primary: Server, end: float) -> Counter[str]:
    """Send load to one primary until the monotonic time `end`. Return command and error counts.

    Hash tags keep all keys on that primary, because the load generator does not follow redirects.
    """
    commands = [
        command
        for tag in itertools.islice(nodes.own_keys(primary), TAGS)
        for command in (f"SET {{{tag}}}:@a {VALUE}", f"GET {{{tag}}}:@b")
    ]
    counts = Counter[str]()
    while (seconds := min(end - time.monotonic(), BURST_SECONDS)) > 1:
        try:
            done, *_ = drive_script(generator, primary, seconds, KEYS_PER_TAG, commands, CLIENTS, 1)
            counts["Commands"] += int(done) * len(commands)
        except ServerFailed as error:
            print(f"Port {primary.port}: {error}: {primary.log_tail()}", file=sys.stderr)
            counts[ERRORS] += 1
            time.sleep(1)
    return counts


def _save(primary: Server, end: float) -> Counter[str]:
    """Run BGSAVE back to back until the monotonic time `end`, and count the saves that started."""
    counts = Counter[str]()
    while time.monotonic() < end:
        counts["Snapshots"] += nodes.ask(primary, "BGSAVE").startswith(b"+")
        time.sleep(POLL_SECONDS)
    return counts
