"""Hashes each command's COMMAND INFO entry, so that tests can compare it with Redis's.

tests/data/command-info-7.2.json has the hashes for redis-server 7.2.6. To regenerate it, run:

    python -m tests.support.command_info PORT > tests/data/command-info-7.2.json
"""

from __future__ import annotations

import hashlib
import json
import sys
from collections.abc import Iterator

from protocol.introspection.admin_rights import GOVERNING_COMMANDS
from tests.support.resp_client import Node, RespClient, parse

NEWER_DATA_COMMANDS = (
    *("HEXPIRE", "HPEXPIRE", "HEXPIREAT", "HPEXPIREAT", "HPERSIST", "HTTL", "HPTTL"),
    *("HEXPIRETIME", "HPEXPIRETIME", "HGETEX", "HSETEX", "HGETDEL"),
    *("DELEX", "DELIFEQ", "DIGEST", "MSETEX", "XDELEX", "XACKDEL", "INCREX"),
)
LATEST_DATA_COMMANDS = (
    *("LMOVEM", "BLMOVEM", "ZMOVE", "BZMOVE", "ZMOVEMEMBER", "SUNIONCARD", "SDIFFCARD"),
    *("BITRANGEINTARRAY", "HIMPORT|PREPARE", "HIMPORT|SET", "HIMPORT|DISCARD"),
    "HIMPORT|DISCARDALL",
)
"""Those that came after Redis 8.8, which is the newest oracle."""
BEYOND_72 = frozenset(
    {
        *("HIMPORT", *LATEST_DATA_COMMANDS),
        *("CLIENT|CAPA", "SCRIPT|SHOW", "XCFGSET", "XIDMPRECORD", "XNACK"),
        *NEWER_DATA_COMMANDS,
        *("CLUSTER|SLOT-STATS", "CLUSTER|MIGRATESLOTS", "CLUSTER|GETSLOTMIGRATIONS"),
        *("CLUSTER|CANCELSLOTMIGRATIONS", "MEMORY|BIGKEYS", "OBJECT|HOTKEYS", "SCRIPT|NO-LIMIT"),
        *(
            "SHARDIS",
            "SHARDIS|HELP",
            "SHARDIS|ACCEPT-LOSS",
            "SHARDIS|ELECT",
            "SHARDIS|SHARE",
            "SHARDIS|FORGET-REPLICAS",
            "SHARDIS|KEY-GROUPS",
            "SHARDIS|MIGRATE-FROM",
            "SHARDIS|REGROUP",
            "SHARDIS|SET-KEY-GROUPS",
            "SHARDIS|SLOT-MEMORY",
            *map(str.upper, GOVERNING_COMMANDS),
        ),
    }
)
"""Commands and subcommands that Redis 7.2 lacks: those of later versions, and our own."""

DIGEST_CHARACTERS = 16
SUBCOMMANDS = 9
"""The index of the subcommand list, the last field of a COMMAND INFO entry."""


def text_of(node: Node) -> str:
    """Format a reply as one line that preserves its types, values and order. O(length)."""
    if isinstance(node.value, list):
        return f"{node.kind}({' '.join(map(text_of, node.value))})"
    return f"{node.kind}{node.value!r}"


def entries(described: Node) -> Iterator[tuple[str, str]]:
    """Yield (name, text) for each command and subcommand in a RESP3 reply to COMMAND INFO."""
    for entry in described.value:
        # Each subcommand gets its own entry, because their order differs between Redis processes.
        *own, subcommands = entry.value
        assert len(own) == SUBCOMMANDS
        yield entry.value[0].value.decode(), " ".join(map(text_of, own))
        yield from entries(subcommands)


def digest(text: str) -> str:
    """Return a short hash of the text of one command's COMMAND INFO entry."""
    return hashlib.sha256(text.encode()).hexdigest()[:DIGEST_CHARACTERS]


def main(port: int) -> None:
    """Print a digest of each COMMAND INFO entry of the server at `port`, as JSON."""
    with RespClient(port) as client:
        client.call("HELLO", 3)
        described = dict(entries(parse(client.call("COMMAND", "INFO"))))
    digests = {name: digest(text) for name, text in sorted(described.items())}
    print(json.dumps(digests, indent=0))


if __name__ == "__main__":
    main(int(sys.argv[1]))
