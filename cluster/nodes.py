"""The identities of the nodes, and the file that keeps them over a restart.

The file (`cluster-config-file` in `dir`) has the form of redis-server's nodes.conf, with one line
for each shard in the order of the shards, since all nodes are one server:

    <id> :<port>@<bus port>,,shard-id=<id> master - 0 0 <epoch> connected <first>-<last> ...
        [<first>-<last>] ...        slots that are this node's, and that it has dropped
        [<slot>->-<id>] ...         an open slot whose keys move to that node, or -<- from there
        [goes]                      with one shard less it is this node that has gone
    vars currentEpoch <epoch> lastVoteEpoch 0

Promises
1. It is replaced atomically: written beside, synced, renamed. A crash leaves the old or the new.
2. It is locked while the server runs: two servers with one file would be two nodes with one id.
3. What it says about ports and owners is for the reader; ids and shard ids are read back, by order.
   So is `,port-offset=<n>` after the shard id, which a node has if that is not its line's number.
   With more shards than lines, new ids are made; a line too many is dropped: the last one, which
   takes the place of the node that goes.
4. Open slots are read back, too: keys of slots that are not a node's own are there because of them.
   So while there are any, a server with logs keeps its number of shards, and cluster mode.
5. What a node has dropped is read back, and holds for slots that are still its own.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Final

from cluster.locked_file import LockedFile, NodesFileError
from cluster.slot_map import Slots, owners_of, ranges_of
from protocol.slots import SLOTS

ID: Final = re.compile(r"[0-9a-f]{40}")
SHARD_ID: Final = re.compile(r",shard-id=([0-9a-f]{40})(?:,|$)")
PORT_OFFSET: Final = re.compile(r",port-offset=([1-9]\d{0,4})(?:,|$)")
OPEN_SLOT: Final = re.compile(r"\[(\d{1,5})-([<>])-([0-9a-f]{40})\]")
DROPPED: Final = re.compile(r"\[(\d{1,5})-(\d{1,5})\]")
GOES: Final = "[goes]"
SERVER_MARK: Final = "clusterMember server"
"""In the `vars` line of the other cluster mode's file. Redis skips unknown variables."""

State = Sequence[int]
"""Of an open slot at a node: see router/control/topology/open_slots.py."""


@dataclass(frozen=True, slots=True)
class Identity:
    """What makes a node the same node after a restart."""

    id: str  # 40 hex digits
    shard_id: str
    port_offset: int  # of its ports from the server's


def resized(identities: Sequence[Identity], size: int, going: int | None = None) -> list[Identity]:
    """So many nodes. The last one replaces the one that goes; new ones get the first free ports."""
    found = list(identities[:size])
    if going is not None and size == len(identities) - 1 > going:
        found[going] = identities[-1]
    taken = {one.port_offset for one in found}
    free = (offset for offset in count(1) if offset not in taken)
    while len(found) < size:
        found.append(Identity(secrets.token_hex(20), secrets.token_hex(20), next(free)))
    return found


def read_port_offsets(path: str, size: int) -> list[int]:
    """Those that `NodesFile.open` will assign. It also reports what is wrong with the file."""
    try:
        text = Path(path).read_text("utf-8", "replace")
        identities = parse(text)
    except (OSError, NodesFileError):
        text, identities = "", []
    return [one.port_offset for one in resized(identities, size, parse_going(text, identities))]


def parse(text: str) -> list[Identity]:
    """The identities in a nodes file, in their order. Raises NodesFileError."""
    if SERVER_MARK in text:
        raise NodesFileError("it was written with 'cluster-member server'; set that, or remove it")
    found: list[Identity] = []
    for line in text.splitlines():
        words = line.split()
        if not words or words[0] == "vars":
            continue
        if len(words) < 8 or not ID.fullmatch(words[0]):
            raise NodesFileError(f"invalid node entry: {line[:200]!r}")
        shard = SHARD_ID.search(words[1])
        shard_id = shard[1] if shard else secrets.token_hex(20)
        offset = PORT_OFFSET.search(words[1])
        found.append(Identity(words[0], shard_id, int(offset[1]) if offset else len(found) + 1))
    if len({identity.port_offset for identity in found}) < len(found):
        raise NodesFileError("duplicate port-offset")
    if len({identity.id for identity in found}) < len(found):
        raise NodesFileError("duplicate node ID")
    return found


def parse_open(text: str, identities: Sequence[Identity]) -> list[State]:
    """The open slots in a nodes file, as far as these nodes are concerned."""
    numbers = {identity.id: number for number, identity in enumerate(identities)}
    return [
        (numbers[line[:40]], int(slot), numbers[peer], int(direction == ">"))
        for line in text.splitlines()
        if line[:40] in numbers
        for slot, direction, peer in OPEN_SLOT.findall(line)
        if peer in numbers
    ]


