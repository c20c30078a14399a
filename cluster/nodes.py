"""Reads and writes nodes.conf for the cluster mode in which each shard is a cluster node.

The file lets the nodes keep their IDs across restarts. It is named by `cluster-config-file`, and
has redis-server's format, with one line per shard in shard order:

    <id> :<port>@<bus port>,,shard-id=<id> master - 0 0 <epoch> connected <first>-<last> ...
        [<first>-<last>] ...        slots that this node owns but has dropped (DELSLOTS)
        [<slot>->-<id>] ...         a slot migrating to that node; -<- for one being imported
        [goes]                      the node to remove if the server starts with one shard fewer
    vars currentEpoch <epoch> lastVoteEpoch 0

A node's ports are the server's ports plus an offset, which is normally the line number, counting
from 1. Any other offset follows the shard ID, as `,port-offset=<n>`.

Startup ignores the ports and slot owners in the file. It reads back only:

- The node IDs, shard IDs and port offsets, which go to the shards in line order.
- The migrating and importing slots, which explain why a node has keys in slots that it does not
  own. While there are any, a server with an AOF cannot change its shard count or cluster mode.
- The dropped slots, which stay dropped if the node still owns them.
- The [goes] mark.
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
"""Marks the `vars` line of a `cluster-member server` file. Redis skips unknown variables."""

State = Sequence[int]
"""A migrating or importing slot, as (node, slot, peer node, 1 if migrating or 0 if importing).

