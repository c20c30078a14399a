"""Summarizes a workload from its MONITOR output, for `shardctl assess`.

The lines are grouped into requests. A request is a single command, a script with the commands that
it calls, or a whole MULTI/EXEC block.

All requests are counted, and a random sample is kept to predict how many shards the workload could
use. MONITOR shows no durations, so execution times are estimated from constants such as COMMAND_US.
"""

from __future__ import annotations

import random
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from protocol.commands import Command, CommandTable, F
from protocol.declaration import has_several
from protocol.introspection.key_specs import key_positions
from router.shape.classify import kind_of, needs_every_shard
from router.shape.traffic import Request, Sample
from shardctl.assess.monitor import Line
from shardctl.assess.refusals import Refusals

SAMPLED_MAX: Final = 4096
"""The size of each of two samples: single-key requests, and those that can have several keys."""
KEYS_MAX: Final = 32
KEY_BYTES_MAX: Final = 256
CLIENTS_MAX: Final = 10_000
UNSUPPORTED_MAX: Final = 100
STORED_KEYS: Final = 512
LARGE_BYTES: Final = 32 << 10
PIPELINED_SECONDS: Final = 15e-6
"""Commands from one client that are at most this far apart count as pipelined."""
PAUSE_SECONDS: Final = 60.0
"""A longer gap between timestamps, or a backward jump, marks the start of another capture."""

# Estimated execution times on a shard, in microseconds.
REQUEST_US: Final = 1.3
COMMAND_US: Final = 0.5
KEY_US: Final = 0.15
SCRIPT_US: Final = 3.0

SCRIPT_CLIENT: Final = "lua"
SUBCOMMAND: Final = re.compile(r'"[^"]*"\s+"([A-Za-z_-]{1,32})"')


@dataclass(slots=True)
class Draft:
    """A sampled request that is being assembled from its MONITOR lines."""

    is_exec: bool = False
    is_watched: bool = False
    commands: dict[str, Command] = field(default_factory=dict)
    wide: dict[str, Command] = field(default_factory=dict)  # those that had several keys
    keys: dict[bytes, None] = field(default_factory=dict)
    count: int = 0
    microseconds: float = REQUEST_US
    has_patterns: bool = False  # SORT BY or GET, whose keys can be anywhere

    def add(self, command: Command, line: Line) -> None:
        arguments = line.arguments()
        keys = _keys(command, arguments)
        self.commands[command.name] = command
        self.count += 1
        self.microseconds += COMMAND_US + KEY_US * len(keys) + SCRIPT_US * _is_script(command)
        self.use(keys)
        if any(spec.first == 0 for spec in command.keys):  # patterns name keys, as in SORT
            self.has_patterns |= any(b"*" in word for word in arguments[2:])
        if len(keys) > 1 or self.has_patterns:
            self.wide[command.name] = command

    def use(self, keys: list[bytes]) -> None:
        for key in keys:
            if len(self.keys) < KEYS_MAX:
                self.keys[key] = None

    def request(self, weight: int) -> Request:
        used = self.commands.values()
        everywhere = self.has_patterns or needs_every_shard(used)
        kind = kind_of(used, self.wide.values(), is_exec=self.is_exec)
        request = Request(kind, tuple(self.keys), self.count, self.microseconds, weight, everywhere)
        return request._replace(is_watched=self.is_watched)


class Reservoir:
    """A uniform random sample of up to SAMPLED_MAX requests (reservoir sampling)."""

    def __init__(self) -> None:
        self._rng = random.Random(0)  # the same file gives the same report
        self._drafts: list[Draft] = []
        self.seen = 0

    def admit(self) -> Draft | None:
        """Count a request. If it is sampled, return an empty Draft to fill in, otherwise None."""
        self.seen += 1
        if self.seen <= SAMPLED_MAX:
            self._drafts.append(Draft())
            return self._drafts[-1]
        if (at := int(self._rng.random() * self.seen)) < SAMPLED_MAX:
            self._drafts[at] = Draft()
            return self._drafts[at]
        return None

    def requests(self) -> list[Request]:
        """Return the sampled requests, each weighted by how many requests it stands for.

        The weights add up to `self.seen`, the total number of requests.
        """
        weight, extra = divmod(self.seen, max(len(self._drafts), 1))
        return [draft.request(weight + (at < extra)) for at, draft in enumerate(self._drafts)]


@dataclass(slots=True)
class Client:
    # MULTIs without an EXEC yet. Above 1 only for a Unix socket, whose clients share one name.
    open_blocks: int = 0
    block: Draft | None = None
    watched: list[bytes] = field(default_factory=list)


