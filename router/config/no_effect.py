"""Defines the reasons why a config directive is recognized but has no effect.

Its row in directives.py sets `no_effect` in one of two ways:

    harmless(reason)   Any value is accepted and ignored, with a log message at startup.
    refuses(reason)    Only the default is accepted, at startup and by CONFIG SET. Use this if
                       ignoring the directive would break a safety guarantee.

After implementing a directive, delete its `no_effect` and run `make reference`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Pending:
    """Says why a config directive has no effect in shardis, and which values it still accepts."""

    reason: str
    taken: bool = True  # non-default values are accepted
    allowed: tuple[str, ...] = ()  # values equivalent to the default


def refuses(reason: str, *allowed: str) -> Pending:
    return Pending(reason, taken=False, allowed=allowed)


def harmless(reason: str) -> Pending:
    return Pending(reason)


MODULES: Final = (
    "modules are not supported, other than the built-in JSON, search, time series, Bloom and "
    "cuckoo filters, count-min sketches, Top-K and t-digest"
)

SO_FAR: Final = "not implemented yet"
TLS_CACHE: Final = "not configurable in Python's ssl module"
NOT_NEEDED: Final = "it does not apply to this server"
FREED_LATER: Final = "large values are always freed in the background"
CHECKED: Final = "payloads are always fully validated"
