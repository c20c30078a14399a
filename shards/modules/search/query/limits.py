"""Defines the limits on a search query's size and cost, and enforces its timeout."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from itertools import islice
from time import monotonic

from protocol.errors import CommandError
from shards.modules.search.expressions.literals import exceeded as exceeded

QUERY_BYTES_MAX = 1 << 20
SUBSTITUTED_BYTES_MAX = 16 << 20
"""The size limit for substituted parameter values, counting each use in the query."""
QUERY_DEPTH_MAX = 256
"""The nesting limit, which is the stack size of Redis's parser. Ours uses 3 frames per level."""
QUERY_TERMS_MAX = 32_768
"""The limit on the total number of clauses, words and tags in a query."""
TEXT_TERMS_MAX = 1024
"""The limit on full-text terms, which cost more than other clauses because each is scored."""
SCORED_FILTERS_MAX = 1024
"""At most this many tag, range and `*` clauses count towards a score, as each keeps a bitmap."""
PATTERN_BYTES_MAX = 512
RESULTS_MAX = 1_000_000
"""The limit on rows, groups and neighbours, unless a search-max-*-results directive is higher."""
RETURNED_FIELDS_MAX = 4096
RESULT_BYTES_MAX = 256 << 20
"""The size limit for the content that one shard returns for one query."""
ITEMS_PER_CHECK = 1024

TIMED_OUT = b"Timeout limit was reached"
EXPANSIONS_CUT = b"Max prefix expansions limit was reached"


class QueryTimeoutError(CommandError):
    """A query has passed its deadline."""


def check_page(offset: int, count: int, maximum: int) -> None:
    """Raise CommandError if a LIMIT's offset or count exceeds the configured `maximum`."""
    if max(offset, count) > maximum:
        name = b"LIMIT" if count > maximum else b"OFFSET"
        raise CommandError(b"ERR %b exceeds maximum of %d" % (name, maximum))


def closing_entries(total: int, warnings: Iterable[bytes]) -> bytes:
    """Encode the `total_results` and `warning` entries that end a query's RESP3 reply.

    Empty and repeated warnings are left out.
    """
    return b"+total_results\r\n:%d\r\n+warning\r\n%b" % (total, warning_array(warnings))


def warning_array(warnings: Iterable[bytes]) -> bytes:
    lines = sorted({b"+%b\r\n" % warning for warning in warnings if warning})
    return b"*%d\r\n%b" % (len(lines), b"".join(lines))


class Deadline:
    """A query's time limit. Long loops call `check` between steps to enforce it.

    A timeout of 0 never expires.
    """

    warning = b""
    """The warning for the reply if a limit has made the query's results incomplete."""

    def __init__(self, timeout_ms: int) -> None:
        self.at = monotonic() + timeout_ms / 1000 if timeout_ms else math.inf

    def check(self) -> None:
        """Raise QueryTimeoutError if the time is up."""
        if monotonic() > self.at:
            raise QueryTimeoutError(b"ERR " + TIMED_OUT)

    def checked[T](self, items: Iterable[T]) -> Iterator[T]:
        """Yield `items`, checking the deadline once every ITEMS_PER_CHECK items."""
        remaining = iter(items)
        while chunk := list(islice(remaining, ITEMS_PER_CHECK)):
            self.check()
            yield from chunk
