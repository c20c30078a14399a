"""Decides which commands raise keyspace events that one shard has to publish in order.

Other cross-shard writes keep their faster paths. `expired` and `evicted` have no order to keep.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import CommandTable, F

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

TYPE_CLASSES: Final = frozenset("Ag$lshztd")
"""Any other class, such as that of new keys or misses, may come from any command."""
ONLY_OWN_CLASS: Final = {
    "$": "APPEND DECR DECRBY GETSET INCR INCRBY INCRBYFLOAT MSET PFADD SETBIT SETNX SETRANGE",
    "l": "LINSERT LPUSH LPUSHX LSET RPUSH RPUSHX",
    "s": "SADD",
    "h": "HMSET HSET",
    "z": "GEOADD ZADD ZINCRBY",
    "t": "XADD XDEL XTRIM",
    "g": "DEL EXPIRE EXPIREAT PERSIST PEXPIRE PEXPIREAT UNLINK",
}
"""Writes whose events all have one class. The others can also delete a key, or set a TTL."""


def ordered_classes(settings: ConfigValues) -> set[str]:
    """Return the letters of notify-keyspace-events whose events are published in order."""
    letters = set(settings["notify-keyspace-events"])
    return (
        letters - set("KExe") if letters & set("KE") and not settings["cluster-enabled"] else set()
    )


def eventless_commands(table: CommandTable, classes: set[str]) -> bytes:
    """Return a byte for each command ID: whether it never raises an event of these classes."""
    if not classes <= TYPE_CLASSES:
        return bytes(len(table.by_id))
    silent = () if "A" in classes else ONLY_OWN_CLASS.keys() - classes
    names = {name for letter in silent for name in ONLY_OWN_CLASS[letter].split()}
    return bytes(command.name in names or F.READONLY in command.flags for command in table.by_id)
