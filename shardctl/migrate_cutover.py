"""Moves writes from the source to the target without losing one that was acknowledged.

    pause writes -> finish verifying -> fence the source -> catch up -> promote -> unpause

The pause only keeps the data still for the comparison, and may time out. Safety comes from the
fence: the source rejects every write before the offset that the target must reach is read.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from shardctl.client import ProtocolError, ServerError, Target
from shardctl.migrate_servers import MigrationError, Server, Source
from shardctl.migrate_sync import catch_up
from shardctl.migrate_verify import Verifier

MIN_REPLICAS: Final = "min-replicas-to-write"
FENCE: Final = {"min-replicas-max-lag": "10", MIN_REPLICAS: "1000000"}
"""Writes fail with NOREPLICAS. Unlike REPLICAOF, this leaves the source's data alone."""


@dataclass(frozen=True, slots=True)
class Cutover:
    keys: int
    offset: int
    paused_ms: int
    undo: str  # the command that lets the source take writes again


def cut_over(source: Server, target: Server, busy: dict[int, list[str]]) -> Cutover:
    """Promote the target. After a failure before that, the source takes writes again."""
    verifier, before = Verifier(source, target), source.settings(*FENCE)
    undo = f"CONFIG SET {MIN_REPLICAS} {before[MIN_REPLICAS]}"
    catch_up(source, target)
    started = time.monotonic()
    with _writes_paused(source):
        keys = verifier.finish(busy)
        try:
            source.configure(FENCE)
            offset = catch_up(source, target)
        except BaseException:
            _lift_fence(source.address, before, undo)
            raise
        try:
            target.call("REPLICAOF", "NO", "ONE")
        except (OSError, ProtocolError, ServerError, KeyboardInterrupt) as error:
            raise MigrationError(
                f"The promotion was not confirmed ({str(error) or 'interrupted'}), so the source "
                "still rejects writes. To finish, run REPLICAOF NO ONE on the target. To go back, "
                f"run {undo} on the source."
            ) from None
    paused_ms = round((time.monotonic() - started) * 1000)
    # Unlike after a failover, the source will not come back as a replica. Without this, the
    # target merely expects one for repl-backlog-ttl.
    with suppress(OSError, ProtocolError, ServerError):
        target.call("SHARDIS", "FORGET-REPLICAS")
    return Cutover(keys, offset, paused_ms, undo)


@contextmanager
def _writes_paused(source: Server) -> Iterator[None]:
    source.call("CLIENT", "PAUSE", str(int(source.address.timeout_seconds * 1000)), "WRITE")
    try:
        yield
    finally:
        with suppress(MigrationError):  # the pause then ends by its timeout
            source.call("CLIENT", "UNPAUSE")


def _lift_fence(address: Target, settings: dict[str, str], undo: str) -> None:
    """Uses a new connection, because the old one may be in the middle of a reply."""
    try:
        with closing(Source(address)) as source:
            if source.settings(*settings) != settings:
                source.configure(settings)
    except MigrationError as error:
        raise MigrationError(f"{error}. If it rejects writes, run {undo} on it.") from None
