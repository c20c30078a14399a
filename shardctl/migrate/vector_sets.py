"""Compares vector sets of any size element by element, for the verification of a migration.

Comparing lengths is not enough, because Redis 8.8 does not replicate updates of existing elements.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.servers import Server

VECTOR_SET: Final = "vectorset"
PAGE_ELEMENTS: Final = 1000
SAMPLED_ELEMENTS: Final = 10_000
"""How many random elements to compare if the server has no VRANGE, as in Redis 8.0 and 8.2."""


def element_batches(server: Server, key: str, names: Sequence[str] | None) -> Iterator[list[str]]:
    """Yield a vector set's element names, in batches that fit the server's free memory.

    Pass `names` to batch only those. Otherwise all elements are listed, or a random sample if the
    server lacks VRANGE.
    """
    count = server.optional("VCARD", key)
    if not count:
        return
    budget, size = Budget(server), measure(server, [key])[key] or 0
    for page in _pages(server, key) if names is None else [names]:
        yield from budget.batches(dict.fromkeys(page, size // count))


def _pages(server: Server, key: str) -> Iterator[Sequence[str]]:
    page = server.optional("VRANGE", key, "-", "+", str(PAGE_ELEMENTS))
    if page is None:
        sample = _names(server, "VRANDMEMBER", key, str(SAMPLED_ELEMENTS))
        yield from (sample[at : at + PAGE_ELEMENTS] for at in range(0, len(sample), PAGE_ELEMENTS))
        return
    yield page
    while len(page) == PAGE_ELEMENTS:
        page = _names(server, "VRANGE", key, f"({page[-1]}", "+", str(PAGE_ELEMENTS))
        yield page


def _names(server: Server, *command: str) -> list[str]:
    (reply,) = server.pipeline([command])
    return reply if isinstance(reply, list) else []  # the key has changed its type


def read_elements(server: Server, key: str, names: Sequence[str]) -> dict[str, object]:
    """Return the vector and attribute of each element in `names`, in a comparable form."""
    replies = server.pipeline(
        [one for name in names for one in (("VEMB", key, name, "RAW"), ("VGETATTR", key, name))]
    )
    return dict(zip(names, map(_element, replies[::2], replies[1::2]), strict=True))


def _element(vector: Any, attribute: Any) -> object:
    if not isinstance(vector, list):
        return None
    # Floats are compared as text, because NaN != NaN. Redis may keep an empty attribute: ignore it.
    return vector[:2], [repr(float(scale)) for scale in vector[2:]], attribute or None
