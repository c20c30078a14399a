"""Finds the server to back up, and samples its replication offset.

It also checks that an existing backup belongs to this server, or to a primary that this server has
replaced in a failover.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from dataclasses import replace
from typing import Final

from replication.election.identity import STANDING_FIELD, Identity, Standing
from replication.status import SILENT_REPLICA
from shardctl.backup.archive import admission
from shardctl.backup.archive.destination import Destination
from shardctl.backup.archive.link import Link, read_position
from shardctl.backup.archive.objects import Branch, Mark
from shardctl.backup.archive.stores import StoreError
from shardctl.common.client import CLIENT_ERRORS, Client, Target
from shardctl.common.replication import replication_from

PENDING_MARKS_MAX: Final = 86_400
MARK_PHASE_MS: Final = 950
"""Marks are taken just before each whole second of the server's clock."""


class Source:
    def __init__(
        self, target: Target, group: str, destination: Destination, stopping: threading.Event
    ) -> None:
        self.target = target
        self._group_name, self._destination, self._stopping = group, destination, stopping
        self.current: Target | None = None  # the server that last passed the checks in `find`
        self.marks: deque[Mark] = deque()
        self.observed = 0.0, Mark(0, "", 0)  # (monotonic time of the request, latest mark)
        self.answered = 0.0  # when the server last replied to INFO
        self.streaming = ""  # the replication ID of the stream that is being spooled
        self._replicas: list[Target] = []  # the last ones that the server has listed
        self._attached: list[Target] = []  # those in its latest reply, which may list none
        self._group_id = ""  # the ID of the server's sentinel group, if it has one

    def find(self) -> tuple[Target, Mark, dict[str, str]]:
        """Connect to the server, and check that it has the dataset that this backup is for.

        Return the address that answered, a `Mark` with the server's current time, replication ID
        and offset, and its INFO replication fields.
        """
        with self._connect() as client:
            asked = time.monotonic()
            now, info = read_position(client)
            if info.get(STANDING_FIELD) == Standing.DETACHED:
                raise ConnectionError(f"the sentinels do not name {client.target} as the primary")
            alias = "" if self._group_name else admission.group_alias(info)
            self._destination.group = self._admit(client, info, alias)
            self._destination.alias = alias
        self.current, self.observed = client.target, (asked, now)
        return client.target, now, info

    def _connect(self) -> Client:
        """Connect to the server or, while it is unreachable, to one of its replicas.

        After a failover, such a replica is the new primary or forwards the new primary's stream.
        """
        try:
            return Client(self.target)
        except OSError:
            for replica in self._replicas:
                with contextlib.suppress(*CLIENT_ERRORS):
                    with Client(replica) as client:
                        _, info = read_position(client)
                    if self._can_stand_in(replica, info):
                        return Client(replica)
            raise

    def _can_stand_in(self, replica: Target, info: dict[str, str]) -> bool:
        """Return whether `replica`, whose INFO is `info`, mirrors or has succeeded the server.

        Replication IDs cannot tell a successor from a replica that was detached for another use.
        """
        with self._destination.lock:
            knows = self._destination.received.knows
            is_known, has_branched = knows(info["master_replid"]), knows(info["master_replid2"])
        if info.get("master_link_status") == "down" or not (is_known or has_branched):
            return False
        if is_known:
            return True
        if self._group_id and "sentinel_state" not in info:
            return False
        if self._group_id and (identity := Identity.parse(info)):
            return identity.group == self._group_id and info[STANDING_FIELD] != Standing.DETACHED
        return replica in self._attached  # it did not leave while the server was running

    def _admit(self, client: Client, info: dict[str, str], alias: str) -> str:
        """Raise ArchiveError if the existing backup belongs to another server.

        Otherwise return the name that identifies this server in the backup: the --group option,
        else its Sentinel group, else its address. The backup may also know it as `alias`.
        """
        destination = self._destination
        group = self._group_name or admission.default_group(client, self.target)
        name, groups = admission.group_object(group), destination.groups
        # The store is unreachable, so rely on the spool, whose data passed this check earlier.
        if groups is None:
            with destination.lock:
                is_known = destination.received.knows(info["master_replid"])
            if is_known or name == destination.spool.group:
                return group
            raise StoreError(f"{destination.store} is needed to check the group of {client.target}")
        if name in groups:
            destination.spool.set_group(name)
            return group
        if alias and admission.group_object(alias) in groups:
            return group
        if not self._group_name and admission.has_same_sentinels(destination.store, groups, group):
            return group
        catalog = destination.copy_received()
        # A backup made under another name must have the server's replication ID. For a promoted
        # replica, its previous ID is enough. But if the old primary kept running, the replica is a
        # separate copy of the data, and is refused.
        if groups and not admission.shares_history(client, info, catalog):
            if not admission.was_promoted(client, info, catalog):
                raise admission.refusal(destination.store, groups)
            destination.await_uploads()  # our own uploads must not look like a running primary
            if admission.has_outlived(destination.store, branch_of(info), self._stopping):
                raise admission.refusal(
                    destination.store, groups, ", whose primary has kept running"
                )
        return group

    def take_marks(self) -> None:
        if (source := self.current) is None:
            return
        with Client(source) as client:
            while source == self.current and not self._stopping.is_set():
                asked = time.monotonic()
                mark, info = read_position(client)
                self.answered = time.monotonic()
                replicas = replication_from(info).replicas
                if source == self.target:
                    self._attached = [
                        replace(source, host=one.host, port=one.port, path="") for one in replicas
                    ]
                    self._replicas = self._attached or self._replicas
                    identity = Identity.parse(info)
                    self._group_id = identity.group if identity else ""
                if has_current_offset(info):
                    self.observed = asked, mark
                    if len(self.marks) < PENDING_MARKS_MAX:
                        self.marks.append(mark)
                self._stopping.wait((1000 - (mark.time_ms - MARK_PHASE_MS) % 1000) / 1000)
                if self.streaming not in ("", mark.replid):
                    return  # a load balancer may have left this connection on an old primary

    def announce(self) -> None:
        """Tell the primary about this backup if it cannot start because its storage is unreachable.

        This lets the primary's INFO show that the backup is failing. The call blocks until the
        first attempt to reach the storage has ended.
        """
        self._destination.listing_tried.wait()
        if self.streaming or self._destination.groups is not None:
            return
        with self._connect() as client:
            _, info = read_position(client)
        if info["role"] == "master" and "backup_age_seconds" not in info:
            with contextlib.closing(Link(client.target)) as link:
                link.announce()


def branch_of(info: dict[str, str]) -> Branch:
    offset = int(info["second_repl_offset"]) - 1
    return Branch(offset, info["master_replid"], info["master_replid2"])


def has_current_offset(info: dict[str, str]) -> bool:
    """Return whether the replication offset in `info` covers the server's latest writes.

    `info` is the parsed INFO replication. The offset may be out of date if the server has no
    backlog, has lost the link to its primary, or reports that its replication has stalled.
    """
    if "stalled_reason" in info and not info["stalled_reason"].endswith(SILENT_REPLICA):
        return False
    return info["repl_backlog_active"] == "1" and "master_link_down_since_seconds" not in info
