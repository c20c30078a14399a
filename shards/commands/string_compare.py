"""Declares DIGEST, DELEX and DELIFEQ. Their handlers are in string_native.pyx."""

from __future__ import annotations

from protocol.commands import F, Keys, command
from shards.lane.native_only import native_only


@command(
    "DIGEST", arity=2, flags=F.READONLY | F.FAST, keys=Keys(1, flags="RO access"), group="string"
)
@native_only
def digest() -> None:
    """Return the XXH3 hash of a string in hexadecimal. O(N) for N bytes."""


@command(
    "DELEX",
    arity=-2,
    flags=F.WRITE | F.FAST,
    keys=Keys(1, flags="RW delete variable_flags"),
    group="string",
)
@native_only
def delex() -> None:
    """Delete a key, optionally only if its string value meets a condition such as IFEQ.

    O(N) for N bytes compared.
    """


@command(
    "DELIFEQ", arity=3, flags=F.WRITE | F.FAST, keys=Keys(1, flags="RM delete"), group="string"
)
@native_only
def delifeq() -> None:
    """Delete a string if it equals a value. O(N) for N bytes."""
