"""Compares a backup with the server, and decides which keys `shardctl undo` must write.

Nothing here writes to the server, except `read_counters` when called with `advance`.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from protocol.glob import match
from protocol.settings.words import bytes_of, text_of
from shardctl.backup.values import SERIES, SPLIT_BYTES, Command, Values
from shardctl.common.client import Client, ServerError, checked
from shardctl.undo.renumbering import COUNT, Renumbering, counter_value

BATCH_KEYS_MAX: Final = 1000
BATCH_BYTES_MAX: Final = 2 << 20
COMPARED_BYTES_MAX: Final = 64 << 20
"""A larger key counts as a conflict without being compared, because DUMP would stall its shard."""
KEY_OVERHEAD_BYTES: Final = 32
WRITE_ORDER: Final = {b"set": 1, b"zset": 2, b"stream": 3, b"list": 4}
"""The order in which types are written, with unlisted types first.

If the keys cannot be restored atomically, a queue then appears after the keys that it refers to.
"""


class UndoError(Exception):
    """The undo cannot continue. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Policy:
    mode: Literal["keep", "overwrite", "merge"] = "keep"
    prefix: bytes = b""  # if set, a backup value that loses a conflict is restored as prefix + key
    patterns: tuple[bytes, ...] = ()
    counters: tuple[bytes, ...] = ()
    again: bool = False  # ignore what earlier runs have restored


@dataclass(slots=True)
class Transfer:
    """The keys to restore from one database of the backup into one database of the server."""

    values: Values
    target: int
    renumberings: list[Renumbering] = field(default_factory=list)
    keys: list[bytes] = field(default_factory=list)  # the keys to write, in order
    conflicts: list[bytes] = field(default_factory=list)
    counters: list[bytes] = field(default_factory=list)  # conflicts where both values are integers
    renamed: dict[bytes, bytes] = field(default_factory=dict)
    kept: list[bytes] = field(default_factory=list)  # the conflicts that are not written
    equal: list[bytes] = field(default_factory=list)
    expired: int = 0
    existing: int = 0  # the number of keys in the target database
    replaced: dict[bytes, int] = field(default_factory=dict)  # sizes of the values to overwrite
    left_out: int = 0  # evictable keys for which the server has no room
    resolved: set[bytes] = field(default_factory=set)  # by earlier runs (see receipts.py)
    spent: set[bytes] = field(default_factory=set)  # restored in part, so never to be added again
    earlier: int = 0  # how many of the wanted keys are in `resolved`

    def renumber(self, ids: Renumbering) -> None:
        """Use new IDs from now on, also for the keys that an earlier run gave their old ones."""
        others = [one for one in self.renumberings if one.counter != ids.counter]
        is_repeated = len(others) < len(self.renumberings) or ids.counter in self.resolved
        self.renumberings = [*others, ids]
        if is_repeated:  # by --again, which leaves the keys of earlier runs resolved
            return
        self.spent |= self.resolved & ids.collections
        self.resolved = {key for key in self.resolved - ids.collections if ids.name(key) == key}

    def name(self, key: bytes) -> bytes:
        for one in self.renumberings:
            if (name := one.name(key)) != key:
                break
        else:
            name = key
        return self.renamed.get(key, name)

    def rank(self, key: bytes) -> int:
        return WRITE_ORDER.get(self.values.type(key), 0)

    def rewriter(self, key: bytes) -> Renumbering | None:
        return next((one for one in self.renumberings if key in one.collections), None)

    def commands(self, key: bytes) -> Iterator[Command]:
        return (self.rewriter(key) or self.values).commands(key, self.name(key))

    def leave_out(self, keys: set[bytes]) -> None:
        """Remove `keys`, which were to be written, from the plan."""
        self.left_out += len(keys)
        self.keys = [key for key in self.keys if key not in keys]
        self.conflicts = [key for key in self.conflicts if key not in keys]
        self.renamed = {key: name for key, name in self.renamed.items() if key not in keys}
        self.replaced = {key: size for key, size in self.replaced.items() if key not in keys}

    def memory(self, key: bytes) -> int:
        return self.values.memory(key) + KEY_OVERHEAD_BYTES


