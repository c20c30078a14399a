"""Lets `shardctl undo` restore keys from a backup so that they all appear at once.

The undo first writes ("stages") the keys to empty databases on the server. It then commits, by
running a Lua script that moves them to their real databases.

An application may start using such a staging database at any time, and the undo must never move or
delete the application's keys. So each staging database has a marker key (MARKER), a hash that
records what the undo is doing there:

    owner   the undo's client name. Once that client disconnects, another undo may clear the keys.
    token   a copy of `owner`. Deleting this field makes a commit that is still in flight fail.
    keys:N  until the commit: digests of the staged key names, in chunks numbered from 0
"""

from __future__ import annotations

import itertools
import json
import uuid
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from importlib import resources
from typing import Any, Final, NamedTuple, NoReturn

from protocol.settings.words import bytes_of
from shardctl.backup.staged_keys import MARKER, fingerprint, split_fingerprints
from shardctl.common.client import Client, ServerError
from shardctl.common.status import parse_clients, parse_info, take_keyspace
from shardctl.undo.plan import Policy, Transfer, UndoError, batched, scan
from shardctl.undo.receipts import Receipts

DELETED: Final = "the staged keys were deleted"
"""Must match the error in commit.lua, which the script returns before it changes anything."""
IN_USE: Final = "is now in use"
"""Must match the error that commit.lua returns for a staging database with application keys."""
FINGERPRINTS_PER_FIELD: Final = 10_000
DATABASES_MAX: Final = 1024
"""Only databases with a lower number are used for staging."""
COMMIT_MOVES_MAX: Final = 50_000
"""The most keys that one commit may move.

That blocks the server for about half a second, well below the time after which a Sentinel group
stops writes to a primary or fails over.
"""
SWAP_ABOVE_KEYS: Final = 5000
"""Up to this many keys are committed with MOVE, because SWAPDB rebuilds the search indexes."""
MERGED_ELEMENTS_MAX: Final = 200_000
MERGED_BYTES_MAX: Final = 64 << 20
CONFLICT_COST_IN_MOVES: Final = {"keep": 10, "overwrite": 10, "merge": 100}
BATCH_KEYS: Final = {"keep": 1000, "overwrite": 1000, "merge": 100}
SCRIPT: Final = resources.files(__package__).joinpath("commit.lua").read_text()
TOUCH_SCRIPT: Final = """
local words = {}
for at, key in ipairs(KEYS) do words[2 * at - 1], words[2 * at] = key, '' end
if redis.call('MSETNX', unpack(words)) == 1 then return redis.call('UNLINK', unpack(KEYS)) end
for _, key in ipairs(KEYS) do
  if redis.call('SETNX', key, '') == 1 then redis.call('UNLINK', key) end
end
"""


class Committed(NamedTuple):
    merged: int
    copied: int  # merged keys whose backup value was also saved under another name
    unmerged: int
    set_aside: int  # unmerged keys whose backup value was saved under another name
    dropped: list[tuple[int, str]]  # the keys that lack some or all of the backup's value
    failures: list[tuple[str, str]]  # (key, the error that prevented its merge)
    excerpts: list[str]  # the saved copies that have only the differing fields


def has_database(client: Client, database: int) -> bool:
    """Return whether the server has this database. A cluster node has only database 0.

    This uses SELECT, which needs no permission for CONFIG.
    """
    return not client.refusal("SELECT", str(database))


def spare_databases(client: Client, reserved: Iterable[int]) -> list[int]:
    """Return the empty databases that no client has selected, highest first.

    Database 0 and those in `reserved` are left out.
    """
    count = bisect_left(range(DATABASES_MAX), True, key=lambda one: not has_database(client, one))
    client.call("SELECT", "0")
    selected = {int(one["db"]) for one in parse_clients(client.optional("CLIENT", "LIST") or "")}
    return sorted({*range(1, count)} - {*take_keyspace(client), *selected, *reserved})[::-1]


def _owner(client: Client, database: int) -> str | None:
    client.call("SELECT", str(database))
    owner: str | None = client.call("HGET", MARKER, "owner")
    return owner


