"""Switches writes from a migration's source to its target, losing no acknowledged write.

1. Pause writes on the source with CLIENT PAUSE, and finish comparing the two sides.
2. Fence the source: set min-replicas-to-write so high that it rejects every write. The pause is
   not enough, because it may time out. In a cluster, fence the replicas too, in case of a failover.
3. Read the source's replication offset, and wait for the target to reach it.
4. Promote the target, and end the pause. The source stays fenced.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from shardctl.common.client import CLIENT_ERRORS, Target
from shardctl.common.left_out import LeftOut
from shardctl.migrate.record import Record, node_name
from shardctl.migrate.servers import MigrationError, Server, Source
from shardctl.migrate.sync import Link
from shardctl.migrate.verify import BusyKeys, Verifier

MIN_REPLICAS: Final = "min-replicas-to-write"
MAX_LAG: Final = "min-replicas-max-lag"
FENCE: Final = {MAX_LAG: "10", MIN_REPLICAS: "1000000"}
"""Settings that make writes fail with NOREPLICAS. Unlike REPLICAOF, they leave the data alone."""


class FenceError(MigrationError):
    """The migration failed, and the source may still reject writes. The operator must step in."""


@dataclass(frozen=True, slots=True)
class Cutover:
    keys: int
    offset: int
    paused_ms: int
    undo: str  # the command that lets the source take writes again


def unfenced(node: Server, record: Record | None) -> dict[str, str]:
    """Return the settings of a source's node as they were before any run fenced it."""
    present = node.settings(*FENCE)
    if present[MIN_REPLICAS] != FENCE[MIN_REPLICAS]:
        return present
    recorded = record.unfenced if record else {}  # 0.5.0 kept none
    return recorded.get(node_name(node.address), present | {MIN_REPLICAS: "0"})


def undo_command(settings: dict[str, str]) -> str:
    """Return the command that makes a fenced node behave as it did with `settings`."""
    # A lag of 0 disabled the minimum, until the fence.
    return f"CONFIG SET {MIN_REPLICAS} {0 if settings[MAX_LAG] == '0' else settings[MIN_REPLICAS]}"


def cut_over(
    sources: Sequence[Server],
    standbys: Sequence[Server],
    target: Server,
    link: Link,
    busy: Sequence[BusyKeys],
    left_out: LeftOut,
    record: Record,
) -> Cutover:
    """Make the source reject writes, wait for the target to catch up, and promote the target.

    If a step before the promotion fails, the source accepts writes again.

    `sources` are the source's primaries, and `standbys` are its other cluster nodes. `busy` has the
    keys to compare once more, as returned by `Verifier.sample`. Keys that the migration skipped as
    unsupported are added to `left_out`.
    """
    verifier, nodes = Verifier(sources, target, link), (*standbys, *sources)
    found = {node.address: node.settings(*FENCE) for node in nodes}  # a failure restores these
    before = {node.address: unfenced(node, record) for node in nodes}
    undo = undo_command(before[sources[0].address])
    record.phase, record.unfenced = "cutover", {node_name(at): x for at, x in before.items()}
    record.save(target)
    for source in sources:
        link.catch_up(source, target)
    started = time.monotonic()
    with ExitStack() as pauses:
        for source in sources:
            pauses.enter_context(_writes_paused(source))
        keys = verifier.finish(busy, left_out)
        try:
            for node in nodes:
                lag = before[node.address][MAX_LAG]
                node.configure(FENCE if lag == "0" else FENCE | {MAX_LAG: lag})
            offset = link.finish(sources, target)
        except BaseException:
            _lift_fence(found, undo)
            raise
        try:
            target.call("REPLICAOF", "NO", "ONE")
        except (*CLIENT_ERRORS, KeyboardInterrupt) as error:
            raise FenceError(
                f"The promotion was not confirmed ({str(error) or 'interrupted'}), so the source "
                "still rejects writes. To finish, run REPLICAOF NO ONE on the target. To go back, "
                f"run {undo} on {'each node of ' * (len(nodes) > 1)}the source."
            ) from None
    paused_ms = round((time.monotonic() - started) * 1000)
    # The target expects its old primary to return as a replica, but the source never will.
    # An error is harmless: the target stops expecting it after repl-backlog-ttl anyway.
    with suppress(*CLIENT_ERRORS):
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


def _lift_fence(before: dict[Target, dict[str, str]], undo: str) -> None:
    """Let the source's nodes accept writes again, by restoring their settings from `before`.

    If that fails, raise FenceError, telling the operator to run the command `undo`.
    """
    errors = []
    for address, settings in before.items():
        try:
            # Use a new connection, because the existing one may be in the middle of a reply.
            with Source(address) as source:
                if source.settings(*settings) != settings:
                    source.configure(settings)
        except MigrationError as error:
            errors.append(f"{error}. If it rejects writes, run {undo} on it.")
    if errors:
        raise FenceError("\n".join(errors))
