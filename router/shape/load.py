"""Defines the measurements on which `shards auto` bases its decisions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import astuple, dataclass


@dataclass(frozen=True, slots=True)
class Machine:
    cpus: int
    workers: int
    shards_max: int
    is_short_of_memory: bool = False  # the memory sets `shards_max`, and not the CPUs


@dataclass(frozen=True, slots=True)
class Load:
    """The server's measured load. Rates are per second, and times are in seconds per second."""

    shards: int = 1
    commands: float = 0.0
    work: float = 0.0
    """The time spent executing commands, which one shard would need too. Reruns do not count."""
    shard_time: float = 0.0
    """The CPU time of all shards, without busy-polling. `worker_time` is that of the workers."""
    worker_time: float = 0.0
    coordination: float = 0.0
    """How long requests that depend on several shards were in flight, with waits and reruns."""
    dependent: float = 0.0
    """The rate of those requests."""
    spanning: float = 0.0
    """The rate of all commands that use several shards, including MGET and the like."""
    reads: float = 0.0
    """The rate of reads from the clients' sockets."""
    input_bytes: float = 0.0
    output_bytes: float = 0.0
    clients: float = 0.0

    @property
    def cpu_time(self) -> float:
        return self.shard_time + self.worker_time

    @property
    def cost_us(self) -> float:
        """The CPU time per command."""
        return self.cpu_time * 1e6 / max(self.commands, 1)

    def share(self, rate: float) -> float:
        """Return `rate` as a fraction of all commands."""
        return rate / max(self.commands, 1)


def average(loads: Sequence[Load]) -> Load:
    """Return the mean of `loads`, which were measured with the same shard count."""
    _, *columns = zip(*map(astuple, loads), strict=True)
    return Load(loads[0].shards, *(sum(column) / len(loads) for column in columns))