class Profile:
    """Traffic statistics of a MONITOR capture. Call `add` for each line, in order."""

    def __init__(self, table: CommandTable) -> None:
        self._table = {one.name: one for one in table if F.INTERNAL not in one.flags}
        self._is_compound = {
            name: _is_script(one) or has_several(one.keys) for name, one in self._table.items()
        }
        self._refusals = Refusals(table)
        self._simple, self._compound = Reservoir(), Reservoir()
        self._clients: dict[str, Client] = {}
        self._last: Line | None = None
        self._script: Draft | None = None  # the request that "lua" lines belong to
        self.commands = self.round_trips = self.publishes = self.large = 0
        self.seconds = 0.0
        self.has_appends = False  # to time series
        self.unsupported: Counter[str] = Counter()

    @property
    def requests(self) -> int:
        return self._simple.seen + self._compound.seen

    @property
    def clients(self) -> int:
        """The number of connections seen, up to CLIENTS_MAX.

        0 if any client used a Unix socket, because MONITOR does not tell those clients apart.
        """
        return 0 if any(map(_is_shared, self._clients)) else len(self._clients)

    def add(self, line: Line) -> None:
        self._count(line)
        command = self._command(line)
        if line.client == SCRIPT_CLIENT:
            draft = self._script
        else:
            draft = self._request(line, command)
            is_script = command is not None and _is_script(command)
            self._script = draft if is_script else None
        if draft is not None and command is not None:
            draft.add(command, line)

    def add_index(self, command: list[str]) -> None:
        """Check the FT.CREATE command of an index that exists already."""
        args = [word.encode(errors="surrogateescape") for word in command]
        if reason := self._refusals.of_command(self._table["FT.CREATE"], args):
            self._count_unsupported(f"FT.CREATE: {reason}")

    def sample(self) -> Sample:
        """Return the sampled requests and keys as input for the `shards auto` policy.

        MONITOR does not show which keys are stored, so the accessed keys stand in for them.
        """
        requests = self._simple.requests() + self._compound.requests()
        weights: dict[bytes, int] = {}
        for request in requests:
            weights |= dict.fromkeys(request.keys, request.weight)
        keys = list(weights)
        if keys:
            keys = random.Random(0).choices(keys, list(weights.values()), k=STORED_KEYS)
        return Sample(requests, [(key, 1) for key in keys])

    def _count(self, line: Line) -> None:
        last = self._last or line
        gap = line.time - last.time
        self.seconds += gap if -PIPELINED_SECONDS < gap < PAUSE_SECONDS else 0
        self.commands += 1
        self.publishes += line.name in ("PUBLISH", "SPUBLISH")
        self.has_appends |= line.name in ("TS.ADD", "TS.MADD", "TS.INCRBY", "TS.DECRBY")
        self.large += line.size >= LARGE_BYTES
        if line.client == SCRIPT_CLIENT:
            line = line._replace(client=last.client)
        elif last is line or line.client != last.client or gap > PIPELINED_SECONDS:
            self.round_trips += 1
        self._last = line

    def _command(self, line: Line) -> Command | None:
        name = line.name
        command = self._table.get(name)
        if command and command.subcommands and (word := SUBCOMMAND.match(line.escaped)):
            name += f" {word[1].upper()}"
            command = self._table.get(name.replace(" ", "|"))
        if command is None:
            self._count_unsupported(name)
        elif reason := self._refusals.of_line(command, line):
            self._count_unsupported(f"{name}: {reason}")
        return command

    def _count_unsupported(self, name: str) -> None:
        if len(self.unsupported) < UNSUPPORTED_MAX or name in self.unsupported:
            self.unsupported[name] += 1

    def _request(self, line: Line, command: Command | None) -> Draft | None:
        """Return the sampled request to which `line` must be added, or None.

        None means that the request is not in the sample, or that the line only controls a
        transaction, as MULTI and WATCH do.
        """
        client = self._client(line.client)
        if line.name == "MULTI":
            # An earlier EXEC can be missing: its line was malformed, or the client port was reused.
            client.open_blocks = client.open_blocks + 1 if _is_shared(line.client) else 1
            if client.open_blocks == 1:
                self._open_block(client)
        elif line.name == "RESET":
            self._clients[line.client] = Client()
        elif client.open_blocks and line.name in ("EXEC", "DISCARD"):
            if line.name == "DISCARD" and client.block is not None:
                client.block.keys.clear()
            client.open_blocks -= 1
            if client.open_blocks:
                self._open_block(client)
        elif client.open_blocks:
            return client.block
        elif line.name in ("WATCH", "UNWATCH") and command is not None:
            self._simple.admit()  # count the request; watched keys are added to the next MULTI
            keys = _keys(command, line.arguments())
            client.watched = [*client.watched, *keys][:KEYS_MAX] if keys else []
        else:
            is_compound = command is not None and self._is_compound[command.name]
            return (self._compound if is_compound else self._simple).admit()
        return None

    def _open_block(self, client: Client) -> None:
        client.block = self._compound.admit()
        if client.block is not None:
            client.block.is_exec, client.block.is_watched = True, bool(client.watched)
            client.block.use(client.watched)
        client.watched = []

    def _client(self, name: str) -> Client:
        """Return the state of the client `name`, creating it if needed.

        At most CLIENTS_MAX clients are kept; the least recently seen one is dropped.
        """
        known = self._clients.pop(name, None)
        client = self._clients[name] = known or Client()
        if len(self._clients) > CLIENTS_MAX:
            del self._clients[next(iter(self._clients))]
        return client


def _is_shared(client: str) -> bool:
    return client.startswith("unix:")


def _is_script(command: Command) -> bool:
    return command.script is not None


def _keys(command: Command, arguments: list[bytes]) -> list[bytes]:
    if len(arguments) < abs(command.arity):  # a truncated line, or a command that Redis refused
        arguments = arguments + [b""] * (abs(command.arity) - len(arguments))
    positions = key_positions(command, arguments) or ()
    return [arguments[at][:KEY_BYTES_MAX] for at, _ in positions if arguments[at]]
