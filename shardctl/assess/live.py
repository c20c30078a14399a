"""Samples a running server with MONITOR, for a bounded time and size."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from shardctl.common.client import Client, ProtocolError, ServerError, Target
from shardctl.common.status import parse_commands, parse_info, parse_keyspace
from shardctl.migrate.compression import CompressionGain, estimate_gain
from shardctl.migrate.search import definitions

CAPTURE_BYTES_MAX: Final = 64 << 20
RECEIVE_BYTES: Final = 1 << 20
STATISTICS_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class Statistics:
    """The server's load according to INFO, without MONITOR. None or 0 means unknown."""

    cpu_share: float | None = None  # the main thread's CPU usage, from 0 to 1
    reply_bytes: float = 0.0  # the average size of a reply
    keys: int = 0
    data_bytes: int = 0
    calls: Mapping[str, int] = field(default_factory=dict)  # since startup, by command name
    is_cluster_node: bool = False
    evicts: bool = False  # it has evicted keys, by one of Redis's policies
    databases: int = 0  # that have keys
    indexes: Sequence[list[str]] = ()  # the FT.CREATE command of each search index
    compression: CompressionGain | None = None


class Monitor(Client):
    def statistics(self) -> Statistics:
        """Measure the server's load from two INFO replies, taken STATISTICS_SECONDS apart.

        Managed services may withhold any part of INFO. The affected values are then None or 0.
        """
        before, began = self._info(), time.monotonic()
        time.sleep(STATISTICS_SECONDS)
        after, seconds = self._info(), time.monotonic() - began

        def growth(*names: str) -> float | None:
            with contextlib.suppress(KeyError, ValueError):
                return max(sum(float(after[name]) - float(before[name]) for name in names), 0)
            return None

        cpu = growth("used_cpu_user_main_thread", "used_cpu_sys_main_thread")
        cpu = growth("used_cpu_user", "used_cpu_sys") if cpu is None else cpu
        commands = growth("total_commands_processed") or 0
        own_bytes = sum(len(name) + len(value) + 3 for name, value in before.items())
        replicated = growth("total_net_repl_output_bytes") or 0
        sent = max((growth("total_net_output_bytes") or 0) - own_bytes - replicated, 0)
        return Statistics(
            None if cpu is None else min(cpu / seconds, 1),
            sent / max(commands, 1),
            sum(one.get("keys", 0) for one in parse_keyspace(after).values()),
            int(after.get("used_memory", 0)),
            {name.upper(): one.get("calls", 0) for name, one in parse_commands(after).items()},
            after.get("cluster_enabled") == "1",
            after.get("evicted_keys", "0") != "0"
            and not after.get("eviction_policy", "").endswith("-density"),
            len(parse_keyspace(after)),
        )

    def _info(self) -> dict[str, str]:
        reply = self.optional("INFO", "all")
        return parse_info(reply) if isinstance(reply, str) else {}

    def capture(self, seconds: float) -> bytes:
        """Run MONITOR for up to `seconds`, close the connection, and return the complete lines.

        The lines are not parsed here, because reading slowly would grow the server's output buffer.
        Raises ServerError, ProtocolError, OSError.
        """
        self._socket.sendall(b"*1\r\n$7\r\nMONITOR\r\n")
        data = bytearray(self._socket.recv(RECEIVE_BYTES))
        if data.startswith(b"-"):
            raise ServerError(data[1:].partition(b"\r\n")[0].decode(errors="replace"))
        if not data.startswith(b"+"):
            raise ProtocolError("unexpected reply to MONITOR")
        deadline = time.monotonic() + seconds
        # The server disconnects us if our output buffer exceeds its limit.
        with contextlib.suppress(TimeoutError, ConnectionError):
            while len(data) < CAPTURE_BYTES_MAX and (left := deadline - time.monotonic()) > 0:
                self._socket.settimeout(left)
                if not (part := self._socket.recv(RECEIVE_BYTES)):
                    break
                data += part
        self.close()
        return bytes(data[: data.rfind(b"\n") + 1])


def sample_server(target: Target, seconds: float) -> tuple[Statistics, bytes]:
    with Monitor(target) as monitor:
        indexes = [command for _, command in definitions(monitor) if command]
        statistics, data = monitor.statistics(), monitor.capture(seconds)
    gain = estimate_gain(target)  # last, so that its reads are not taken for the workload's
    return replace(statistics, indexes=indexes, compression=gain), data
