"""Seeded BF.* calls. `python -m tests.support.bloom_calls PORT` records RedisBloom's replies.

Recording flushes the server on that local port.
"""

from __future__ import annotations

import sys
import zlib
from pathlib import Path
from random import Random

from shards.modules.bloom.layout import unpack
from tests.support.resp_client import RespClient, parse

RECORDING = Path(__file__).parents[1] / "data" / "bloom-replies.txt"
SEEDS = range(6)
CALLS = 250
RATES = ("0.01", "0.1", "0.5", "0.001", "0.00003", "1e-12", "0", "1", "x")
CAPACITIES = (1, 2, 3, 7, 20, 100, 5000, 40_000, 0, "x", 2**30 + 1)
EXPANSIONS = (0, 1, 2, 2, 3, 10, -1, "x", 32769)


def draw_call(draw):
    key = draw.choice("abcdes")
    items = ["i" * draw.randrange(20) + str(draw.randrange(9)) for _ in range(draw.randint(1, 12))]
    options = [
        ("EXPANSION", draw.choice(EXPANSIONS)),
        ("NONSCALING",),
        ("ERROR", draw.choice(RATES)),
        ("CAPACITY", draw.choice(CAPACITIES)),
        ("NOCREATE",),
        ("X",),
    ]
    for_reserve = [word for one in options[:2] if draw.random() < 0.3 for word in one]
    for_insert = [word for one in options if draw.random() < 0.25 for word in one]
    field = draw.choice(["capacity", "SIZE", "filters", "items", "expansion", "x"])
    return draw.choice(
        [
            *[("BF.RESERVE", key, draw.choice(RATES), draw.choice(CAPACITIES), *for_reserve)] * 3,
            *[("BF.INSERT", key, *for_insert, "ITEMS", *items)] * 3,
            ("BF.INSERT", key, *for_insert),
            ("BF.ADD", key, items[0]),
            *[("BF.MADD", key, *items)] * 2,
            ("BF.EXISTS", key, items[0]),
            ("BF.MEXISTS", key, *items),
            ("BF.CARD", key),
            ("BF.INFO", key),
            ("BF.INFO", key, field),
            ("BF.DEBUG", key),
            ("BF.SCANDUMP", key, draw.choice([0, 1, 1, 9, 17, 100, -1, "x"])),
            ("BF.LOADCHUNK", key, draw.choice([0, 1, 3, 9, 10, 10**6, -1, "x"]), items[0][:3]),
            ("TYPE", key),
            *[("DEL", key)] * 2,
            ("SET", "s", "text"),
        ]
    )


def chunks(call, key):
    """Yield the (cursor, chunk) pairs of a complete BF.SCANDUMP iteration."""
    cursor = b"0"
    while True:
        cursor, chunk = (node.value for node in parse(call("BF.SCANDUMP", key, cursor)).value)
        if cursor == b"0":
            return
        yield cursor, chunk


def rounded_header(call):
    """Return a BF.SCANDUMP header as RedisBloom wrote it before 2.2, with a power-of-two size.

    `call` runs a command on a server, where this creates a filter at the key "model".
    """
    call("BF.RESERVE", "model", "0.01", 20)
    shape = unpack(next(chunks(call, "model"))[1])
    layer = shape.layers[0]._replace(log_bits=8)
    return shape._replace(options=4, layers=[layer]).pack()


def transcript(call, seed):
    """Flush a server, run random BF.* commands on it, and yield a line of text for each reply.

    `call(*args)` must run a command and return its raw reply. The last lines have checksums of each
    filter's contents.
    """
    draw = Random(seed)
    call("FLUSHALL")
    calls = [draw_call(draw) for _ in range(CALLS)]
    calls += [("BF.LOADCHUNK", "old", 1, rounded_header(call)), ("BF.MADD", "old", *range(200))]
    for words in calls:
        reply = call(*words)
        shown = repr(reply.replace(b"\r\n", b" ").strip())[2:-1]
        yield f"{words[0]} {shown if len(shown) < 70 else zlib.crc32(reply)}"
    for key in (*"abcde", "old"):
        if call("TYPE", key) == b"+MBbloom--\r\n":
            yield f"{key} {[(int(at), zlib.crc32(chunk)) for at, chunk in chunks(call, key)]}"


def transcripts(port):
    for seed in SEEDS:
        with RespClient(port) as client:
            client.call("HELLO", 2 + seed % 2)
            yield from transcript(client.call, seed)


if __name__ == "__main__":
    RECORDING.write_text("".join(f"{line}\n" for line in transcripts(int(sys.argv[1]))))
