"""The scripts that are past busy-reply-threshold, as the shared page shows them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from actors.ipc.page import ROOM_FOR_WORKERS, SharedPage
from protocol.errors import BUSY, CommandError

SCRIPT, FUNCTION, HAS_WRITTEN = 1, 2, 4  # actors/ipc/page.pxd, ScriptState


class Running(NamedTuple):
    """A process whose script runs for too long."""

    state: int
    process: int  # as in actors.notes: room for all workers stands first, then for shards
    kill: Callable[[], None]


def running(page: SharedPage) -> list[Running]:
    """All of them. O(processes)"""
    places = [
        *((n, page.worker(n, "script"), page.set_worker, n) for n in range(page.workers)),
        *(
            (ROOM_FOR_WORKERS + n, page.shard(n, "script"), page.set_shard, n)
            for n in range(page.shards)
        ),
    ]
    return [
        Running(state, process, partial(write, index, "kill", 1))
        for process, state, write, index in places
        if state
    ]


def require_none(page: SharedPage) -> None:
    """Refuse what would wait for the end of all that runs. Raises CommandError."""
    for one in running(page):
        raise CommandError(BUSY % (b"SCRIPT" if one.state & SCRIPT else b"FUNCTION"))
