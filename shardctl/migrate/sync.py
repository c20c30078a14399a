"""Makes the target a replica of the source, and waits until it has caught up."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, Protocol

from shardctl.common.client import Target
from shardctl.common.render import human
from shardctl.common.replication import Replication, replication_from
from shardctl.migrate.role import follow
from shardctl.migrate.servers import MigrationError, Progress, Server

POLL_SECONDS: Final = 0.1
CATCH_UP_POLL_SECONDS: Final = 0.002
TRANSFERS_MAX: Final = 3
LAG_BYTES_MAX: Final = 1 << 20
"""The target counts as synced once its lag is this small, as a busy source may always be ahead."""
LINK_SETTINGS: Final = ("masteruser", "masterauth", "tls-replication")
RELAY_USER: Final = "shardctl-migrate"
"""The target's masteruser while it replicates a relay."""


class Primary(Protocol):
    """The server that the target replicates: the source itself, or shardctl's Relay."""

    address: Target

    def replication(self) -> Replication: ...


class Link:
    """The path by which the source's writes reach the target.

    This base class stands for direct replication. Its subclass Relay passes the writes through
    shardctl.
    """

    def catch_up(self, source: Server, target: Server) -> int:
        """Wait until the target has applied every write that `source` has made so far.

        Return the replication offset that the target has reached.
        """
        return catch_up(source, target)

    def finish(self, sources: Sequence[Server], target: Server) -> int:
        """Deliver the source's remaining writes, and return the target's replication offset.

        The source must already be rejecting writes.
        """
        return max(self.catch_up(source, target) for source in sources)

    def left_out(self, source: Server) -> list[str] | None:
        """Return the keys of `source` that may have been skipped for having an unsupported type.

        Direct replication cannot skip keys, so this base class returns None.
        """
        return None


def sync(source: Primary, target: Server, progress: Progress) -> None:
    """Make the target replicate `source`, and wait until it has nearly caught up.

    If the full sync fails, the target becomes a primary again, unless it was already a replica
    before this call.
    """
    address, resumed = source.address, target.replication().link is not None
    wanted = address.user, address.password, "yes" if address.tls else "no"
    before = target.settings(*LINK_SETTINGS)
    try:
        change_settings(target, dict(zip(LINK_SETTINGS, wanted, strict=True)))
        follow(target, address.host, address.port)
        _wait_for_link(source, target, progress)
    except MigrationError:
        if not resumed:
            target.call("REPLICAOF", "NO", "ONE")
            change_settings(target, before)
        raise
    while (lag := source.replication().offset - _applied(source, target)) > LAG_BYTES_MAX:
        progress(f"Catching up ({human(lag)} behind)", 0, None)
        time.sleep(POLL_SECONDS)


def change_settings(target: Server, wanted: dict[str, str]) -> None:
    """Apply the `wanted` settings to the target.

    Those that already match are not set again, so that CONFIG REWRITE does not store them.
    """
    present = target.settings(*wanted)
    target.configure({name: value for name, value in wanted.items() if value != present[name]})


def catch_up(source: Primary, target: Server) -> int:
    """Wait until the target reaches the source's current replication offset. Return that offset."""
    goal = source.replication()
    offset = goal.offset
    deadline = time.monotonic() + target.address.timeout_seconds
    while (lag := offset - _applied(source, target)) > 0:
        if time.monotonic() > deadline:
            raise MigrationError(f"The target is still {human(lag)} behind. Raise --timeout.")
        time.sleep(CATCH_UP_POLL_SECONDS)
    if target.replication().id != goal.id:  # a restarted source accepts writes again
        raise MigrationError("The source began a new replication history during the cutover.")
    return offset


def _applied(source: Primary, target: Server) -> int:
    """Return the replication offset that the target has applied.

    Raises MigrationError if the target is not connected to `source`, or `source` is not a primary.
    """
    ours, theirs = target.replication(), source.replication()
    if ours.link is None or ours.link.state != "up":
        cause = f": {ours.link.error}" if ours.link and ours.link.error else "."
        raise MigrationError(f"The replication link broke{cause}")
    if theirs.link is not None:
        raise MigrationError("The source is no longer a primary.")
    if ours.id != theirs.id:
        raise MigrationError(f"From the target's host, {source.address} is a different server.")
    return ours.offset


def _wait_for_link(source: Primary, target: Server, progress: Progress) -> None:
    """Wait until the target has finished its full sync and serves the source's data.

    Give up if the replication link stays down with an error for the whole timeout, or if the sync
    keeps restarting.
    """
    failing_seconds, broken_transfers, received = 0.0, 0, 0
    while True:
        info = target.info("replication", "persistence")
        link = replication_from(info).link
        if link is None:
            raise MigrationError("The target was promoted during the sync.")
        if link.state == "up":
            if info["loading"] == "0":
                return
            progress("Building the search indexes", 0, None)
            time.sleep(POLL_SECONDS)
            continue
        attached = any(one.state != "online" for one in source.replication().replicas)
        if link.state == "down" and link.error and not attached:
            failing_seconds += POLL_SECONDS
        broken_transfers += (link.sync_read_bytes or 0) < received
        received = link.sync_read_bytes or 0
        timed_out = failing_seconds > target.address.timeout_seconds
        if link.state == "stopped" or timed_out or broken_transfers >= TRANSFERS_MAX:
            hint = "\nThe target uses its own certificate and CA, unless you pass --relay-host."
            raise MigrationError(
                f"The sync failed: {link.error}{hint * ('SSL' in str(link.error))}"
            )
        if total := int(info.get("loading_total_bytes", 0)):
            progress("Loading the snapshot", int(info["loading_loaded_bytes"]), total)
        elif received:
            progress(f"Receiving the snapshot ({human(received)})", received, link.sync_total_bytes)
        else:
            progress("Waiting for the source's snapshot", 0, None)
        time.sleep(POLL_SECONDS)
