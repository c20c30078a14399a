"""Switches writes from a migration's source to its target, losing no acknowledged write.

1. Pause writes on the source with CLIENT PAUSE, and finish comparing the two sides.
2. Fence the source: set min-replicas-to-write so high that it rejects every write. The pause is
   not enough, because it may time out. In a cluster, fence the replicas too, in case of a failover.
3. Read the source's replication offset, and wait for the target to reach it.
4. Check once more that the target can take over, now that it has all the data.
5. Promote the target, and end the pause. The source stays fenced.

If the migration fails after that, `roll_back` moves the fence from the source to the target.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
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
OWN_WRITES: Final = frozenset({"FT._DROPINDEXIFX", "FT.ALIASUPDATE", "FT.CREATE", "FT.SYNUPDATE"})
"""What shardctl itself sends to the promoted target."""


class FenceError(MigrationError):
    """The migration failed, and the source may still reject writes. The operator must step in."""


@dataclass(frozen=True, slots=True)
class Cutover:
    keys: int
    offset: int
    paused_ms: int
    undo: str  # the command that lets the source take writes again


@dataclass(frozen=True, slots=True)
class WayBack:
    """What `roll_back` must know of the servers before the promotion."""

    settings: dict[Target, dict[str, str]]  # of the source's nodes
    undo: str
    run_id: str  # of the target
    calls: dict[str, int]


def unfenced(node: Server, record: Record | None) -> dict[str, str]:
    """Return the settings of a source's node as they were before any run fenced it."""
    present = node.settings(*FENCE)
    if present[MIN_REPLICAS] != FENCE[MIN_REPLICAS]:
        return present
    recorded = record.unfenced if record else {}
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
    last_check: Callable[[], None],
) -> tuple[Cutover, WayBack]:
    """Make the source reject writes, wait for the target to catch up, and promote the target.

    If a step before the promotion fails, the source accepts writes again.

    `sources` are the source's primaries, and `standbys` are its other cluster nodes. `busy` has the
    keys to compare once more, as returned by `Verifier.sample`. Keys that the migration skipped as
    unsupported are added to `left_out`. `last_check` raises MigrationError to prevent the
    promotion. Clients wait while it runs.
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
            last_check()
            way_back = WayBack(found, undo, target.info("server")["run_id"], target.calls())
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
    return Cutover(keys, offset, paused_ms, undo), way_back


def roll_back(address: Target, way_back: WayBack) -> str:
    """Make the promoted target reject writes, and the source accept them. Say what now holds.

    That is safe only if no client has written to the target. Otherwise that stays the primary,
    and FenceError is raised.
    """
    stays = (
        "The target remains the primary, and the source rejects writes. To go back and lose the "
        f"target's writes, run {way_back.undo} on each node of the source, and migrate again with "
        "--force."
    )
    if any(one[MIN_REPLICAS] == FENCE[MIN_REPLICAS] for one in way_back.settings.values()):
        raise FenceError(f"An earlier cutover had already fenced the source. {stays}")
    try:
        with Server(address) as target:  # the old connection may be in the middle of a reply
            own = target.settings(*FENCE)
            # The first look spares the clients of a target in use the fence's errors.
            if is_unused := _is_unused(target, way_back):
                target.configure(FENCE)
                if not (is_unused := _is_unused(target, way_back)):
                    target.configure(own)
    except CLIENT_ERRORS as error:
        raise FenceError(
            f"The target does not say if it has taken writes: {error}. {stays}"
        ) from None
    if not is_unused:
        raise FenceError(f"Clients may have written to the target. {stays}")
    _lift_fence(way_back.settings, way_back.undo)
    return (
        "The cutover was undone: the source has all the data and takes writes again, and the "
        f"target rejects them. To try again, run {undo_command(own)} on the target, and migrate "
        "with --force."
    )


def _is_unused(target: Server, way_back: WayBack) -> bool:
    writes = {name.upper() for name in target.write_commands()} - OWN_WRITES
    calls = target.calls()
    return (
        bool(writes)
        and all(calls.get(name) == way_back.calls.get(name) for name in writes)
        and all(calls.get(name, 0) >= count for name, count in way_back.calls.items())  # no reset
        and target.info("server")["run_id"] == way_back.run_id
    )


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
