"""Finds the keys whose values a command does not read, such as the keys of DEL or EXISTS.

When a command runs on copies of other shards' keys, such a value need not be copied. The copy only
has to show whether the key exists, and its TTL.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from protocol.commands import Command, CommandTable
from protocol.strategies import Compute, Rename

READS_ALL: Final = 0
READS_NONE: Final = 255
READS_BY_OPTION: Final = 254
"""The rule for SET, which reads the old value only with GET or an IF* option.

A rule that is not a READS_* constant is the position of the one key whose value is not read.
"""

# Commands that read no values. They are listed by name because their key specs have the same
# flags as those of STRLEN or DELEX, which do read values.
VALUELESS: Final = frozenset(
    {
        *("DEL", "UNLINK", "EXISTS", "TOUCH", "PERSIST", "TTL", "PTTL"),
        *("EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "EXPIRETIME", "PEXPIRETIME"),
        *("SETEX", "PSETEX", "SETNX", "MSET", "MSETEX", "MSETNX", "RESTORE"),
    }
)


@lru_cache(maxsize=4)
def value_rules(table: CommandTable) -> bytes:
    """Return a table with one byte per command ID, which says which values the command reads.

    The byte is a READS_* constant, or else the argument index of the only key whose value is not
    read. For example, it is READS_NONE for DEL, and 1 (the destination) for SUNIONSTORE.
    """
    return bytes(map(_rule_of, table.by_id))


def _rule_of(command: Command) -> int:
    strategy = command.cross
    if command.name in VALUELESS:
        return READS_NONE
    if command.name == "SET":
        return READS_BY_OPTION
    if isinstance(strategy, Compute | Rename):
        replaces = isinstance(strategy, Compute) and strategy.selective is not None
        for spec in command.keys:
            flags = spec.flags.upper().split()
            if not spec.keyword and ("OW" in flags or (replaces and "RO" not in flags)):
                return READS_ALL if "ACCESS" in flags else spec.first
    return READS_ALL
