"""Declares the commands that set, read or remove hash field TTLs. Their handlers are in Cython."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from protocol.commands import F, Keys, command
from shards.commands.hash import CHANGE, READ, UPDATE
from shards.lane.native_only import native_only

writing = partial(command, flags=F.WRITE | F.FAST, keys=UPDATE, group="hash")
reading = partial(command, arity=-5, flags=F.READONLY | F.FAST, keys=READ, group="hash")


@writing("HEXPIRE", arity=-6)
@native_only
def hexpire() -> None:
    """Set the TTL of hash fields in seconds. O(log N) per field."""


@writing("HPEXPIRE", arity=-6)
@native_only
def hpexpire() -> None:
    """Set the TTL of fields in milliseconds. O(log N) for each."""


@writing("HEXPIREAT", arity=-6)
@native_only
def hexpireat() -> None:
    """Expire fields at a Unix time in seconds. O(log N) for each."""


@writing("HPEXPIREAT", arity=-6)
@native_only
def hpexpireat() -> None:
    """Expire hash fields at a Unix time in milliseconds. O(log N) per field, for N fields."""


@writing("HPERSIST", arity=-5)
@native_only
def hpersist() -> None:
    """Remove the TTL of hash fields. O(log N) per field, in a hash of N fields."""


@reading("HTTL", tips=("nondeterministic_output",))
@native_only
def httl() -> None:
    """Return the TTL of fields in seconds. O(1) for each."""


@reading("HPTTL", tips=("nondeterministic_output",))
@native_only
def hpttl() -> None:
    """Return the TTL of fields in milliseconds. O(1) for each."""


@reading("HEXPIRETIME")
@native_only
def hexpiretime() -> None:
    """Return when fields expire, as a Unix time in seconds. O(1) for each."""


@reading("HPEXPIRETIME")
@native_only
def hpexpiretime() -> None:
    """Return when fields expire, as a Unix time in milliseconds. O(1) for each."""


@writing("HGETDEL", arity=-5, keys=Keys(1, flags="RW access delete"))
@native_only
def hgetdel() -> None:
    """Delete fields of a hash, and return their values. O(1) per field."""


@writing("HGETEX", arity=-5, keys=replace(CHANGE, notes="RW and UPDATE because it changes the TTL"))
@native_only
def hgetex() -> None:
    """Return the values of fields and optionally change their TTL. O(log N) for each."""


@writing("HSETEX", arity=-6, flags=F.WRITE | F.DENYOOM | F.FAST)
@native_only
def hsetex() -> None:
    """Set hash fields and their TTL, optionally only if all or none of them exist.

    O(log N) per field, for N fields.
    """
