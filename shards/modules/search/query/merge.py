"""Merges the shards' parts of an FT.SEARCH into its reply. Runs in a worker, without NumPy."""

from __future__ import annotations

from operator import attrgetter
from typing import Any, NamedTuple

import msgpack

from protocol.reply import Reply
from shards.modules.search.query.scoring import Scorer

SortValue = bytes | float | None


class Row(NamedTuple):
    """A candidate for the requested page."""

    key: bytes
    distance: float
    sort_value: SortValue
    features: Any
    content: bytes
    """Its fields as a RESP map."""


class Page(NamedTuple):
    """What the merge needs of the command, so that it does not parse the arguments again."""

    resp: int
    start: int
    end: int
    sorted: bool
    descending: bool
    with_content: bool
    with_scores: bool
    with_payloads: bool
    """They are all null, because FT.CREATE refuses PAYLOAD_FIELD."""
    with_sort_keys: bool
    scorer: str
    tanh_factor: int
    neighbours: int | None
    has_text: bool
    """Without full-text terms, KNN results stay in order of distance."""

    def extras(self) -> int:
        """How many optional elements a row has."""
        return self.with_scores + self.with_payloads + self.with_sort_keys + self.with_content


def pack(page: Page, total: int, statistics: Any, rows: list[Row]) -> bytes:
    """One shard's part. `statistics` is None if scores are neither shown nor sorted by."""
    packed: bytes = msgpack.packb((page, total, statistics, rows))
    return packed


def payloads(replies: list[bytes]) -> list[memoryview]:
    """The contents of bulk strings."""
    return [memoryview(reply)[reply.index(b"\n") + 1 : -2] for reply in replies]


def merge(packed: list[Any]) -> bytes:
    """The reply. O(R log R) for R candidates"""
    pages, totals, statistics, parts = zip(*map(msgpack.unpackb, packed), strict=True)
    page, total = Page(*pages[0]), sum(totals)
    rows = sorted((Row(*row) for part in parts for row in part), key=attrgetter("distance", "key"))
    if page.neighbours is not None:
        total = min(total, page.neighbours)
        del rows[page.neighbours :]
    scorer = Scorer(page.scorer, filter(None, statistics), page.tanh_factor)
    if page.sorted:
        rows.sort(key=attrgetter("key"))
        missing = [row for row in rows if row.sort_value is None]
        rows = [row for row in rows if row.sort_value is not None]
        rows.sort(key=lambda row: sort_order(row.sort_value), reverse=page.descending)
        rows += missing
    elif statistics[0] and (page.neighbours is None or page.has_text):
        rows.sort(key=lambda row: -scorer.rank(row.features))
    reply = Reply(page.resp)
    write = write_resp3 if page.resp == 3 else write_resp2
    write(reply, page, total, rows[page.start : page.end], scorer)
    return reply.take()


def sort_order(value: SortValue) -> tuple[bool, Any]:
    """Numbers come before strings. A JSON tag can be either, because a boolean is a number."""
    return isinstance(value, bytes), value


def sort_key(value: SortValue) -> bytes | None:
    """A value as WITHSORTKEYS shows it."""
    if value is None:
        return None
    return b"$" + value if isinstance(value, bytes) else b"#%.17g" % value


def write_resp2(reply: Reply, page: Page, total: int, rows: list[Row], scorer: Scorer) -> None:
    """The total, followed by each row's elements."""
    reply.array(1 + len(rows) * (1 + page.extras()))
    reply.integer(total)
    for row in rows:
        reply.bulk(row.key)
        if page.with_scores:
            reply.double(scorer(row.features))
        if page.with_payloads:
            reply.null()
        if page.with_sort_keys:
            reply.bulk_or_null(sort_key(row.sort_value))
        reply.raw(row.content)


def write_resp3(reply: Reply, page: Page, total: int, rows: list[Row], scorer: Scorer) -> None:
    """A map, with a map for each row."""
    reply.raw(b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n")
    reply.array(len(rows))
    for row in rows:
        reply.map(2 + page.extras())
        reply.status(b"id")
        reply.bulk(row.key)
        if page.with_scores:
            reply.status(b"score")
            reply.double(scorer(row.features))
        if page.with_payloads:
            reply.status(b"payload")
            reply.null()
        if page.with_sort_keys:
            reply.status(b"sortkey")
            reply.bulk_or_null(sort_key(row.sort_value))
        if page.with_content:
            reply.status(b"extra_attributes")
            reply.raw(row.content)
        reply.raw(b"+values\r\n*0\r\n")
    reply.raw(b"+total_results\r\n:%d\r\n+warning\r\n*0\r\n" % total)
