"""Defines benchmark cases: a command to measure, and the commands that load its data.

For example, this loads 1,000 keys, and then measures GETs of random ones:

    Case("GET", "GET key:__rand_int__", (Fill("SET key:__rand_int__ x", 1000),), span=1000)

`__rand_int__` is redis-benchmark's placeholder for a twelve-digit number. In the measured command,
the number is random and below `span`. In a `Fill`, it counts up from 0.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

PLACEHOLDER = b"__rand_int__"
ITEMS_PER_COMMAND = 100


@dataclass(frozen=True, slots=True)
class Fill:
    """A command that loads benchmark data, with `__rand_int__` counting up from 0.

    For example, Fill("SET key:__rand_int__ x", 500) creates 500 keys, and
    Fill("RPUSH list", 500, "item:__rand_int__") creates one list of 500 items.
    """

    command: str
    count: int = 0  # the number of keys or items; 0 means as many as the run will consume
    item: str = ""  # for a collection, the arguments to append to `command` for each item


@dataclass(frozen=True, slots=True)
class Case:
    """A command to benchmark, and the commands that load its data (`fills`)."""

    name: str
    command: str
    fills: tuple[Fill, ...] = ()
    span: int = 10_000  # `__rand_int__` in `command` is a random number below this
    # How many items each request consumes, such as 1 for LPOP. If this is not 0, the data is
    # reloaded before every run, and `needed()` is used in place of `span`.
    drain: int = 0

    def needed(self, requests: int, in_flight: int) -> int:
        """Return how many items to load so that a command such as LPOP does not run out of data.

        The run sends `requests` commands, and may overshoot by `in_flight` more. Return 0 if the
        command consumes no data.
        """
        return self.drain * (requests + in_flight)


def encode(words: list[bytes]) -> bytes:
    """Encode a command as RESP."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


@lru_cache(maxsize=16)  # building the commands is O(count), and slower than running them
def wire(fill: Fill, count: int, batch: int = 1000) -> tuple[tuple[bytes, int], ...]:
    """Encode the commands that load `count` keys or collection items, as `fill` describes.

    Return them as pipelines, each a pair of (RESP bytes, number of commands). When loading keys,
    each pipeline has up to `batch` commands.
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
