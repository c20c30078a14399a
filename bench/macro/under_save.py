"""Measures how BGSAVE affects clients that write continuously, compared with redis-server.

Each kind of data fills a fresh server: strings of 1000 bytes, or one large collection.
`bench/macro/writers.c` records the latency of each reply.
"""

from __future__ import annotations

import subprocess
import threading
import time
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from bench.macro import load, process
from bench.macro.cases import Fill, wire
from bench.macro.persistence import POLL_SECONDS, ask
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import Server, ServerFailed, Variant, compiled
from bench.macro.throughput import table

CLIENTS: Final = 50
BEFORE_SECONDS: Final = 4.0
SETTLE_SECONDS: Final = 1.0
SAMPLE_SECONDS: Final = 0.02
SAVE_SECONDS_MAX: Final = 200.0
VALUE: Final = "".join(f"{n * n % 65521:04x}" for n in range(1, 251))
"""A 1000-byte value that, like real data, is only partly compressible."""


@dataclass(frozen=True, slots=True)
class Data:
    """A dataset to save with BGSAVE, and the command that clients send during the save."""

    items: float  # the number of keys or elements, as a multiple of --memory-keys
    fill: str  # the command that loads the data, such as "RPUSH list"
    item: str  # for a collection, the arguments to append to `fill` for each element
    command: str


DATA: Final = {
    "strings of 1000 bytes": Data(
        0.5, f"SET key:__rand_int__ {VALUE}", "", f"SET key:__rand_int__ {VALUE}"
    ),
    "a hash": Data(
        0.5, "HSET hash", "field:__rand_int__ 12345", "HSET hash field:__rand_int__ 12345"
    ),
    "a list": Data(5, "RPUSH list", "item:__rand_int__", "RPUSH list item:__rand_int__"),
    "a sorted set": Data(
        0.5,
        "ZADD zset",
        "__rand_int__ member:__rand_int__",
        "ZADD zset __rand_int__ member:__rand_int__",
    ),
}
FIELDS: Final = {
    "seconds": "BGSAVE, s",
    "memory": "more memory, %",
    "before": "writes/s before",
    "during": "of that, during",
    "p999_before": "p99.9 before, ms",
    "p999_during": "during",
    "max_before": "longest before, ms",
    "max_during": "during",
}


class Replies:
    """The arrival time and latency of each reply in microseconds, as output by writers.c."""

    def __init__(self, noted: bytes) -> None:
        self._noted = array("I", noted)

    def between(
        self, first: float, last: float, share: float = 0.999
    ) -> tuple[float, float, float]:
        """Return the replies per second, a latency quantile and the maximum latency in an interval.

        `first` and `last` are time.monotonic() values, and `share` selects the quantile. The
        latencies are in ms.
        """
        begin, length = int(first * 1e6) % 2**32, int((last - first) * 1e6)
        noted = iter(self._noted)
        took = sorted(
            us for at, us in zip(noted, noted, strict=True) if (at - begin) % 2**32 < length
        )
        return len(took) / (last - first), took[int(len(took) * share)] / 1e3, took[-1] / 1e3


class Peak:
    """Tracks peak anonymous memory during a `with` block, including copies after a fork.

    It measures the whole machine, because a sum over processes would count shared pages twice.
    """

    def __init__(self) -> None:
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._watch)
        self.begun_bytes = self.bytes = process.anonymous_bytes()

    def _watch(self) -> None:
        while not self._stopped.wait(SAMPLE_SECONDS):
            self.bytes = max(self.bytes, process.anonymous_bytes())

    def __enter__(self) -> Peak:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()
        self._thread.join()


@contextmanager
def writers(server: Server, span: int, words: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    program = compiled("writers.c", server.directory)
    arguments = (str(server.port), str(CLIENTS), str(span), *words)
    with subprocess.Popen([str(program), *arguments], stdout=subprocess.PIPE) as started:
        try:
            yield started
        finally:
            started.kill()


def save(server: Server) -> None:
    """Run BGSAVE and wait for dump.rdb to appear. Raises ServerFailed.

    Polling INFO instead would cost the server more than a small save does.
    """
    begun = time.monotonic()
    ask(server, "BGSAVE")
    while not (server.directory / "dump.rdb").exists():
        server.assert_alive()
        if time.monotonic() - begun > SAVE_SECONDS_MAX:
            raise ServerFailed(f"nothing was saved: {server.log_tail()}")
        time.sleep(POLL_SECONDS)


def measure(server: Server, name: str, options: Options) -> dict[str, float]:
    """Load the dataset DATA[name] into an empty server, and run BGSAVE while clients write.

    Return the save's duration and extra memory, and the clients' throughput and latency before and
    during the save.
    """
    data = DATA[name]
    count = int(data.items * options.memory_keys)
    empty = server.used_memory()
    load.pipeline(server, wire(Fill(data.fill, count, data.item), count))
    held = server.used_memory() - empty
    with writers(server, count, data.command.split()) as clients:
        time.sleep(SETTLE_SECONDS)
        begun = time.monotonic()
        time.sleep(BEFORE_SECONDS)
        with Peak() as peak:
            saving = time.monotonic()
            save(server)
            saved = time.monotonic()
        clients.terminate()
        replies = Replies(clients.communicate()[0])
    before = replies.between(begun, saving)
    during = replies.between(saving, saved)
    return {
        "seconds": saved - saving,
        "memory": 100 * (peak.bytes - peak.begun_bytes) / held,
        "before": before[0],
        "during": during[0] / before[0],
        "p999_before": before[1],
        "p999_during": during[1],
        "max_before": before[2],
        "max_during": during[2],
    }


def for_each(
    kinds: Iterable[str], measure: Callable[[Server, str, Options], dict[str, float]]
) -> Callable[[Sequence[Variant], Options], dict[str, Any]]:
    """Return a benchmark that calls `measure` for every pair of server and dataset.

    `kinds` has the names of the datasets. Each call gets a fresh server, and only one server runs
    at a time.
    """

    def scenario(variants: Sequence[Variant], options: Options) -> dict[str, Any]:
        rows: dict[str, dict[str, float]] = {}
        with session() as opened:
            for name in kinds:
                for variant in variants:
                    say(f"{name}: {variant.name}")
                    server = opened.start(variant)
                    if server is not None:
                        row = opened.attempt(variant.name, measure, server, name, options)
                        if row is not None:
                            rows[f"{name}, {variant.name}"] = row
                        opened.stop(variant.name)
            failed = dict(opened.failed)
        return {"rows": rows, "failed": failed}

    return scenario


def rendered(fields: Mapping[str, str]) -> Callable[[dict[str, Any]], str]:
    """Return a function that formats results as a Markdown table, a row per dataset and server.

    `fields` maps each measurement to show to its column title.
    """

    def render(result: dict[str, Any]) -> str:
        rows = [
            [name, *(f"{row[field]:,.{0 if row[field] > 100 else 2}f}" for field in fields)]
            for name, row in result["measured"].items()
        ]
        return table(["", *fields.values()], rows)

    return render


under_save = for_each(DATA, measure)
render = rendered(FIELDS)
