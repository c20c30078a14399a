"""Runs one `shardctl undo`: plans which keys to restore, shows the plan, and carries it out."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import click

from protocol.settings.words import bytes_of, text_of
from shardctl.backup.values import Values
from shardctl.common.caches import Room
from shardctl.common.client import CLIENT_ERRORS, Client, ServerError
from shardctl.common.escaping import printable
from shardctl.common.render import human
from shardctl.undo import needs, staging
from shardctl.undo.memory import evicted_keys, is_evictable, read_room, trim_to_fit
from shardctl.undo.plan import Policy, Transfer, UndoError, compare, read_counters, still_differing
from shardctl.undo.receipts import Receipt, Receipts
from shardctl.undo.renumbering import Renumbering, prefix_of
from shardctl.undo.writer import Writer

NAMED_KEYS_MAX: Final = 20
GRADUAL: Final = "The keys cannot appear together, because {}. Queues come last."
BUSY: Final = "both the server and the backup have too many"


@dataclass(slots=True)
class Result:
    restored: int = 0
    kept: int = 0  # keys left as they are on the server: equal to the backup's, or in conflict
    expired: int = 0
    left_out: int = 0  # evictable keys for which the server had no room
    evicted: int = 0  # by the server during the undo, for whichever write
    rejected: int = 0
    merged: int = 0
    renamed: int = 0
    earlier: int = 0  # of `kept`: the keys that earlier runs have resolved
    receipt: bool = True  # whether the user was allowed to leave one
    # The (database, key) of each key whose backup value was not restored, or only in part.
    conflicts: list[tuple[int, str]] = field(default_factory=list)

    def count(self, commit: staging.Committed) -> None:
        self.restored -= commit.merged + commit.unmerged
        self.kept += commit.unmerged - commit.set_aside
        self.merged += commit.merged
        self.renamed += commit.set_aside + commit.copied
        self.conflicts += ((database, key) for database, key in commit.dropped)
        for key, error in commit.failures[:NAMED_KEYS_MAX]:
            click.echo(printable(f"Could not merge {key!r}: {error}"), err=True)
        for key in commit.excerpts:
            note = f"{key!r} has only the fields that differ: the value was too large to copy."
            click.echo(printable(note), err=True)

    def reject(self, label: str, error: ServerError) -> None:
        self.rejected += 1
        click.echo(printable(f"Skipped {label}: {error}"), err=True)


def name_keys(keys: list[tuple[int, str]]) -> Iterator[str]:
    yield from (f"  {key!r} in database {database}" for database, key in keys[:NAMED_KEYS_MAX])
    if len(keys) > NAMED_KEYS_MAX:
        yield f"  and {len(keys) - NAMED_KEYS_MAX:,} more; --json lists all"


class Operation:
    """Plans and runs one `shardctl undo`, which restores keys from a backup to a running server.

    Every method may raise OSError, ServerError or UndoError.
    """

    _stored: Receipts  # set by `plan`
    _room: Room  # likewise

    def __init__(
        self, point: str, targets: list[tuple[Values, int]], reserved: list[int], policy: Policy
    ):
        """Prepare to restore `targets`, pairs of (backup database, database number on the server).

        The server's empty databases may be used as temporary space, except those in `reserved`,
        which the application may need. `point` identifies the backup's point in time.
        """
        self._targets, self._policy = targets, policy
        self._receipts = {target: Receipt(point, values, target) for values, target in targets}
        self._reserved = [*reserved, *(target for _, target in targets)]
        self.transfers: list[Transfer] = []
        self._pairs: list[tuple[int, Transfer]] = []  # (staging database, transfer)
        self._why_unstaged = ""
        self._memory = ""
        self.new_indexes: list[list[str]] = []  # the FT.CREATE commands that the undo runs
        self._unwritten: list[str] = []  # lines for the receipts

    @property
    def conflicts(self) -> list[tuple[int, str]]:
        return [(one.target, text_of(key)) for one in self.transfers for key in one.conflicts]

    @property
    def _replaced_bytes(self) -> int:
        return sum(sum(one.replaced.values()) for one in self.transfers)

    @property
    def _has_rewriter(self) -> bool:
        return any(one.rewriter(key) for one in self.transfers for key in one.keys)

    def _protected_bytes(self, transfer: Transfer, key: bytes) -> int:
        return 0 if is_evictable(self._room, transfer, key) else transfer.memory(key)

    def plan(self, client: Client, *, advance_counters: bool = False) -> None:
        policy, self._stored = self._policy, Receipts(client)
        self._unwritten = []
        self.transfers = [Transfer(values, target) for values, target in self._targets]
        for one in self.transfers:
            if not staging.has_database(client, one.target):
                raise UndoError(f"the server has no database {one.target}. Use --into-db")
            receipt = self._receipts[one.target]
            receipt.replay([] if policy.again else self._stored.lines, one)
            for ids in read_counters(client, one, policy, advance=advance_counters):
                one.renumber(ids)
                self._unwritten.append(receipt.ids_line(ids))
            compare(client, one, policy)
            # A key that is merely unchanged stays out of the receipt, as it may be lost later.
            advanced = {ids.counter for ids in one.renumberings}.intersection(one.equal)
            if settled := advanced | (one.renamed.keys() - one.keys):
                self._unwritten.append(receipt.keys_line(settled))
        known = {each.counter for one in self.transfers for each in one.renumberings}
        for counter in set(policy.counters) - known:
            raise UndoError(f"the backup has no counter {text_of(counter)!r} such as 'jobs:id'")
        if len({*map(prefix_of, known)}) < len(known):
            raise UndoError("two counters number the same keys. Name only the one that issues IDs")
        room = self._room = read_room(client)
        protected, cached = trim_to_fit(client, self.transfers, self.new_indexes, room)
        wanted = [one for one in self.transfers if one.keys]
        lacking = needs.missing(client, needs.TO_STAGE)
        spare = staging.spare_databases(client, [*self._reserved, *room.caches])
        if self._stored.database is None:  # leave enough databases for staging in later runs
            targets = [one.target for one in self.transfers]
            places = [*spare[len(targets) :], *targets, 0, *spare]
            self._stored.database = min(places, key=room.caches.__contains__)
        self._pairs = list(zip(spare, wanted, strict=False))
        self._why_unstaged = lacking and f"the server does not allow {lacking}"
        if len(spare) < len(wanted):
            self._why_unstaged = "the server has too few unused databases"
            if policy.mode == "merge":
                raise UndoError(f"--merge needs {len(wanted)} unused databases on the server")
        free = max(room.free, 0)
        if protected - self._replaced_bytes > free:
            raise UndoError(
                f"the keys that cannot be evicted need about {human(protected)}, but the server's "
                f"{room.limit_name} leaves {human(free)}. Make room, or choose keys with --match"
            )
        # A cache does not evict other keys just to hold both versions of those that are replaced.
        is_doubled = self._replaced_bytes and not protected and room.evicted(0, cached)
        staged = protected + cached * bool(room.caches)
        if staged > free or (is_doubled and not self._has_rewriter):
            self._why_unstaged = "there is no memory for both the old and the new values"
        if self._why_unstaged and self._has_rewriter:
            raise UndoError(f"the keys cannot be renumbered, because {self._why_unstaged}")
        unused = human(max(room.free - room.cached, 0))
        self._memory = f"They need about {human(protected + cached)}; "
        self._memory += f"the server's {room.limit_name} leaves {unused}."
        replaced = self._replaced_bytes if self._why_unstaged else 0
        if wanted and (evicted := room.evicted(protected - replaced, cached)):
            self._memory += f" It will evict about {human(evicted)} of keys to make room."

    def describe(self, *, after_flush: bool) -> Iterator[str]:
        policy, conflicts = self._policy, self.conflicts
        for one in self.transfers:
            into = "" if one.target == one.values.database else f" to database {one.target}"
            yield (
                f"  database {one.values.database}: {len(one.keys):,} keys to write{into}, "
                f"{len(one.equal):,} unchanged"
            )
        if earlier := sum(one.earlier for one in self.transfers):
            yield (
                f"Earlier runs have resolved {earlier:,} keys, which stay as they are now, even if "
                "deleted. To restore them a second time, pass --again."
            )
        yield self._stored.describe()
        yield self._memory
        if left_out := sum(one.left_out for one in self.transfers):
            yield f"{left_out:,} keys that the server may evict do not fit, and are left out."
        if self._why_unstaged or not staging.fits_one_commit(self.transfers, policy):
            yield GRADUAL.format(self._why_unstaged or BUSY)
        for each in (each for one in self.transfers for each in one.renumberings if each.last):
            names = sorted(map(text_of, each.collections))
            if len(names) > NAMED_KEYS_MAX:
                names[NAMED_KEYS_MAX:] = [f"and {len(names) - NAMED_KEYS_MAX:,} more"]
            yield (
                f"The backup's IDs 1 to {each.last} of {text_of(each.counter)!r} get new numbers, "
                f"also in: {', '.join(names) or 'no collection'}"
            )
        if conflicts:
            yield f"Keys that exist with another value: {len(conflicts):,}"
            yield from name_keys(conflicts)
        fate = {"keep": "kept", "overwrite": "REPLACED", "merge": "merged if possible"}[policy.mode]
        aside = f", and the backup's values get the prefix {text_of(policy.prefix)!r}"
        yield f"Keys that exist will be {fate}{aside if policy.prefix else ''}."
        if conflicts and policy.mode == "keep" and not policy.prefix:
            yield "To lose neither value, use --merge, --rename-conflicts or --into-db instead."
        for counter in self._restarted_counters() if after_flush else ():
            yield (
                f"Warning: {text_of(counter)!r} looks like an ID counter that has started again, "
                "so old and new keys may share IDs. Use --merge with --renumber, or --into-db."
            )

    def _restarted_counters(self) -> Iterator[bytes]:
        for one in self.transfers:
            named = {prefix_of(each.counter): each.count for each in one.renumberings}
            for counter in one.counters[:NAMED_KEYS_MAX]:
                ids = Renumbering(one.values, counter, 0)
                if ids.count <= named.get(prefix_of(counter), 0):
                    continue  # --renumber already covers these IDs
                if any(map(ids.is_numbered, one.values.keyspace.keys(one.values.database))):
                    yield counter

    def run(self, client: Client, result: Result, defined: list[str]) -> None:
        """Restore the keys. `defined` has the receipt's lines for indexes and libraries."""
        if staging.leftovers(client) or Receipts(client).lines != self._stored.lines:
            raise UndoError("another undo or a flush has outdated the plan. Repeat this one")
        self.new_indexes = []  # they exist by now
        if self._policy.counters:  # from here on, the application's new IDs cannot collide
            self.plan(client, advance_counters=True)
        result.receipt = self._stored.is_writable
        self._stored.add(client, self._unwritten + defined)
        for one in self.transfers:
            result.restored += len(one.keys) - sum(map(one.renamed.__contains__, one.keys))
            result.kept += len(one.equal) + len(one.kept) + one.earlier
            result.earlier += one.earlier
            result.expired += one.expired
            result.left_out += one.left_out
            result.renamed += len(one.renamed)
            result.conflicts += ((one.target, text_of(key)) for key in one.kept)
        known, evicted = len(result.conflicts), evicted_keys(client)
        self._write(client, result)
        result.evicted = evicted_keys(client) - evicted
        # The application may have written keys since the plan, as it does when it refills a cache.
        late, result.conflicts = result.conflicts[known:], result.conflicts[:known]
        for one in self.transfers:
            names = [bytes_of(name) for database, name in late if database == one.target]
            may_go = partial(is_evictable, self._room, one)
            left = still_differing(client, one, names, self._policy, may_go)
            result.conflicts += ((one.target, text_of(name)) for name in left)

    def _write(self, client: Client, result: Result) -> None:
        if self._why_unstaged:
            writer = Writer(client)
            for one in self.transfers:
                self._write_in_place(writer, one, result)
        elif self._pairs:
            area = staging.Staging(client, self._pairs, self._policy, self._stored)
            try:
                self._stage_and_commit(area, Writer(client), result)
            except BaseException:
                with contextlib.suppress(*CLIENT_ERRORS):
                    area.abandon()
                raise

    def inherit_receipts(self, client: Client, lines: list[str]) -> None:
        """Restore the receipts of the undos whose keys were in the backup. Call it after `run`."""
        self._stored.inherit(client, lines)

    def _stage_and_commit(self, area: staging.Staging, writer: Writer, result: Result) -> None:
        area.claim()
        for database, one in self._pairs:
            keys = ((one.name(x), self._protected_bytes(one, x), one.commands(x)) for x in one.keys)
            rejected = writer.write(database, keys, area.check)
            if taken := [name for name in rejected if str(rejected[name]).startswith("BUSYKEY")]:
                area.yield_to_application(database, taken)
            for name, error in rejected.items():
                with contextlib.suppress(ServerError):  # an ACL may deny the key altogether
                    writer.client.call("UNLINK", name)  # remove a partly written value
                self._reject(result, one, name, error)
            one.keys = [key for key in one.keys if one.name(key) not in rejected]
        for commit in area.commit(self._receipt):
            result.count(commit)
            writer.await_replicas()
        for _ in area.invalidate_caches():
            writer.await_replicas()
        area.release()
        if area.is_gradual and staging.fits_one_commit(self.transfers, self._policy):
            click.echo(GRADUAL.format(BUSY), err=True)

    def _receipt(self, transfer: Transfer, keys: list[bytes]) -> str:
        return self._receipts[transfer.target].keys_line(keys, self._policy.prefix)

    def _write_in_place(self, writer: Writer, one: Transfer, result: Result) -> None:
        options = [b"REPLACE"] if self._policy.mode == "overwrite" else []
        replaced = set(one.conflicts if options else ())
        by_name = {one.name(key): key for key in one.keys}

        def record(names: list[bytes]) -> None:
            if names:
                self._stored.add(writer.client, [self._receipt(one, [by_name[x] for x in names])])
                writer.client.call("SELECT", str(one.target))

        keys = (
            (
                name,
                0 if key in replaced else self._protected_bytes(one, key),
                [one.values.restore_command(key, name) + options],
            )
            for name, key in by_name.items()
        )
        for name, error in writer.write(one.target, keys, on_written=record).items():
            if str(error).startswith("BUSYKEY"):
                self._uncount(result, one, name)
                result.kept += 1
                result.conflicts.append((one.target, text_of(name)))
            else:
                self._reject(result, one, name, error)

    def _uncount(self, result: Result, transfer: Transfer, name: bytes) -> None:
        is_renamed = transfer.renamed.get(name.removeprefix(self._policy.prefix)) == name
        result.renamed -= is_renamed
        result.restored -= not is_renamed

    def _reject(self, result: Result, transfer: Transfer, name: bytes, error: ServerError) -> None:
        self._uncount(result, transfer, name)
        result.reject(f"key {text_of(name)!r} in database {transfer.target}", error)
