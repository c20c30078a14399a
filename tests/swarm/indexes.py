"""Search indexes for the randomized swarm test, and a brute-force check of their results."""

from __future__ import annotations

import json
import struct
from collections.abc import Callable
from random import Random
from typing import Any

from tests.sentinel.fleet import fields
from tests.support.resp_client import RespClient
from tests.swarm.clients import Command
from tests.swarm.nodes import Node
from tests.swarm.values import DOCUMENT, read

Item = dict[str, Any]
HASH = "item:"  # key prefix
PREFIXES = {"hashes": HASH, "documents": DOCUMENT}
DEFINITIONS = "definitions"
"""The ledger's pseudo-key for tokens that are stored as field names of the indexes in PREFIXES."""
VERSIONS = "versions"
"""A list key with a token for each re-creation of the index `replaced`. The last is its alias."""
COLORS, WORDS = ("red", "green", "blue"), ("fox", "owl", "elk", "bee")
VECTOR = "6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
SCHEMAS = {
    "hashes": f"ON HASH PREFIX 1 {HASH} SCHEMA n NUMERIC SORTABLE color TAG body TEXT log TAG "
    f"v VECTOR FLAT {VECTOR}",
    "documents": f"ON JSON PREFIX 1 {DOCUMENT} SCHEMA $.n AS n NUMERIC $.color AS color TAG "
    f"$.body AS body TEXT $.log[*] AS log TAG $.v AS v VECTOR HNSW {VECTOR}",
}
# An HNSW index of under 1,024 vectors is scanned, so these results are all exact.
QUERIES: dict[str, Callable[[Item], bool]] = {
    "*": lambda item: True,
    "@n:[20 60]": lambda item: 20 <= int(item.get("n", -1)) <= 60,
    "@v:[VECTOR_RANGE 2450 $origin]": lambda item: int(item.get("n", 50)) < 50,
    **{f"@color:{{{c}}}": lambda item, c=c: item.get("color") == c for c in COLORS},
    **{f"@body:{w}": lambda item, w=w: w in item.get("body", "").split() for w in WORDS},
}


def create_indexes(node: Node) -> None:
    """Create the search indexes on an empty server.

    They are created only once, so that later checks notice if the server has lost one.
    """
    for index, schema in SCHEMAS.items():
        node.insist("FT.CREATE", index, *schema.split())
    for command in replacement("original")[1:]:
        node.insist(*command)


def replacement(version: str) -> list[Command]:
    return [
        ("FT.DROPINDEX", "replaced"),
        ("FT.CREATE", "replaced", *SCHEMAS["hashes"].split(), version, "TAG"),
        ("FT.ALIASADD", version, "replaced"),
    ]


def store_item(random: Random, key: str, token: str) -> Command:
    """Return a command that stores a random hash or JSON item, tagged with `token`, at `key`.

    Its vector is (n, 0), where n is its numeric field.
    """
    n, body = random.randrange(100), " ".join(random.sample(WORDS, 2))
    item = {"n": n, "color": random.choice(COLORS), "body": body}
    if key.startswith(DOCUMENT):
        return "JSON.SET", key, "$", json.dumps(item | {"log": [token], "v": [n, 0]})
    pairs = item | {"log": token, "v": struct.pack("<2f", n, 0)}
    return "HSET", key, *(word for pair in pairs.items() for word in pair)


def search(index: str, query: str) -> Command:
    options = "NOCONTENT", "LIMIT", 0, 10_000, "TIMEOUT", 0, "DIALECT", 2
    return "FT.SEARCH", index, query, *options, "PARAMS", 2, "origin", bytes(8)


def field_names(client: RespClient, *indexes: str) -> list[str]:
    infos = read(client, [("FT.INFO", index) for index in indexes])
    attributes = (one for info in infos for one in fields(info)["attributes"])
    return [one[one.index("attribute") + 1] for one in attributes]


def check_indexes(client: RespClient) -> None:
    names, last = read(client, [("FT._LIST",), ("LINDEX", VERSIONS, -1)])
    assert sorted(names) == sorted([*PREFIXES, "replaced"]), f"the indexes are {names}"
    version = last or "original"
    assert field_names(client, "replaced")[-1] == version, f"the index is not at {version}"
    for index, prefix in (PREFIXES | {version: HASH}).items():
        _check_results(client, index, prefix)


def _check_results(client: RespClient, index: str, prefix: str) -> None:
    """Compare an index's query results with a scan of the keys that have `prefix`.

    No writes are running, but keys may expire, so the keys are listed before and after the queries.
    """
    items = _read_items(client, prefix)
    tags = {item["log"][-1] for item in items.values() if item["log"]} | {"none"}
    queries = QUERIES | {f"@log:{{{'|'.join(tags)}}}": lambda item: bool(tags & {*item["log"]})}
    replies = read(client, [search(index, query) for query in queries])
    (remaining,) = read(client, [("KEYS", f"{prefix}*")])
    for (query, matches), (total, *found) in zip(queries.items(), replies, strict=True):
        assert int(total) == len(found) == len(set(found)), (index, query, total, found)
        expected = {key for key, item in items.items() if matches(item)}
        missing, extra = expected.intersection(remaining) - {*found}, {*found} - expected
        assert not missing | extra, f"{index} {query[:80]}: {missing=}, {extra=}"


def _read_items(client: RespClient, prefix: str) -> dict[str, Item]:
    (keys,) = read(client, [("KEYS", f"{prefix}*")])
    if prefix == DOCUMENT:
        texts = read(client, [("JSON.GET", key) for key in keys])
        return {key: json.loads(text) for key, text in zip(keys, texts, strict=True) if text}
    rows = read(client, [("HMGET", key, "n", "color", "body", "log") for key in keys])
    return {
        key: {"n": n, "color": color, "body": body, "log": [tag]}
        for key, (n, color, body, tag) in zip(keys, rows, strict=True)
        if tag
    }
