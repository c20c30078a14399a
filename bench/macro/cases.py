"""Benchmark cases: a command to measure, and the data that it runs on.

Commands may contain redis-benchmark's placeholder, `__rand_int__`. In a measured command it is a
random number below the case's `span`. In a fill (a command that loads the data) it counts up from
0. The number always has twelve digits, so a fill over the whole span creates every key that a
measured command can pick.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

PLACEHOLDER = b"__rand_int__"
ITEMS_PER_COMMAND = 100


@dataclass(frozen=True, slots=True)
class Fill:
    """Describes how to load benchmark data, as many keys or as one large collection.

    Without an `item`, `command` is sent `count` times. Otherwise `count` items are appended to
    `command` in batches, as with command="RPUSH list" and item="item:__rand_int__". Either way,
    `__rand_int__` counts up from 0. A `count` of 0 means as many as the benchmark run will consume.
    """

    command: str
    count: int = 0
    item: str = ""


@dataclass(frozen=True, slots=True)
class Case:
    """A command to measure, and the commands that load its data (`fills`).

    `__rand_int__` in the command stands for a random number below `span`.

    `drain` is the number of items that each request consumes, such as 1 for LPOP. If it is nonzero,
    the data is reloaded before every run. The number of items that the run will consume is then
    used in place of `span`, and in place of any `Fill.count` that is 0.
    """

    name: str
    command: str
    fills: tuple[Fill, ...] = ()
    span: int = 10_000  # random numbers are below this
    drain: int = 0

    def needed(self, requests: int, in_flight: int) -> int:
        """Return how many items a run of `requests` commands consumes, and so must load first.

        This is 0 unless the command uses up its data, as a pop does. `in_flight` is the number of
        requests that redis-benchmark may send beyond `requests`.
        """
        return self.drain * (requests + in_flight)


def encode(words: list[bytes]) -> bytes:
    """Encode a command as RESP."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


@lru_cache(maxsize=16)
def wire(fill: Fill, count: int, batch: int = 1000) -> tuple[tuple[bytes, int], ...]:
    """Encode the commands that load test data, as chunks of (RESP bytes, number of replies).

    If `fill.item` is empty, `fill.command` is repeated `count` times, with `batch` commands per
    chunk. Otherwise, the commands add `count` items to one collection, as in `RPUSH list a b c`.

    The result is cached, because building the commands is O(count) and slower than running them.
    """
    words = fill.command.encode().split()
    if not fill.item:
        whole = encode(words)
        return tuple(
            (
                b"".join(
                    whole.replace(PLACEHOLDER, b"%012d" % n)
                    for n in range(first, min(first + batch, count))
                ),
                min(batch, count - first),
            )
            for first in range(0, count, batch)
        )
    item = fill.item.encode().split()
    chunks = []
    for first in range(0, count, ITEMS_PER_COMMAND):
        numbers = range(first, min(first + ITEMS_PER_COMMAND, count))
        head = (
            b"*%d\r\n" % (len(words) + len(item) * len(numbers))
            + encode(words).partition(b"\r\n")[2]
        )
        tail = encode(item).partition(b"\r\n")[2]
        body = b"".join(tail.replace(PLACEHOLDER, b"%012d" % n) for n in numbers)
        chunks.append((head + body, 1))
    joined = []
    for start in range(0, len(chunks), 10):
        part = chunks[start : start + 10]
        joined.append((b"".join(request for request, _ in part), len(part)))
    return tuple(joined)
