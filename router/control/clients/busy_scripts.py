"""Finds scripts that have run past busy-reply-threshold, by reading shared memory."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from actors.ipc.page import ROOM_FOR_WORKERS, SharedPage
from protocol.errors import BUSY, CommandError

SCRIPT, FUNCTION, HAS_WRITTEN = 1, 2, 4  # the ScriptState flags of actors/ipc/page.pxd
CAN_ROLL_BACK = 8  # one more, set by lua/interpreter.pyx
KILL, KILL_ROLLBACK = 1, 2


class Running(NamedTuple):
    """A process whose script is past busy-reply-threshold."""

    state: int
    process: int  # numbered as in actors/ipc/notes: workers first, then shards
    kill: Callable[[int], None]  # takes KILL or KILL_ROLLBACK


def running(page: SharedPage) -> list[Running]:
    """Return all processes that are running a busy script. O(processes)"""
    found = []
    for n in range(page.workers):
        if state := page.worker(n, "script"):
            found.append(Running(state, n, partial(page.set_worker, n, "kill")))
    for n in range(page.shards):
        if state := page.shard(n, "script"):
            found.append(Running(state, ROOM_FOR_WORKERS + n, partial(page.set_shard, n, "kill")))
    return found


def raise_if_busy(page: SharedPage) -> None:
    """Raise a BUSY error if a script has been running for longer than busy-reply-threshold.

    Call this from a command that would otherwise wait for the script to finish.
    """
    for one in running(page):
        raise CommandError(BUSY % (b"SCRIPT" if one.state & SCRIPT else b"FUNCTION"))
