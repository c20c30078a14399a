"""The values that bench/capacity.py stores. None of them is part of this repository.

pages     The HTML files of PostgreSQL's manual (PostgreSQL License), from Debian's postgresql-doc:
          `apt-get download postgresql-doc-15 && dpkg -x postgresql-doc-15_*.deb FOLDER`
records   The operations of every eighth API model of the botocore package (Apache 2.0), as JSON
listings  Twenty such records in an array
noise     8,000 random bytes, which stand for images and for what a client has compressed
"""

from __future__ import annotations

import gzip
import json
from importlib import resources
from pathlib import Path
from random import Random
from typing import Any, Final

PAGE_BYTES_MAX: Final = 1 << 20
MODEL_STRIDE: Final = 8
LISTING_RECORDS: Final = 20


def _operations() -> list[Any]:
    folder = Path(str(resources.files("botocore")), "data")
    operations: list[Any] = []
    for path in sorted(folder.glob("*/*/service-2.json*"), key=str)[::MODEL_STRIDE]:
        text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        operations += json.loads(text)["operations"].values()
    return operations


def corpora(pages: Path) -> dict[str, list[bytes]]:
    """Return each kind of value, in a fixed random order. `pages` is a folder of HTML files."""
    files = [one for one in sorted(pages.rglob("*.html")) if one.stat().st_size < PAGE_BYTES_MAX]
    if not files:
        raise SystemExit(f"{pages} has no HTML files")
    records = _operations()
    starts = range(0, len(records), LISTING_RECORDS)
    found = {
        "pages": [one.read_bytes() for one in files],
        "listings": [json.dumps(records[at : at + LISTING_RECORDS]).encode() for at in starts],
        "records": [json.dumps(one).encode() for one in records],
        "noise": [Random(number).randbytes(8000) for number in range(200)],
    }
    for values in found.values():
        Random(1).shuffle(values)
    return found