def read_fingerprints(client: Client, database: int) -> set[bytes]:
    """Return the name digests of the temporary keys that an undo wrote to `database`.

    Pass them to `clear` to delete those keys without touching an application's.
    """
    client.call("SELECT", str(database))
    chunks = (client.call("HGET", MARKER, f"keys:{at}") for at in itertools.count())
    found = map(bytes_of, itertools.takewhile(bool, chunks))
    return {one for chunk in found for one in split_fingerprints(chunk)}


def _in_use(database: int) -> UndoError:
    return UndoError(
        f"database {database}, which was to hold the keys, {IN_USE}. Repeat the undo to use another"
    )


def leftovers(client: Client) -> list[int]:
    """Find the databases in which interrupted undos have left temporary keys.

    Raises UndoError if another undo is still running.
    """
    owners = {one: _owner(client, one) for one in take_keyspace(client).keys() - {0}}
    found = [one for one, owner in owners.items() if owner is not None]
    for other in parse_clients(client.call("CLIENT", "LIST")) if found else ():
        if other["name"] in owners.values():
            raise UndoError(
                f"another undo is running, from {other['addr']}. "
                f"If its machine is gone, run CLIENT KILL ID {other['id']}"
            )
    return found


def discard(client: Client, database: int, staged: set[bytes]) -> None:
    """Like `clear`, but first stop the undo that has staged the keys from committing them."""
    client.call("SELECT", str(database))
    client.call("HDEL", MARKER, "token")  # even a commit that is in flight now fails
    clear(client, database, staged)


def clear(client: Client, database: int, staged: set[bytes]) -> None:
    """Delete an undo's temporary keys from `database`, and then its MARKER key.

    `staged` has the `fingerprint` of each temporary key's name. Other keys are left alone.
    """
    client.call("SELECT", str(database))
    for names in scan(client):
        if names := [name for name in names if fingerprint(name) in staged]:
            client.call("UNLINK", *names)
    client.call("UNLINK", MARKER)


def fits_one_commit(transfers: list[Transfer], policy: Policy) -> bool:
    moves = 0
    for one in transfers:
        staged = len(one.keys)
        moves += min(staged, one.existing) if staged > SWAP_ABOVE_KEYS else staged
        if policy.mode != "keep":
            moves += len(one.conflicts) * CONFLICT_COST_IN_MOVES[policy.mode]
    return moves <= COMMIT_MOVES_MAX