def batched(keys: Iterable[bytes], count: int = BATCH_KEYS_MAX) -> Iterator[list[bytes]]:
    return map(list, itertools.batched(keys, count, strict=False))


def scan(client: Client) -> Iterator[list[bytes]]:
    """Yield the keys of the selected database in batches, using SCAN."""
    for _, names in client.scan_pages("COUNT", str(BATCH_KEYS_MAX)):
        yield list(map(bytes_of, names))


def read_counters(
    client: Client, transfer: Transfer, policy: Policy, *, advance: bool
) -> list[Renumbering]:
    """Return a `Renumbering` for each ID counter, such as `jobs:id`, that --renumber names.

    Counters are skipped if the backup lacks them, or if an earlier run has chosen their new IDs.
    With `advance`, also increase the server's counters to reserve new IDs for the restored keys.
    """
    client.call("SELECT", str(transfer.target))
    values, found, known = transfer.values, [], {one.counter for one in transfer.renumberings}
    for counter in policy.counters:
        if counter in known or (count := counter_value(values, counter)) is None:
            continue
        if counter in transfer.resolved:
            raise UndoError(
                f"an earlier run has restored {text_of(counter)!r} and its keys with their old "
                "IDs. Leave out --renumber, or use --into-db"
            )
        issued = client.call("GET", counter) or "0"
        if not COUNT.fullmatch(bytes_of(issued)):
            raise UndoError(f"{text_of(counter)!r} is not a counter on the server")
        if advance:  # doing this twice is harmless: it only leaves some IDs unused
            issued = client.call("INCRBY", counter, str(count)) - count
        found.append(Renumbering(values, counter, int(issued)))
    return found


def compare(client: Client, transfer: Transfer, policy: Policy) -> None:
    """Compare a database in the backup with one on the server, and decide which keys to restore.

    `transfer` names the two databases, and receives the result. It must not have been compared
    before. O(keys in the backup + size of the values that exist on both sides)
    """
    values = transfer.values
    client.call("SELECT", str(transfer.target))
    transfer.existing, now_ms = client.call("DBSIZE"), int(client.call("TIME")[0]) * 1000
    wanted, advanced = [], {one.counter for one in transfer.renumberings}
    for key in values.keyspace.keys(values.database):
        if policy.patterns and not any(match(one, key) for one in policy.patterns):
            continue
        if key in transfer.resolved:
            transfer.earlier += 1
        elif key in advanced:  # it already counts the backup's IDs
            transfer.equal.append(key)
        elif 0 < values.deadline_ms(key) <= now_ms:
            transfer.expired += 1
        else:
            wanted.append(key)
    candidates = wanted
    if transfer.existing < len(wanted):
        existing = {name for names in scan(client) for name in names}
        candidates = [key for key in wanted if transfer.name(key) in existing]
    skipped = set()
    for key, size, is_equal in _existing(client, transfer, candidates, policy):
        if is_equal:
            transfer.equal.append(key)
            skipped.add(key)
        else:
            transfer.conflicts.append(key)
            if policy.mode == "overwrite":
                transfer.replaced[key] = size
    spent = set() if policy.mode == "overwrite" else transfer.spent.intersection(wanted) - skipped
    transfer.conflicts = sorted(spent.union(transfer.conflicts))
    transfer.counters = _counters(client, transfer)
    losers = transfer.conflicts if policy.mode == "keep" else sorted(spent)
    if policy.prefix:
        transfer.renamed = {key: policy.prefix + key for key in losers}
        for key, _, is_equal in _existing(client, transfer, losers, policy):
            if not is_equal:
                raise _taken(transfer.name(key))
            skipped.add(key)
    else:
        transfer.kept = losers
        skipped.update(losers)
    transfer.keys = [key for key in wanted if key not in skipped]
    transfer.keys.sort(key=transfer.rank)
    for key in transfer.keys if transfer.renamed else ():
        if key.startswith(policy.prefix) and key.removeprefix(policy.prefix) in transfer.renamed:
            raise _taken(key)


