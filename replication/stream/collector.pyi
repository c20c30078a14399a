import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import final

from actors.ipc.rounds import Rounds
from protocol.table import NativeTable
from replication.stream.merger import Merger
from replication.stream.ring import Ring
from sessions.net.poller import Poller

POLL_SECONDS: float
IDLE_POLL_SECONDS: float
BUSY_POLL_PERIODS: int

@final
class Collector:
    merger: Merger
    closed: bool
    shards: int
    is_urgent: bool
    outlasts_shards: bool
    has_gap: bool
    lacks_rings: bool  # nothing is merged, because rings with earlier records have yet to come
    is_suspended: bool
    on_poll: Callable[[], None] | None
    def __init__(
        self,
        table: NativeTable,
        path: Path,
        rounds: Rounds,
        shards: int,
        loop: asyncio.AbstractEventLoop,
        emit: Callable[[bytes], None],
        broken: Callable[[str], None],
        poller: Poller | None = None,
    ) -> None: ...
    def keep_rings(self, on_merge: Callable[[bytes], None] | None) -> None: ...
    @property
    def rings(self) -> dict[int, Ring]: ...
    def poll(self) -> None: ...
    def resume(self) -> None: ...
    def request_wakeups(self) -> None: ...
    def close(self) -> None: ...
    def after_drain(self, callback: Callable[[], None], is_cut: bool = False) -> None: ...