class Staging:
    """Manages the spare databases that hold restored keys until an undo commits them.

    Each of `pairs` is a spare database's number and the keys that go through it. Call `claim`,
    write the keys, and then call `commit` and `release`. After a failure, call `abandon`. Every
    method may raise OSError, ServerError or UndoError.
    """

    def __init__(
        self, client: Client, pairs: list[tuple[int, Transfer]], policy: Policy, receipts: Receipts
    ) -> None:
        self._client, self._pairs, self._policy, self._receipts = client, pairs, policy, receipts
        self._token = f"shardctl-undo-{uuid.uuid4().hex}"
        self._claimed: list[int] = []
        self._staged: dict[int, set[bytes]] = {}  # fingerprints, by database
        self._is_committing = self.is_gradual = False

    def claim(self) -> None:
        self._client.call("CLIENT", "SETNAME", self._token)
        for database, one in self._pairs:
            staged = self._staged[database] = {fingerprint(one.name(key)) for key in one.keys}
            self._client.call("SELECT", str(database))
            script = (
                "if redis.call('DBSIZE') > 0 then return 0 end "
                "return redis.call('HSET', KEYS[1], 'owner', ARGV[1], 'token', ARGV[1])"
            )
            if not self._client.call("EVAL", script, "1", MARKER, self._token):
                raise _in_use(database)
            self._claimed.append(database)
            for at, chunk in enumerate(batched(staged, FINGERPRINTS_PER_FIELD)):
                self._client.call("HSET", MARKER, f"keys:{at}", b"".join(chunk))

    def yield_to_application(self, database: int, names: list[bytes]) -> NoReturn:
        """Abort the undo because an application has started using the spare `database`.

        `names` are keys that the application wrote there, which the cleanup must not delete. Always
        raises UndoError.
        """
        self._staged[database].difference_update(map(fingerprint, names))
        raise _in_use(database)

    def check(self) -> None:
        """Raise UndoError if this undo's temporary keys have been deleted, as by FLUSHALL.

        The connection must have selected a database that this undo has claimed.
        """
        if self._client.call("HGET", MARKER, "token") != self._token:
            raise UndoError(f"{DELETED}, perhaps by another flush")

    def commit(self, receipt: Callable[[Transfer, list[bytes]], str]) -> Iterator[Committed]:
        """Move the staged keys to their real databases, and yield the result of each step.

        All keys move in one atomic step, or in batches if that would block the server for too long.
        `receipt` returns the line that a step must record for these keys of a transfer.
        """
        # If batches are needed, sets, sorted sets, streams and lists go last, because they may be
        # queues that refer to other keys. The second pass tries to move those in one atomic step.
        for is_queue in (False, True):
            sizes = [self._checked_size(database) for database, _ in self._pairs]
            pairs = [
                (at, one.target, receipt(one, [x for x in one.keys if not is_queue or one.rank(x)]))
                for at, one in self._pairs
            ]
            self._is_committing = True
            try:
                reply = self._run(pairs, [], sizes=sizes)
            except ServerError as error:
                if IN_USE in str(error):
                    self._is_committing = False
                    raise _in_use(int(str(error).split()[2])) from None
                # After a flush nothing was committed, but keys staged since then need cleaning up.
                self._is_committing = DELETED not in str(error)
                raise
            if reply is not None:
                for staged in self._staged.values():
                    staged.clear()
                yield Committed(*reply)
                return
            self._is_committing, self.is_gradual = False, True
            for database, one in self._pairs:
                keys = (key for key in one.keys if (one.rank(key) > 0) == is_queue)
                for batch in batched(keys, BATCH_KEYS[self._policy.mode]):
                    pair = database, one.target, receipt(one, batch)
                    yield Committed(*self._run([pair], [*map(one.name, batch)]))

    def _checked_size(self, database: int) -> int:
        """Return the key count of a database in which restored keys are being staged.

        Raises UndoError if it has any key that this undo did not write.
        """
        self._client.call("SELECT", str(database))
        size: int = self._client.call("DBSIZE")
        staged, marker = self._staged[database], MARKER.encode()
        for names in scan(self._client):
            if any(fingerprint(name) not in staged and name != marker for name in names):
                raise _in_use(database)
        return size

    def invalidate_caches(self) -> Iterator[None]:
        """Invalidate the restored keys in client-side caches, yielding after each batch.

        Clients may have cached these keys as missing. A large commit uses SWAPDB, which does not
        notify them.
        """
        client = self._client
        if parse_info(client.call("INFO", "clients"))["tracking_clients"] != "0":
            # Create and delete each key in a staging database. That is enough, because tracking
            # goes by key name, whatever the database.
            client.call("SELECT", str(self._claimed[0]))
            for one in (one for _, one in self._pairs if len(one.keys) > SWAP_ABOVE_KEYS):
                for names in batched(map(one.name, one.keys)):
                    client.call_all([["EVAL", TOUCH_SCRIPT, str(len(names)), *names]])
                    yield

    def release(self) -> None:
        for database in self._claimed:
            if _owner(self._client, database) == self._token:
                clear(self._client, database, self._staged[database])

    def abandon(self) -> None:
        """Delete this undo's temporary keys after a failure, using a new connection."""
        with Client(self._client.target, exact=True) as client:
            for database in self._claimed:
                # A missing marker means a flush or a commit. A commit may have swapped the
                # application's keys into this database, and those must not be deleted.
                owner = _owner(client, database)
                if owner == self._token or (owner is None and not self._is_committing):
                    discard(client, database, self._staged[database])

    def _run(self, pairs: list[tuple[int, int, str]], names: list[bytes], **extra: object) -> Any:
        job = {
            "marker": MARKER,
            "token": self._token,
            "mode": self._policy.mode,
            "pairs": [{"staging": at, "target": to, "receipt": line} for at, to, line in pairs],
            "receipts": self._receipts.is_writable and self._receipts.key,
            "receipts_database": self._receipts.database,
            "moves": COMMIT_MOVES_MAX,
            "conflict_cost": CONFLICT_COST_IN_MOVES[self._policy.mode],
            "swap_above": SWAP_ABOVE_KEYS,
            "elements": MERGED_ELEMENTS_MAX,
            "bytes": MERGED_BYTES_MAX,
            **extra,
        }
        words = bytes_of(json.dumps(job)), self._policy.prefix, *names
        return self._client.call_patiently("EVAL", SCRIPT, "0", *words)