def still_differing(
    client: Client,
    transfer: Transfer,
    names: list[bytes],
    policy: Policy,
    is_evictable: Callable[[bytes], bool],
) -> list[bytes]:
    """Return the `names` that lack the backup's value after a commit has found them in conflict.

    Those that were written only since the plan may have that value, or have been evicted again.
    """
    if not names:
        return []
    client.call("SELECT", str(transfer.target))
    new = set(names).intersection(transfer.keys).difference(transfer.conflicts)
    keys = [key for key in new if transfer.name(key) == key]
    found = {key: is_equal for key, _, is_equal in _existing(client, transfer, keys, policy)}
    settled = {key for key in keys if found.get(key, is_evictable(key))}
    return [name for name in names if name not in settled]


def _counters(client: Client, transfer: Transfer) -> list[bytes]:
    """Return the conflicting keys that look like ID counters in the backup and on the server.

    At most BATCH_KEYS_MAX keys are checked on the server, so the list may be incomplete.
    """
    candidates = (key for key in transfer.conflicts if counter_value(transfer.values, key))
    keys = next(batched(candidates), [])
    replies = client.call_all([[b"GETRANGE", transfer.name(key), b"0", b"18"] for key in keys])
    return [
        key
        for key, reply in zip(keys, replies, strict=True)
        if isinstance(reply, str) and COUNT.fullmatch(bytes_of(reply))
    ]


def _taken(name: bytes) -> UndoError:
    return UndoError(f"the name {text_of(name)!r} is taken. Choose another prefix")


def _existing(
    client: Client, transfer: Transfer, keys: list[bytes], policy: Policy
) -> Iterator[tuple[bytes, int, bool]]:
    """Yield (key, size on the server, is_equal) for each of `keys` that exists on the server.

    `is_equal` says whether the value matches the backup's. A value too large to compare counts as
    different.
    """
    values = transfer.values
    for batch in batched(keys):
        sizes = _ask(client, [[b"MEMORY", b"USAGE", transfer.name(key)] for key in batch])
        groups: list[list[tuple[bytes, int]]] = [[]]
        total = 0
        for key, size in zip(batch, sizes, strict=True):
            if size is None:
                continue
            if size > min(COMPARED_BYTES_MAX, SPLIT_BYTES + 4 * values.size(key)):
                yield key, size, False
                continue
            plain = max(size, values.size(key))  # the server may have compressed it
            if (total := total + plain) > BATCH_BYTES_MAX:
                groups.append([])
                total = plain
            groups[-1].append((key, size))
        for group in filter(None, groups):
            names = [transfer.name(key) for key, _ in group]
            payloads = _ask(client, [[b"DUMP", name] for name in names])
            deadlines = _ask(client, [[b"PEXPIRETIME", name] for name in names])
            series = [key for key, _ in group if values.type(key) == SERIES]
            replies = client.call_all([[b"TS.INFO", transfer.name(key)] for key in series])
            infos = dict(zip(series, replies, strict=True))
            for (key, size), payload, deadline in zip(group, payloads, deadlines, strict=True):
                if payload is not None:
                    is_equal = (
                        transfer.rewriter(key) is None
                        and (
                            policy.mode != "overwrite"
                            or max(deadline, 0) == values.deadline_ms(key)
                        )
                        and values.equals(key, bytes_of(payload), ttls=policy.mode == "overwrite")
                        and (key not in infos or values.has_rules(key, infos[key]))
                    )
                    yield key, size, is_equal


def _ask(client: Client, commands: list[list[bytes]]) -> list[Any]:
    """Pipeline commands, and return their replies, with None in place of a cluster redirection.

    A key that belongs to another node thus counts as missing. The redirection is reported later,
    when the key is written.
    """
    replies = checked(client.call_all(commands), "MOVED", "ASK")
    return [None if isinstance(reply, ServerError) else reply for reply in replies]
