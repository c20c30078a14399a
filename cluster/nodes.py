"""Keeps the node IDs of the shards in a file, for the cluster mode in which each shard is a node.

The file (`cluster-config-file` in `dir`) has the format of redis-server's nodes.conf. All nodes
belong to one server, so it has one line per shard, in shard order:

    <id> :<port>@<bus port>,,shard-id=<id> master - 0 0 <epoch> connected <first>-<last> ...
        [<first>-<last>] ...        slots that this node owns but has dropped (DELSLOTS)
        [<slot>->-<id>] ...         a slot migrating to that node; -<- for one being imported
        [goes]                      the node to remove if the server starts with one shard fewer
    vars currentEpoch <epoch> lastVoteEpoch 0

A node's ports are the server's ports plus the node's port offset. The offset is normally the line
number, counting from 1. Otherwise `,port-offset=<n>` follows the shard ID.

Guarantees
1. The file is replaced atomically (write, fsync, rename), so a crash leaves the old or the new one.
2. It is locked while the server runs, because two servers sharing it would have the same node IDs.
3. Ports and slot owners are written but not read back. Node IDs, shard IDs and port offsets are
   read back, and given to the shards in line order. Extra shards get new IDs. If there is one line
   too many, the node marked [goes] is removed, and the last node takes its place.
4. Migrating and importing slots are read back, because they explain keys in slots that a node does
   not own. While any exist, a server with an AOF cannot change its shard count or cluster mode.
5. Dropped slots are read back, and stay dropped if the node still owns them.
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
    """Return the shards' cluster node identities (IDs and ports) after a resize to `size` shards.

    Identities are normally added or dropped at the end. When exactly one is dropped, `going` may
    choose it by index, and the last identity fills the gap. For example, [A, B, C, D] with
    `going=1` becomes [A, D, C].

    A node's ports are the server's ports plus an offset. A new node gets the lowest unused offset.
    """
    found = list(identities[:size])
    if going is not None and size == len(identities) - 1 > going:
        found[going] = identities[-1]
    taken = {one.port_offset for one in found}
    free = (offset for offset in count(1) if offset not in taken)
    while len(found) < size:
        found.append(Identity(secrets.token_hex(20), secrets.token_hex(20), next(free)))
    return found


def read_port_offsets(path: str, size: int) -> list[int]:
    """Return the port offset that `NodesFile.open` will assign to each of `size` nodes.

    A node's ports are the server's ports plus its offset. If the nodes file at `path` is unreadable
    or invalid, it counts as empty here; `NodesFile.open` reports the error.
    """
    try:
        text = Path(path).read_text("utf-8", "replace")
        identities = parse(text)
    except (OSError, NodesFileError):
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
    """Parse the text of nodes.conf, and return the slots that are migrating or importing.

    Each item is (node, slot, peer, migrating), where `node` and `peer` are indexes into
    `identities`. `migrating` is 1 if `node` sends the slot to `peer`, and 0 if it imports the slot
    from `peer`.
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
    """Return the index in `identities` of the node that the nodes file marks for removal.

    `text` is the file's contents. Return None if no node is marked. In that case, reducing the
    shard count removes the last node.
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
    """Return the text of the nodes file, in the format of Redis's nodes.conf.

    `ports` has each node's (port, bus port). `slots` has each slot range's (first, last, node).
    `open_slots` lists the migrating and importing slots. `dropped` maps each slot removed by
    DELSLOTS to the node that had it. `going` is the index of the node marked for removal, or None.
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
    """A running server's nodes.conf, which stays locked from `open` until `close`.

    It is loaded and rewritten at startup, and saved again when the nodes or slots change.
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
        """Lock and load the nodes file, update it, and return the identity of each node.

        Each shard is one node. `ports` lists each node's (port, bus port), and `slots` lists the
        slot ranges as (first, last, node). The file is updated to match both.

        Pass `logged=True` if an AOF may exist. In that case, the shard count must not differ from
        the file's while a slot migration is unfinished. Raises NodesFileError.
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
        """Change the number of nodes to `len(ports)`, and save the file. Raises OSError.

        `ports` has each node's (port, bus port), and `slots` has the slot owners to save.

        Nodes are normally added or removed at the end of the list. But when the count drops by one,
        a node that was marked for removal (see `let_go`) is removed instead. The last node then
        takes its index.
        """
        self.identities = resized(self.identities, len(ports), self.going)
        self.going = None
        self.ports = ports
        self.save(slots, self.open_slots, self.dropped)

    def let_go(self, place: int | None, slots: Slots) -> None:
        """Record in the nodes file which node is about to be removed. Raises OSError.

        `place` is the node's index, or None to cancel. `slots` has the slot owners to write to the
        file. The record lets a server that restarts with one shard fewer finish the removal.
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
