"""Measures the resident bytes for each element of common shapes of data, beside Redis and Valkey.

Each shape is written to a new server. No timing is involved, so a busy machine will do.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Sequence
from itertools import batched
from statistics import geometric_mean
from typing import Any, Final, NamedTuple

from bench.macro import load, machine, overview, process
from bench.macro.scenarios import SETTLE_SECONDS, say
from bench.macro.servers import DEFAULT, NEWEST, Server, Variant
from bench.macro.throughput import table

PIPELINE: Final = 200
YEAR_2100: Final = 4_102_444_800
RANDOM: Final = random.Random()


class Shape(NamedTuple):
    name: str
    elements: int
    write: Callable[[int], str]  # the command that adds element n


def token(length: int) -> str:
    return RANDOM.randbytes(length // 2).hex()


def user(n: int) -> str:
    return (
        f"HSET user:{n} name {token(10)} email {token(8)}@example.org age {n % 90} "
        f"city town{n % 99} plan free created {1_700_000_000 + n} flags 3 lang en"
    )


def score() -> int:
    return RANDOM.randrange(10**7)


SHAPES: Final = (
    Shape("Counters", 700_000, lambda n: f"INCRBY views:{n} {n % 999}"),
    Shape("Short strings", 700_000, lambda n: f"SET key:{n:012} {token(10)}"),
    Shape(
        "Sessions with a TTL",
        200_000,
        lambda _: f"SET session:{token(32)} {token(200)} EXAT {YEAR_2100}",
    ),
    Shape("Hashes of 8 fields", 200_000, user),
    Shape("Hashes of 700 fields", 700_000, lambda n: f"HSET cart:{n // 700} id:{n} {token(12)}"),
    Shape("One large hash", 800_000, lambda n: f"HSET names id:{n} {token(12)}"),
    Shape("Sets of 300", 600_000, lambda n: f"SADD tags:{n // 300} {token(12)}"),
    Shape("One large set", 800_000, lambda _: f"SADD seen {token(16)}"),
    Shape(
        "Sorted sets of 20",
        800_000,
        lambda n: f"ZADD window:{n // 20} {1_700_000_000_000 + n} {token(12)}",
    ),
    Shape("Sorted sets of 300", 600_000, lambda n: f"ZADD top:{n // 300} {score()} player:{n}"),
    Shape("One large sorted set", 800_000, lambda n: f"ZADD ranking {score()} player:{n}"),
    Shape("A sorted set of long members", 300_000, lambda _: f"ZADD due {score()} {token(100)}"),
    Shape("One long list", 800_000, lambda _: f"RPUSH jobs {token(60)}"),
    Shape("One stream", 800_000, lambda n: f"XADD events * kind click user {n}"),
)


def requests_of(shape: Shape) -> list[tuple[bytes, int]]:
    """Return pipelines and their lengths. The first has only one command."""
    RANDOM.seed(1)
    first, *rest = (f"{shape.write(n)}\r\n".encode() for n in range(shape.elements))
    pipelines = batched(rest, PIPELINE, strict=False)
    return [(first, 1), *((b"".join(some), len(some)) for some in pipelines)]


def growth_bytes(server: Server, requests: list[tuple[bytes, int]]) -> int:
    sizes = []
    for part in requests[:1], requests[1:]:  # the first command loads the code for its type
        load.pipeline(server, part)
        time.sleep(SETTLE_SECONDS)
        sizes.append(process.private_bytes(server.roots))
    return sizes[1] - sizes[0]


def density(variants: Sequence[Variant], shapes: Sequence[Shape]) -> dict[str, Any]:
    rows: dict[str, dict[str, float]] = {shape.name: {} for shape in shapes}
    labels = {}
    for shape in shapes:
        say(shape.name)
        requests = requests_of(shape)
        for variant in variants:
            server = variant.start()
            try:
                labels[variant.name] = overview.label(variant.name, server)
                rows[shape.name][variant.name] = round(
                    growth_bytes(server, requests) / shape.elements, 1
                )
            finally:
                server.stop()
    part = {"machine": machine.describe(), "labels": labels, "rows": rows}
    return {"failed": {}, "density": part}


def mean(part: dict[str, Any], name: str) -> float:
    return geometric_mean(row[name] for row in part["rows"].values())


def worst_shape(part: dict[str, Any]) -> str:
    """The shape on which the default server does worst beside Redis."""
    rows: dict[str, dict[str, float]] = part["rows"]
    return max(rows, key=lambda shape: rows[shape][DEFAULT] / rows[shape][NEWEST])


def markdown(part: dict[str, Any]) -> str:
    labels, facts = part["labels"], part["machine"]
    others = [name for name in labels if not name.startswith("shardis")]
    ours = next(name for name in labels if name not in others)
    ratios = {
        shape: row[ours] / min(row[name] for name in others) for shape, row in part["rows"].items()
    }
    cells = [
        [shape, *(f"{row[name]:.1f}" for name in labels), f"{ratios[shape]:.2f}"]
        for shape, row in part["rows"].items()
    ]
    return (
        "The growth in resident memory of all server processes, in bytes for each key or element. "
        f"The ratio compares shardis with the best of the others.\nCommit {facts['commit']}"
        f"{' with uncommitted changes' * facts['dirty']}, {facts['time']}.\n\n"
        f"{table(['Shape', *labels.values(), 'Ratio'], cells)}\n\n"
        f"The geometric mean of the ratios is {geometric_mean(ratios.values()):.2f}."
    )
