"""Compares vector sets of any size element by element, for the verification of a migration.

Comparing lengths is not enough, because Redis 8.8 does not replicate updates of existing elements.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from shardctl.migrate.budget import Budget, measure
from shardctl.migrate.rounding import are_close
from shardctl.migrate.servers import Server

VECTOR_SET: Final = "vectorset"
PAGE_ELEMENTS: Final = 1000
SAMPLED_ELEMENTS: Final = 10_000
"""How many random elements to compare if the server has no VRANGE, as in Redis 8.0 and 8.2."""
ROUNDING_ERROR: Final = 1e-5
COMPONENTS: Final = {"f32": ("f", ROUNDING_ERROR), "int8": ("b", 1)}
"""By quantization, the array type code of a unit vector's components, and their rounding error."""


class Element(NamedTuple):
    kind: str  # the quantization
    components: str
    scales: list[float]
    attribute: str | None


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


def read_elements(server: Server, key: str, names: Sequence[str]) -> dict[str, Element | None]:
    """Return the vector and attribute of each element in `names`, in a comparable form."""
    replies = server.pipeline(
        [one for name in names for one in (("VEMB", key, name, "RAW"), ("VGETATTR", key, name))]
    )
    return dict(zip(names, map(_element, replies[::2], replies[1::2], strict=False), strict=True))


def _element(vector: Any, attribute: Any) -> Element | None:
    if not isinstance(vector, list):
        return None
    kind, components, *scales = vector
    # Redis may keep an empty attribute: ignore it.
    return Element(kind, components, [float(scale) for scale in scales], attribute or None)


def is_same_element(one: Element | None, other: Element | None) -> bool:
    """Return whether two elements are equal within a rounding error.

    Redis on AArch64 fuses multiplications and additions, so it rounds a norm or a projection
    differently.
    """
    if one is None or other is None:
        return one is other
    if (one.kind, one.attribute) != (other.kind, other.attribute):
        return False
    if not are_close(one.scales, other.scales, relative=ROUNDING_ERROR):
        return False
    if one.components == other.components or one.kind not in COMPONENTS:
        return one.components == other.components
    code, error = COMPONENTS[one.kind]
    ours, theirs = (
        array(code, x.components.encode(errors="surrogateescape")) for x in (one, other)
    )
    return are_close(ours, theirs, absolute=error)
