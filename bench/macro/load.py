"""Generates load by running redis-benchmark, and loads data through a pipelined connection."""

from __future__ import annotations

import csv
import socket
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import BinaryIO

from bench.macro import process
from bench.macro.cases import Case, wire
from bench.macro.servers import Server, ServerFailed
from scripts import oracles

CLIENTS = 50
VALUE_BYTES = 3
RUN_SECONDS_MAX = 120.0


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of one redis-benchmark run."""

    rps: float
    p50_ms: float
    p99_ms: float
    cpu_us: float  # per command, over the server's whole process tree

    def as_dict(self) -> dict[str, float]:
        return asdict(self)


def run(
    server: Server, test: str, depth: int, requests: int, keys: int, clients: int = CLIENTS
) -> Sample:
    """Run one of redis-benchmark's built-in tests, such as SET, on `keys` random keys.

    `depth` is the pipeline depth. Raises ServerFailed on an error reply, a timeout or a crash.
    """
    own = ["-t", test.lower(), "-d", str(VALUE_BYTES)]
    return benchmark(server, f"{test} at P={depth}", [], own, depth, requests, keys, clients)


def run_case(server: Server, case: Case, depth: int, requests: int) -> Sample:
    """Benchmark a case at the pipeline depth `depth`. Its data must already be loaded.

    Raises ServerFailed as `benchmark` does.
    """
    span = max(1, case.needed(requests, CLIENTS * depth) or case.span)
    words = case.command.split()
    name = f"{case.name} at P={depth}"
    return benchmark(server, name, words, [], depth, requests, span)


def benchmark(
    server: Server,
    name: str,
    words: Sequence[str],
    own: Sequence[str],
    depth: int,
    requests: int,
    span: int,
    clients: int = CLIENTS,
) -> Sample:
    """Run redis-benchmark once against `server`, and return its measurements.

    `words` is the command to send, or empty for a built-in test. `own` has extra redis-benchmark
    options, and `depth` and `span` are its -P and -r. Raises ServerFailed, with `name` in the
    message, on an error reply, a timeout or a crash.
    """
    command = [
        str(oracles.tool("redis-benchmark") or "redis-benchmark"),
        *("-h", "127.0.0.1", "-p", str(server.port), *own),
        *("-c", str(clients), "-r", str(span), "-P", str(depth)),
        *("-n", str(requests), "--csv", *words),
    ]
    before = process.cpu_seconds(server.roots)
    try:
        done = subprocess.run(command, capture_output=True, timeout=RUN_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        raise ServerFailed(f"{name} took over {RUN_SECONDS_MAX:.0f} s") from None
    after = process.cpu_seconds(server.roots)
    server.assert_alive()
    # Warnings may precede the header.
    out, err = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
    header, *rows = [line for line in out.splitlines() if line.startswith('"')] or [""]
    # Any error reply fails the run, so that a server cannot look fast by rejecting commands.
    if done.returncode != 0 or "Error from server" in out + err or not rows:
        said = " ".join((err + out).split())[-200:]
        raise ServerFailed(f"{name}: redis-benchmark says {said!r}")
    # The first column is the command, with unescaped quotes, so read only the later columns.
    fields = next(csv.reader([header]))[1:]
    values = next(csv.reader([rows[-1]]))[-len(fields) :]
    row = dict(zip(fields, values, strict=True))
    return Sample(
        rps=float(row["rps"]),
        p50_ms=float(row["p50_latency_ms"]),
        p99_ms=float(row["p99_latency_ms"]),
        cpu_us=(after - before) * 1e6 / requests,
    )


def calibrate(server: Server, test: str, depth: int, keys: int, seconds: float) -> int:
    """Return the number of requests that keeps this server busy for about `seconds`.

    `test` names a redis-benchmark test, `depth` is its pipeline depth, and `keys` its key count.
    """
    probe = run(server, test, depth, 30_000 if depth == 1 else 200_000, keys)
    requests = max(10_000, int(probe.rps * seconds))
    return int(float(f"{requests:.1e}"))  # two significant digits are easier to read


def calibrate_case(server: Server, case: Case, depth: int, seconds: float) -> int:
    """Return how many requests of `case` keep `server` busy for about `seconds`.

    This makes trial runs at pipeline depth `depth`, which also warm up the server.
    """
    requests = 2 * CLIENTS * depth
    # The costs of commands differ a thousandfold, so a short trial sets the size of a longer one.
    for wanted in (seconds / 8, seconds):
        prepare(server, case, depth, requests)
        probe = run_case(server, case, depth, requests)
        requests = max(2 * CLIENTS * depth, int(probe.rps * wanted))
    return int(float(f"{requests:.1e}"))


def prepare(server: Server, case: Case, depth: int, requests: int) -> None:
    """Load the data for a run of `requests` requests at pipeline depth `depth`.

    Do nothing unless the case's command consumes its data, as LPOP does.
    """
    needed = case.needed(requests, CLIENTS * depth)
    if needed:
        pipeline(server, (part for fill in case.fills for part in wire(fill, fill.count or needed)))


def load_case(server: Server, case: Case) -> None:
    """Load a benchmark case's data, unless the measured command uses that data up.

    Such data (a list to pop from, for example) is loaded by `prepare` before each run instead.
    """
    if not case.drain:
        pipeline(server, (part for fill in case.fills for part in wire(fill, fill.count)))


def pipeline(server: Server, chunks: Iterable[tuple[bytes, int]]) -> None:
    """Send each chunk, a pair of RESP bytes and their number of replies, and read the replies.

    Raises ServerFailed on an error reply.
    """
    with socket.create_connection(("127.0.0.1", server.port), 10) as connection:
        connection.settimeout(RUN_SECONDS_MAX)
        replies = connection.makefile("rb")
        for request, count in chunks:
            connection.sendall(request)
            skip_replies(replies, count)


def skip_replies(replies: BinaryIO, count: int) -> None:
    """Read and discard `count` RESP2 replies. Raises ServerFailed on an error."""
    while count:
        line = replies.readline()
        count -= 1
        kind = line[:1]
        if kind == b"$":
            size = int(line[1:])
            if size >= 0:
                replies.read(size + 2)
        elif kind == b"*":
            count += max(0, int(line[1:]))
        elif kind not in (b"+", b":"):
            raise ServerFailed(f"an answer to the preload is {line[:80]!r}")


def fill(server: Server, keys: int, value_bytes: int, batch: int = 1000) -> None:
    """Create `keys` string keys with pipelined SETs. Raises ServerFailed unless all reply OK.

    The names count up from `key:000000000000`, to match those that `redis-benchmark -r` uses.
    """
    head = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:"
    tail = b"\r\n$%d\r\n%s\r\n" % (value_bytes, b"x" * value_bytes)
    with socket.create_connection(("127.0.0.1", server.port), 10) as connection:
        connection.settimeout(RUN_SECONDS_MAX)
        replies = connection.makefile("rb")
        for first in range(0, keys, batch):
            count = min(batch, keys - first)
            connection.sendall(
                b"".join(b"%s%012d%s" % (head, n, tail) for n in range(first, first + count))
            )
            answer = replies.read(5 * count)
            if answer != b"+OK\r\n" * count:
                raise ServerFailed(f"SET answered {answer[:80]!r}")