def parse_dropped(text: str, identities: Sequence[Identity]) -> dict[int, int]:
    """The slots in a nodes file that a node has dropped, with that node."""
    numbers = {identity.id: number for number, identity in enumerate(identities)}
    return {
        slot: numbers[line[:40]]
        for line in text.splitlines()
        if line[:40] in numbers
        for first, last in DROPPED.findall(line)
        for slot in range(int(first), min(int(last) + 1, SLOTS))
    }


def parse_going(text: str, identities: Sequence[Identity]) -> int | None:
    """The node in a nodes file that goes when there is one less; None: the last one."""
    going = {line[:40] for line in text.splitlines() if GOES in line.split()}
    return next((place for place, one in enumerate(identities) if one.id in going), None)


def require_closed(path: str) -> None:
    """Raises NodesFileError if the file, which may be missing or another's, has open slots."""
    try:
        text = Path(path).read_text("utf-8", "replace")
        is_open = bool(parse_open(text, parse(text)))
    except (OSError, NodesFileError):
        return
    if is_open:
        raise NodesFileError(
            "a slot migration is unfinished: start with cluster-enabled yes and finish it first"
        )


def render(
    identities: Sequence[Identity],
    ports: Sequence[tuple[int, int]],
    slots: Slots,
    open_slots: Iterable[State],
    dropped: Mapping[int, int],
    going: int | None = None,
) -> str:
    """The text of the file: (port, bus port) of each node, (first, last, node) of each range."""
    owners = owners_of(slots)
    for slot, node in dropped.items():
        if owners[slot] == node:
            owners[slot] = ~node  # a range of its own, which is no node's
    ranges = ranges_of(owners)
    states: dict[int, list[str]] = {}
    for node, slot, peer, gives in open_slots:
        state = f"[{slot}-{'>' if gives else '<'}-{identities[peer].id}]"
        states.setdefault(node, []).append(state)
    lines = []
    for index, (identity, (port, bus_port)) in enumerate(zip(identities, ports, strict=True)):
        words = [
            identity.id,
            f":{port}@{bus_port},,shard-id={identity.shard_id}"
            + (f",port-offset={identity.port_offset}" if identity.port_offset != index + 1 else ""),
            *("master", "-", "0", "0", str(index + 1), "connected"),
            *(f"{first}-{last}" for first, last, owner in ranges if owner == index),
            *(f"[{first}-{last}]" for first, last, owner in ranges if owner == ~index),
            *states.get(index, ()),
            *([GOES] if index == going else ()),
        ]
        lines.append(" ".join(words))
    lines.append(f"vars currentEpoch {len(identities)} lastVoteEpoch 0")
    return "".join(f"{line}\n" for line in lines)


class NodesFile:
    """The nodes file of a running server: read and written at the start, locked until `close`."""

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.open_slots: Sequence[State] = []
        self.dropped: dict[int, int] = {}  # slots, and who has dropped them
        self.going: int | None = None  # who goes when there is one node less; None: the last one
        self.ports: Sequence[tuple[int, int]] = ()
        self.identities: list[Identity] = []
        self._file = LockedFile(self.path)

    def open(
        self,
        ports: Sequence[tuple[int, int]],
        slots: Slots,
        *,
        logged: bool = False,
    ) -> list[Identity]:
        """The identities of so many nodes as there are ports. Raises NodesFileError.

        logged: there may be append-only files.
        """
        try:
            text = self._file.open()
            identities = parse(text)
            self.open_slots = parse_open(text, identities)
            self.dropped = parse_dropped(text, identities)
            if self.open_slots and len(identities) != len(ports):
                if logged:
                    known = len(identities)
                    raise NodesFileError(
                        f"a slot migration is unfinished: start with {known} shards and finish it "
                        "first"
                    )
                self.open_slots = []  # a snapshot's keys are dealt out anew
            self.identities = identities
            self.going = parse_going(text, identities)
            self.resize(ports, slots)
        except OSError as error:
            self.close()
            raise NodesFileError(error.strerror or str(error)) from None
        except NodesFileError:
            self.close()
            raise
        return self.identities

    def resize(self, ports: Sequence[tuple[int, int]], slots: Slots) -> None:
        """Have a node for each port: the last ones go, or are new. Raises OSError.

        If one goes that has been chosen (`let_go`), the last one gets its place.
        """
        self.identities = resized(self.identities, len(ports), self.going)
        self.going = None
        self.ports = ports
        self.save(slots, self.open_slots, self.dropped)

    def let_go(self, place: int | None, slots: Slots) -> None:
        """The node there is about to go, even if the server dies now; None: it stays after all.

        Raises OSError.
        """
        self.going = place
        self.save(slots, self.open_slots, self.dropped)

    def save(self, slots: Slots, open_slots: Sequence[State], dropped: dict[int, int]) -> None:
        """Keep whose the slots are, which are open, and who has dropped some. Raises OSError."""
        identities, ports = self.identities, self.ports
        self._file.replace(render(identities, ports, slots, open_slots, dropped, self.going))
        self.open_slots, self.dropped = open_slots, dropped

    def close(self) -> None:
        """Let the file go. O(1)."""
        self._file.close()
