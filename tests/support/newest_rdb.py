"""Provides RDB data of Redis 8.10, Redis 8.12 and Valkey 9.2, which the tests cannot run.

The files in RECORDED were written by Redis 8.12.2 and Valkey 9.2.2. The functions here build
variations of them, such as other versions, other combinations and damaged records.
"""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from struct import pack

from tests.support.rdb_writer import END_MS, Writer, sealed

RECORDED = Path(__file__).parents[1] / "data" / "newest"
DUMPS = {
    name: bytes.fromhex(text)
    for name, text in json.loads((RECORDED / "dumps.json").read_text()).items()
}
WRITER = Writer(Random(0))
NO_EVICT = b"\xf1"
EXPIRY = b"\xfc" + pack("<q", END_MS)
FIELDS = [b"7", b"age", b"name", b"biography"]
VALUES = [b"", b"-42", b"Ada", b"long " * 30]
HASH = dict(zip(FIELDS, VALUES, strict=True))


def template(number, fields=FIELDS, writer=WRITER):
    return b"\xf2" + writer.length(number) + writer.counted(fields)


def templated(number, values=VALUES, fields=FIELDS, writer=WRITER):
    """Return the six encodings of a hash as (type, value). The last two refer to `template`."""
    packed = writer.string(writer.listpack([b"%d" % number, *values]))
    own = b"\0" + writer.string(writer.listpack(fields)), b"\1" + writer.counted(fields)
    return [
        *((29, names + packed) for names in own),
        *((31, names + writer.strings(values)) for names in own),
        (30, packed),
        (32, writer.length(number) + writer.strings(values)),
    ]


def _unsupported(name, what=""):
    return DUMPS[name][-10], DUMPS[name][0], DUMPS[name][1:-10], what or name


UNSUPPORTED = [
    _unsupported("a Roaring bitmap"),
    _unsupported("a small set with member TTLs", "a set with member TTLs"),
    _unsupported("a large set with member TTLs", "a set with member TTLs"),
    (17, 36, WRITER.length(END_MS), "a GCRA rate limiter"),  # Redis 8.12.2 has no such command
    _unsupported("a path hash"),
]
"""(RDB version, type, value, description)"""


def record(key, kind, value):
    return bytes([kind]) + WRITER.string(key) + value


def string(key, value=b"v"):
    return record(key, 0, WRITER.string(value))


def file(version, *records):
    signature = (b"VALKEY%03d" if version >= 80 else b"REDIS%04d") % version
    return sealed(signature + b"".join(records) + b"\xff")


def payload(version, kind, value, prefix=b""):
    return sealed(prefix + bytes([kind]) + value + pack("<H", version))


def hashes(version, count):
    """Return a file with `count` hashes h0, h1, ... that equal HASH. Odd ones have a TTL."""
    forms = templated(5)
    labels = [b"", EXPIRY, NO_EVICT, EXPIRY + NO_EVICT] if version > 15 else [b"", EXPIRY] * 2
    records = (labels[n % 4] + record(b"h%d" % n, *forms[n % 6]) for n in range(count))
    return file(version, template(0, [b"other"]), template(5), b"\xfe\0", *records)
