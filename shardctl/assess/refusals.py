"""Finds the options in a workload that shardis refuses, by running its commands on an empty shard.

Only data commands are run, so nothing reaches a file or the network.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from protocol.commands import Command, CommandTable
from protocol.introspection.key_specs import key_positions
from protocol.modules import QUERIES, module_category, module_of
from protocol.reply import Reply
from protocol.table import NativeTable
from shardctl.assess.monitor import Line
from shards.execution.call.runner import Runner
from shards.execution.scripts import scripts
from shards.keyspace.keyspace import Keyspace
from shards.lane.context import Context, Settings
from shards.lane.handler import NativeLane
from shards.modules import native

LINE_BYTES_MAX: Final = 64 << 10
"""Longer lines are not checked. They may have been truncated."""
VALUE_BYTES_MAX: Final = 1 << 20
REMEMBERED_MAX: Final = 10_000
INDEXES_MAX: Final = 100
GROUPS: Final = frozenset(
    {"bitmap", "generic", "geo", "hash", "list", "set", "stream", "string", "zset"}
)
NOT_RUN: Final = frozenset({"MIGRATE", "RESTORE"})
ON_INDEX: Final = frozenset({*QUERIES, "FT.ALTER"})
SEEDS: Final[dict[str, list[bytes]]] = {
    "ReJSON": [b"JSON.SET", b"$", b"{}"],
    "timeseries": [b"TS.CREATE"],
    "bf": [b"SET", b""],
}
"""By module: what creates a key, which some of its commands open before they parse options.

A filter may take gigabytes, so its key gets another type, which stops a command after parsing.
"""
ROUTER_OPTIONS: Final = {
    "BGSAVE": re.compile(rb"\S+( SCHEDULE)?"),
    "CLIENT|LIST": re.compile(rb"\S+ \S+( TYPE \S+| ID( \S+)+)?"),
    "CLIENT|KILL": re.compile(rb"\S+ \S+( \S+|( (ID|MAXAGE|TYPE|L?ADDR|USER|SKIPME) \S+)+)"),
}
"""The accepted forms of the commands that cannot be run here, and have more options elsewhere."""
WORD: Final = re.compile(r'(?<= ")[A-Za-z-]{2,20}(?=")')
NAMED: Final = re.compile(
    r"(?:ERR )?(.{1,100} is not supported|T-Digest: .* must not exceed \d+|[Cc]apacity must be .*)"
    r"(?: by shardis)?"
)
"""An error that names only an option or a limit, and so may be shown."""
SYNTAX: Final = re.compile(
    r"ERR syntax error|(?:ERR )?(?:TSDB: )?(?:Un(?:known|recognized|supported) (?:arg|opt|agg))"
    r"|Error occurred at position",
    re.IGNORECASE,
)


class Refusals:
    def __init__(self, table: CommandTable) -> None:
        keyspace, lane = Keyspace(1), NativeLane()
        native.register(lane)
        scripts.register(lane)
        settings = Settings({"proto-max-bulk-len": VALUE_BYTES_MAX})
        context = Context(keyspace, settings, table, 1)
        self._runner = Runner(NativeTable(table), keyspace, context, lane)
        self._indexes: dict[bytes, None] = {}
        self._known: dict[tuple[str, ...], str] = {}

    def of_line(self, command: Command, line: Line) -> str:
        """Return why shardis would refuse a command that it has by name, or "".

        The reason has no keys or values.
        """
        if len(line.escaped) > LINE_BYTES_MAX:
            return ""
        if form := ROUTER_OPTIONS.get(command.name):
            return "" if form.fullmatch(b" ".join(line.arguments()).upper()) else "unknown options"
        if module_of(command.name):
            return self.of_command(command, line.arguments())
        if command.arity > 0:  # counting the quotes is cheaper than parsing
            may_exceed = line.escaped.count('"') > 2 * command.arity
            return "unknown options" if may_exceed and len(line.arguments()) > command.arity else ""
        if command.group not in GROUPS or command.name in NOT_RUN:
            return ""
        if not command.keys or not (words := WORD.findall(line.escaped)):
            return ""
        if (shape := (command.name, *words)) not in self._known:
            if len(self._known) == REMEMBERED_MAX:
                self._known.clear()
            self._known[shape] = self.of_command(command, line.arguments())
        return self._known[shape]

    def of_command(self, command: Command, args: list[bytes]) -> str:
        module = module_of(command.name)
        if len(args) < abs(command.arity):  # a truncated line
            return ""
        if len(args) > command.arity > 0:
            return "unknown options"
        if command.name == "FT.CREATE" or command.name in ON_INDEX:
            self._prepare_index(args[1], is_new=command.name == "FT.CREATE")
        elif module and module.name == "search":
            return ""
        keys = [args[at] for at, _ in key_positions(command, args) or ()]
        is_digest = module_category(command.name) == "tdigest"  # a new one takes at most 1 MiB
        if keys and module and not is_digest and (seed := SEEDS.get(module.name)):
            self._error([seed[0], keys[0], *seed[1:]])
        error = self._error(args)
        if keys:
            self._error([b"DEL", *keys])
        if named := NAMED.fullmatch(error):
            return named[1]
        return "unknown options" if SYNTAX.match(error) else ""

    def _prepare_index(self, name: bytes, *, is_new: bool) -> None:
        """Make room for an index or, for a query on one that was never seen, create a stand-in."""
        if name not in self._indexes and len(self._indexes) == INDEXES_MAX:
            del self._indexes[oldest := next(iter(self._indexes))]
            self._error([b"FT.DROPINDEX", oldest])
        self._indexes[name] = None
        stand_in = [b"FT.CREATE", name, b"SCHEMA", b"text", b"TEXT"]
        self._error([b"FT.DROPINDEX", name] if is_new else stand_in)

    def _error(self, args: Sequence[bytes]) -> str:
        self._runner.run_arguments(list(args), reply := Reply(2))
        data = reply.take()
        return data[1:-2].decode(errors="replace") if data.startswith(b"-") else ""