See router/control/topology/shard_ports/open_slots.py.
"""


@dataclass(frozen=True, slots=True)
class Identity:
    """The attributes that identify a node across restarts."""

    id: str  # 40 hex digits
    shard_id: str
    port_offset: int  # added to the server's ports to get the node's


def resized(identities: Sequence[Identity], size: int, going: int | None = None) -> list[Identity]:
    """Return the node identities for `size` shards, by adding or dropping nodes at the end.

    When exactly one node is dropped, `going` may give its index. The last node then fills the gap.
    For example, [A, B, C, D] with `size=3` and `going=1` becomes [A, D, C].
    """
    found = list(identities[:size])
    if going is not None and size == len(identities) - 1 > going:
        found[going] = identities[-1]
    taken = {one.port_offset for one in found}
    # A new node gets the lowest unused port offset.
    free = (offset for offset in count(1) if offset not in taken)
    while len(found) < size:
        found.append(Identity(secrets.token_hex(20), secrets.token_hex(20), next(free)))
    return found


def read_port_offsets(path: str, size: int) -> list[int]:
    """Return how far each node's port will be from the server's port, with `size` shards.

    The offsets are those that `NodesFile.open` will assign, given the nodes file at `path`. An
    unreadable or invalid file counts as empty.
    """
    try:
        text = Path(path).read_text("utf-8", "replace")
        identities = parse(text)
    except OSError, NodesFileError:  # `NodesFile.open` reports the error
        text, identities = "", []
    return [one.port_offset for one in resized(identities, size, parse_going(text, identities))]


def parse(text: str) -> list[Identity]:
    """Return the node identities in a nodes file, in line order. Raises NodesFileError."""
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
    """Return the migrating and importing slots in `text`, the contents of nodes.conf.

    Nodes are given by their index in `identities`. For example, (0, 42, 3, 1) means that node 0 is
    migrating slot 42 to node 3, and (3, 42, 0, 0) that node 3 is importing it from node 0.
    """
    numbers = {identity.id: number for number, identity in enumerate(identities)}
    return [
        (numbers[line[:40]], int(slot), numbers[peer], int(direction == ">"))
        for line in text.splitlines()
        if line[:40] in numbers
        for slot, direction, peer in OPEN_SLOT.findall(line)
        if peer in numbers
    ]


def parse_dropped(text: str, identities: Sequence[Identity]) -> dict[int, int]:
    """Return the slots that the nodes file `text` lists as dropped by CLUSTER DELSLOTS.

    Each slot maps to the index in `identities` of the node that dropped it.
    """
    numbers = {identity.id: number for number, identity in enumerate(identities)}
    return {
        slot: numbers[line[:40]]
        for line in text.splitlines()
        if line[:40] in numbers
        for first, last in DROPPED.findall(line)
        for slot in range(int(first), min(int(last) + 1, SLOTS))
    }


def parse_going(text: str, identities: Sequence[Identity]) -> int | None:
    """Return the index of the node that nodes.conf marks for removal, or None.

    `text` is the file's contents, and the index refers to `identities`.
    """
    going = {line[:40] for line in text.splitlines() if GOES in line.split()}
    return next((place for place, one in enumerate(identities) if one.id in going), None)


def require_closed(path: str) -> None:
    """Raise NodesFileError if the nodes file at `path` shows an unfinished slot migration.

    A missing or invalid file is not an error here.
    """
    try:
        text = Path(path).read_text("utf-8", "replace")
        is_open = bool(parse_open(text, parse(text)))
    except OSError, NodesFileError:
        return
    if is_open:
        raise NodesFileError(
            "a slot migration is unfinished: start with cluster-enabled yes and finish it first"
        )


def render(
    identities: Sequence[Identity],
    ports: Sequence[tuple[int, int]],  # each node's (port, bus port)
    slots: Slots,
    open_slots: Iterable[State],  # the migrating and importing slots
    dropped: Mapping[int, int],  # slot removed by DELSLOTS -> the node that had it
    going: int | None = None,  # the node marked for removal
) -> str:
    """Return the text of nodes.conf, with a line for each node in `identities`.

    The other arguments refer to a node by its index in `identities`.
    """
    owners = owners_of(slots)
    for slot, node in dropped.items():
        if owners[slot] == node:
            owners[slot] = ~node  # splits dropped slots into separate ranges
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
    """A running server's nodes.conf, which is saved whenever what startup reads back changes.

    Each save replaces the file atomically. The file stays locked from `open` until `close`, because
    two servers that shared it would have the same node IDs.
    """

    def __init__(self, path: str) -> None:
        self.path = Path(path)
        self.open_slots: Sequence[State] = []
        self.dropped: dict[int, int] = {}  # slot -> the node that dropped it
        self.going: int | None = None  # the node marked for removal; None: the last one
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
        """Lock and load the file, and return each shard's node identity. Raises NodesFileError.

        The file is then saved with the given `ports` and `slots`, as in `resize`. Pass
        `logged=True` if the server may have an AOF. It is then an error to change the shard count
        while a slot migration is unfinished.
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
                self.open_slots = []  # a snapshot's keys are redistributed on load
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
        """Add or remove nodes until there are `len(ports)`, and save the file. Raises OSError.

        `ports` has each node's (port, bus port), and `slots` has the slot owners. Nodes are added
        or removed at the end, unless `let_go` has chosen the one to remove.
        """
        self.identities = resized(self.identities, len(ports), self.going)
        self.going = None
        self.ports = ports
        self.save(slots, self.open_slots, self.dropped)

    def let_go(self, place: int | None, slots: Slots) -> None:
        """Mark the node at index `place` for removal, and save the file. Raises OSError.

        That node is removed when the shard count next drops by one, even if that happens at a
        restart. Pass None to clear the mark. `slots` has the slot owners to save.
        """
        self.going = place
        self.save(slots, self.open_slots, self.dropped)

    def save(self, slots: Slots, open_slots: Sequence[State], dropped: dict[int, int]) -> None:
        """Write the slot owners and unfinished migrations to the nodes file. Raises OSError.

        `dropped` is saved too. It maps each slot removed by CLUSTER DELSLOTS to the node that had
        it.
        """
        identities, ports = self.identities, self.ports
        self._file.replace(render(identities, ports, slots, open_slots, dropped, self.going))
        self.open_slots, self.dropped = open_slots, dropped

    def close(self) -> None:
        """Release the file and its lock. O(1)."""
        self._file.close()
