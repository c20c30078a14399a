"""Measure a server's PING and GET latency while a test does other work.

Tests use `latencies`, which runs this module as a child process. Measuring in the test process
would inflate the results, because that process may be busy transferring large values.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.resp_client import RespClient

ROOT = Path(__file__).resolve().parents[2]
PAUSE_SECONDS = 0.001


def probe(port: int, key: str) -> list[float]:
    """Alternate between GET and PING, and return the latencies. An empty `key` means only PING."""
    seconds = []
    with RespClient(port, timeout=60.0) as client:
        number = 0
        print(flush=True)  # ready
        while number < 2 or not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
            started = time.perf_counter()
            client.call(*(("PING",) if number % 2 or not key else ("GET", key)))
            seconds.append(time.perf_counter() - started)
            number += 1
    return seconds


class Latencies(list[float]):
    """A list of latencies in seconds."""

    @property
    def p99(self) -> float:
        return statistics.quantiles(self, n=100)[98]

    def __str__(self) -> str:
        return (
            f"{len(self)} probes: median {statistics.median(self) * 1000:.2f} ms, "
            f"p99 {self.p99 * 1000:.2f} ms, worst {max(self) * 1000:.2f} ms"
        )


@contextlib.contextmanager
def latencies(port: int, key: str = "probe") -> Iterator[Latencies]:
    """Measure the latency of PING and of GET `key` while the `with` block runs.

    The yielded list stays empty until the block exits.
    """
    found = Latencies()
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.prober", str(port), key],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    try:
        assert process.stdout is not None
        process.stdout.readline()
        yield found
        output, _ = process.communicate(timeout=60)
        found.extend(json.loads(output))
    finally:
        process.kill()
        process.communicate()


# Usage: python -m tests.support.prober PORT KEY. Probes until stdin closes, then prints the
# latencies in seconds as a JSON list.
if __name__ == "__main__":
    print(json.dumps(probe(int(sys.argv[1]), sys.argv[2])))
