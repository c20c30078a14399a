"""Measures how slot migration affects clients that write continuously.

Slots 0-8191 move to shard 1, and then to shard 0. This is measured with many small keys, with
strings of 1000 bytes, and with one large list.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from typing import Any, Final

from bench.macro import load
from bench.macro.cases import Fill, wire
from bench.macro.scenarios import Options
from bench.macro.servers import ROOT, Server
from bench.macro.under_save import (
    BEFORE_SECONDS,
    SETTLE_SECONDS,
    VALUE,
    Data,
    Replies,
    for_each,
    rendered,
    writers,
)

MOVE_SECONDS_MAX: Final = 300.0


DATA: Final = {
    "small strings": Data(
        0.5, "SET key:__rand_int__ 0123456789", "", "SET key:__rand_int__ 9876543210"
    ),
    "strings of 1000 bytes": Data(
        0.2, f"SET key:__rand_int__ {VALUE}", "", f"SET key:__rand_int__ {VALUE}"
    ),
    "one list": Data(2, "RPUSH big", "item:__rand_int__", "SET key:__rand_int__ 0123456789"),
}
FIELDS: Final = {
    "keys": "keys/s",
    "megabytes": "MB/s",
    "pause": "longest pause of a slot, ms",
    "before": "writes/s before",
    "during": "of that, during",
    "p99_before": "p99 before, ms",
    "p99_during": "during",
    "max_during": "longest during",
}


def shardctl(server: Server, *words: str) -> Any:
    command = [sys.executable, "-m", "shardctl", *words, "--port", str(server.port), "--json"]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, check=True, timeout=MOVE_SECONDS_MAX
    )
    return json.loads(done.stdout)


def measure(server: Server, name: str, options: Options) -> dict[str, float]:
    """Load the dataset DATA[name], and measure client writes before and during slot migration.

    Slots 0-8191 are moved to shard 1, and then back to shard 0.
    """
    data = DATA[name]
    count = int(data.items * options.memory_keys)
    shardctl(server, "move", "0-8191", "--to", "0")  # so that both timed moves take every slot
    load.pipeline(server, wire(Fill(data.fill, count, data.item), count))
    moves = []
    with writers(server, count, data.command.split()) as clients:
        time.sleep(SETTLE_SECONDS)
        begun = time.monotonic()
        time.sleep(BEFORE_SECONDS)
        moving = time.monotonic()
        for target in ("1", "0"):
            moves += shardctl(server, "move", "0-8191", "--to", target)
        moved = time.monotonic()
        clients.terminate()
        replies = Replies(clients.communicate()[0])
    before, during = replies.between(begun, moving, 0.99), replies.between(moving, moved, 0.99)
    seconds = sum(move["seconds"] for move in moves)
    return {
        "keys": sum(move["keys"] for move in moves) / seconds,
        "megabytes": sum(move["bytes"] for move in moves) / seconds / 1e6,
        "pause": max(move["pause_ms_max"] for move in moves),
        "before": before[0],
        "during": during[0] / before[0],
        "p99_before": before[1],
        "p99_during": during[1],
        "max_during": during[2],
    }


under_move = for_each(DATA, measure)
render = rendered(FIELDS)
