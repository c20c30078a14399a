"""Generate repeatable random CF.*, CMS.*, TOPK.* and TDIGEST.* commands.

Tests compare our replies to them with replies recorded from RedisBloom. To record those again, run
`python -m tests.support.sketch_calls PORT` against a local RedisBloom server. This flushes it.
"""

from __future__ import annotations

import sys
import zlib
from pathlib import Path
from random import Random

from tests.support.resp_client import RespClient

RECORDING = Path(__file__).parents[1] / "data" / "sketch-replies.txt"


def cuckoo_calls(draw, key, items):
    options = [
        *("BUCKETSIZE", draw.choice([1, 2, 3, 4, "x"])),
        *("MAXITERATIONS", draw.choice([1, 5, 20])),
        *("EXPANSION", draw.choice([0, 1, 1, 2, 3])),
    ]
    inserting = draw.choice([["CAPACITY", 8], ["NOCREATE"], ["NOCREATE"], ["X"], ["CAP", "x"]])
    return [
        *[("CF.RESERVE", key, draw.choice([8, 9, 30]), *options[draw.choice([0, 0, 2, 5]) :])] * 4,
        *[(name, key, *inserting, "ITEMS", *items) for name in ("CF.INSERT", "CF.INSERTNX")],
        *[(f"CF.{name}", key, items[0]) for name in ("ADD", "ADDNX", "EXISTS", "COUNT")],
        *[("CF.DEL", key, items[0])] * 8,
        *[(f"CF.{name}", key) for name in ("INFO", "DEBUG", "COMPACT")],
        ("CF.MEXISTS", key, *items),
        ("CF.SCANDUMP", key, draw.choice([0, 1, 1, "x"])),
        ("CF.LOADCHUNK", key, draw.choice([0, 1, 2, 5, -1]), "ab"),
    ]


def count_min_calls(draw, key, items):
    pairs = [word for item in items for word in (item, draw.randrange(50))]
    weights = draw.choices([1, 1, 2, 0, -1, 1 << 40, "x"], k=2)
    return [
        ("CMS.INITBYDIM", key, draw.choice([20, 20, 20, 7, 0]), draw.choice([3, 3, 3, "x"])),
        ("CMS.INITBYPROB", key, draw.choice(["0.1", "1"]), draw.choice(["0.125", "0.2", "0"])),
        *[("CMS.INCRBY", key, *pairs)] * 2,
        ("CMS.INCRBY", key, "a", 1, "b", draw.choice([-1, "x", 1 << 31])),
        ("CMS.QUERY", key, *items),
        ("CMS.INFO", key),
        ("CMS.MERGE", key, 2, *draw.choices("abs", k=2)),
        ("CMS.MERGE", key, 2, "a", "b", "WEIGHTS", *weights),
    ]


def top_k_calls(draw, key, items):
    shape = draw.choice([1, 4, 9, 0]), draw.choice([5, 40]), draw.choice([1, 3, "x"])
    return [
        # A decay of 1 or nearly 0 avoids RedisBloom's random numbers, which we cannot reproduce.
        *[("TOPK.RESERVE", key, *shape, draw.choice([1, "1e-30", 2]))] * 2,
        *[(f"TOPK.{name}", key, *items) for name in ("ADD", "ADD", "QUERY", "COUNT")],
        ("TOPK.INCRBY", key, *(word for item in items for word in (item, draw.randrange(5)))),
        ("TOPK.LIST", key, *draw.choice([[], ["WITHCOUNT"], ["withcount"], ["x"]])),
        ("TOPK.INFO", key),
    ]


def t_digest_calls(draw, key, _):
    names = ["a", "a", "b", "b", "c"]
    values = [
        draw.choice([draw.randrange(12), round(draw.gauss(5, 30), 3)])
        for _ in range(draw.choice([2, 3, 40, 150]))
    ]
    bad = draw.choice([[]] * 12 + [["x"], ["nan"], ["inf"], [-1]])
    compression = draw.choice([[], *(["COMPRESSION", n] for n in (1, 10, 20, 50, 0, "x"))])
    options = *compression, *draw.choice([[], ["OVERRIDE"]]), *bad
    fractions = [draw.choice([0, 1, 0.5, *[round(draw.random(), 3)] * 5]) for _ in range(3)]
    target, count = names[-1] if key == "s" else key, draw.choice([2, 2, 2, 2, 0])
    ranks = [draw.randrange(10 ** draw.randint(0, 4)) for _ in range(3)]
    return [
        *[("TDIGEST.CREATE", key, *compression)] * 2,
        *[("TDIGEST.ADD", key, *values, *bad)] * 6,
        ("TDIGEST.MERGE", target, count, *draw.choices(names, k=2), *options),
        (f"TDIGEST.{draw.choice(['MIN', 'MAX', 'MIN', 'MAX', 'RESET'])}", key),
        ("TDIGEST.INFO", key),
        ("TDIGEST.QUANTILE", key, *fractions, *bad),
        ("TDIGEST.TRIMMED_MEAN", key, *sorted(fractions[:2])),
        *[(f"TDIGEST.{name}", key, *values[:3], *bad) for name in ("CDF", "RANK", "REVRANK")],
        *[(f"TDIGEST.{name}", key, *ranks, *bad) for name in ("BYRANK", "BYREVRANK")],
    ]


def calls(family, draw, count):
    for _ in range(count):
        key = draw.choice("aaaabbbbs")
        items = ["é" * (n % 7) + str(n) for n in draw.choices(range(30), k=draw.randint(1, 9))]
        yield ("DEL", "a") if draw.random() < 0.02 else draw.choice(family(draw, key, items))


def transcript(call, seed):
    """Run random commands generated from `seed` through `call`, and yield a line per reply.

    A line has the command name and the reply, or the reply's CRC32 if it is long.
    """
    for family in (cuckoo_calls, count_min_calls, top_k_calls, t_digest_calls):
        call("FLUSHALL")
        call("SET", "s", "text")
        for words in calls(family, Random(seed), 300):
            reply = call(*words)
            shown = repr(reply.replace(b"\r\n", b" ").strip())[2:-1]
            yield f"{words[0]} {shown if len(shown) < 40 else zlib.crc32(reply)}"


def transcripts(port):
    for resp in (2, 3):
        with RespClient(port) as client:
            client.call("HELLO", resp)
            yield from transcript(client.call, resp)


if __name__ == "__main__":
    RECORDING.write_text("".join(f"{line}\n" for line in transcripts(int(sys.argv[1]))))
