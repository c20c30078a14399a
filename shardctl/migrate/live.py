"""Runs a migration by replication: syncs the target, verifies its data, and cuts over to it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from typing import Final

from shardctl.common.client import CLIENT_ERRORS, Target
from shardctl.common.left_out import LeftOut
from shardctl.common.render import number
from shardctl.migrate import group, inexact_writes, role
from shardctl.migrate.completion import Completion, announce_eviction, await_sync_buffers
from shardctl.migrate.cutover import FenceError, cut_over, roll_back
from shardctl.migrate.record import Record, has_own_data
from shardctl.migrate.report import Report
from shardctl.migrate.search import SearchOptions, require_recreatable
from shardctl.migrate.servers import (
    MigrationError,
    Progress,
    Server,
    SourceChanged,
    require_no_restart,
)
from shardctl.migrate.sync import (
    LINK_SETTINGS,
    POLL_SECONDS,
    Link,
    Primary,
    change_settings,
    sync,
)
from shardctl.migrate.topology import Topology, connected
from shardctl.migrate.verify import BusyKeys, Verifier

SYNCS_MAX: Final = 3
SETTLE_TIMEOUTS: Final = 6
"""How many --timeout periods a failover or resharding of the source may take."""
STOPPED: Final = "Nothing was cut over, and the source still takes writes. Run this command again."


@dataclass(slots=True)
class LiveMigration:
    """Migrates by making the target a replica of the source, and then promoting it.

    Each step opens new connections, because idle ones may time out while the operator is prompted.
    """

    name: str  # the source's name
    topology: Topology
    target: Target
    report: Report
    on_synced: Callable[[], None]
    search: SearchOptions
    record: Record
    relay_host: str  # empty: the target replicates the source itself
    verify_keys: int
    trusted: frozenset[str]  # inexact writes that do not prevent the cutover
    skips_types: bool
    _run_ids: dict[Target, str]  # the source's, as first seen
    # The original LINK_SETTINGS of a target that cannot keep a record.
    _own_settings: dict[str, str] = field(default_factory=dict)
    _replaces_data: bool = False

    def run(self) -> None:
        """Sync the target, verify its data, and cut over to it.

        If shardctl relays the replication stream, it syncs again when the source fails over,
        reshards or drops the link, for up to SYNCS_MAX syncs.
        """
        with Server(self.target) as target:
            self.record.claim(target)
            self._replaces_data = has_own_data(target, None)
            if role.stored_record(target) is None and target.replication().link is None:
                self._own_settings = target.settings(*LINK_SETTINGS)
        if not self.relay_host:
            self._finish(self._sync_directly())
            return
        from shardctl.migrate.relay import open_relay

        for attempt in range(1, SYNCS_MAX + 1):
            try:
                with connected(self.topology.primaries) as sources:
                    self.record.calls = inexact_writes.count_calls(sources)
                with open_relay(
                    self.topology, self.relay_host, skips_types=self.skips_types
                ) as relay:
                    with self.report.progress_bar() as progress:
                        relay.prepare(progress)
                        with self._servers() as (_, target):
                            self._sync(relay, target, progress)
                    self._finish(relay)
                    return
            except FenceError:
                raise
            except MigrationError as error:
                if not isinstance(error, SourceChanged) and self._is_unchanged():
                    raise
                if attempt == SYNCS_MAX:
                    reason = f"{error} Giving up after {SYNCS_MAX} syncs.\n{STOPPED}"
                    raise MigrationError(reason) from None
                self.report.say(f"{error}\nSyncing again as soon as the source is stable.")
                self.report.fields["resyncs"] = attempt
                self.topology = self._settled()

    def _sync_directly(self) -> Link:
        with self._servers() as ((source,), target), self.report.progress_bar() as progress:
            if target.replication().link is None:  # otherwise an earlier sync continues
                self.record.calls = inexact_writes.count_calls([source])
            self._sync(source, target, progress)
        return Link()

    def _sync(self, source: Primary, target: Server, progress: Progress) -> None:
        record, link = self.record, target.replication().link
        if not self._replaces_data and has_own_data(target, None):
            raise MigrationError(
                "The target is now a primary with data, perhaps from another run. To replace "
                "that data, run this command again with --force."
            )
        record.links = [f"{one.host}:{one.port}" for one in (link, source.address) if one]
        record.save(target)
        self._replaces_data = True  # a failed sync can leave its copy on a primary
        sync(source, target, progress)
        self._replaces_data = False

    def _finish(self, link: Link) -> None:
        self.report.reached("synced", f"Synced. {self.target} is a replica of {self.name}.")
        self.on_synced()
        busy = self._verify(link)
        with Server(self.target) as target:
            await_sync_buffers(target)
            announce_eviction(target, self.report)
        declined = "The target remains a replica. Run this command again to cut over."
        if self.relay_host:
            declined = "The target remains a read-only replica, but receives no more writes. "
            declined += "Run this command again to sync and cut over."
        if self.report.confirm(f"Cut over now? {self.name} will reject all writes", declined):
            self._cut_over(link, busy)

    def _verify(self, link: Link) -> list[BusyKeys]:
        with self._servers() as (sources, target), self.report.progress_bar() as progress:
            inexact_writes.require_none_since(sources, self.record.calls, self.trusted)
            limit = -(-self.verify_keys // len(sources))
            verifier = Verifier(sources, target, link)
            compared, busy = verifier.sample(limit, progress)
        undecided = sum(len(keys) for node in busy for keys in node.values())
        self.report.fields |= {"compared_keys": compared, "undecided_keys": undecided}
        text = f"{number(compared - undecided)} of {number(compared)} compared keys are equal."
        if undecided:
            text += " The rest are busy or differ; the cutover rechecks them with writes paused."
        self.report.reached("compared", text)
        self.report.partly_compared(verifier.partly_compared)
        return busy

    def _cut_over(self, link: Link, busy: list[BusyKeys]) -> None:
        with Server(self.target) as target:
            if group.has_sentinels(target):  # they may have started after the initial checks
                raise MigrationError(
                    f"{group.CANNOT_FOLLOW} Nothing was cut over.\n{group.ALTERNATIVES}"
                )
            try:
                Completion(target, self.report).require_ready(self.search)
            except MigrationError as error:
                raise MigrationError(f"{error}\n{STOPPED}") from None
        topology = self.topology.current()  # new replicas must be made to reject writes too
        if topology != self.topology:
            raise SourceChanged("The source cluster failed over or was resharded.")
        where = " on each node" if topology.is_cluster else ""
        with self._servers() as (sources, target), connected(topology.standbys) as standbys:
            completion, left_out = Completion(target, self.report), LeftOut()

            def last_check() -> None:
                inexact_writes.require_none_since(sources, self.record.calls, self.trusted)
                try:
                    completion.require_room(may_wait=False)
                except MigrationError as error:
                    raise MigrationError(f"{error}\n{STOPPED}") from None

            require_recreatable(sources[0], target, self.search)
            done, way_back = cut_over(
                sources, standbys, target, link, busy, left_out, self.record, last_check
            )
            self.report.left_out(left_out)
            self.report.fields |= asdict(done)
            self.report.reached("promoted", "Promoted. Waiting for the target's indexes and disk.")
            try:
                role.reset_link(target)
                change_settings(target, self._own_settings)
                self.record.phase = "promoted"
                self.record.claim(target)
                completion.finish(sources[0], self.search)
                self.record.phase = "done"
                self.record.claim(target)
            except (MigrationError, *CLIENT_ERRORS, KeyboardInterrupt) as error:
                try:
                    outcome = roll_back(self.target, way_back)
                    self.report.fields["stage"] = "compared"
                except FenceError as obstacle:
                    outcome = str(obstacle)
                raise FenceError(
                    f"{str(error) or 'Interrupted.'}\nThe target was promoted, but the migration "
                    f"is incomplete. {outcome}"
                ) from None
        if evicted := self.report.fields["evicted_keys"]:
            self.report.say(f"The target has evicted {number(evicted)} keys, for lack of memory.")
        self.report.reached(
            "done",
            f"Done. {self.target} is the primary, with {number(max(done.keys - evicted, 0))} keys. "
            f"Writes were paused for {number(done.paused_ms)} ms.\n"
            f"Point your clients to it now. {self.name} rejects writes until it restarts or you "
            f"run {done.undo}{where}.",
        )

    def _is_unchanged(self) -> bool:
        try:
            return self.topology.current() == self.topology
        except MigrationError:
            return False

    def _settled(self) -> Topology:
        deadline = time.monotonic() + SETTLE_TIMEOUTS * self.target.timeout_seconds
        while True:
            try:
                return self.topology.current()
            except MigrationError as error:
                if time.monotonic() > deadline:
                    raise MigrationError(f"{error}\n{STOPPED}") from None
            time.sleep(POLL_SECONDS)

    @contextmanager
    def _servers(self) -> Iterator[tuple[list[Server], Server]]:
        with connected(self.topology.primaries) as sources, Server(self.target) as target:
            require_no_restart(sources, self._run_ids)
            yield [*sources], target
