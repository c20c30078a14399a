"""Parses INFO into a server status, and derives rates from two samples."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from protocol.version import TOO_OLD, runs_old_release
from shardctl.common.client import Client, ProtocolError
from shardctl.common.escaping import printable
from shardctl.common.replication import Replication, replication_from

Process = dict[str, Any]
"""A process's INFO fields, its kind and index, and two rates.

The rates are `ops_per_second` and `cpu_percent` (of one core, excluding busy-polling). They are
None until `add_rates` computes them from an earlier sample.
"""


SERVING = ("up", "busy", "leaving")
"""The states in which a process serves commands, possibly after finishing a slow one."""
RATES = {
    "errors_per_second": "total_error_replies",
    "connections_per_second": "total_connections_received",
}
"""The server's rates, and the INFO counters behind them."""


@dataclass(slots=True)
class Status:
    """A server's status, as shown by `shardctl status` and its --json output."""

    redis_version: str
    shardis_version: str
    process_id: int
    uptime_seconds: int
    clients: int
    used_memory: int
    used_memory_human: str
    maxmemory: int
    operations_per_second: int
    keys: int
    router: Process
    workers: list[Process]
    shards: list[Process]
    slots: list[dict[str, int]]  # slot ranges, with the keys "first", "last" and "shard"
    replication: Replication = field(default_factory=Replication)
    replicator: Process | None = None  # None until replication is first used
    # INFO's shape_* fields, which explain the shard count.
    shape: dict[str, Any] = field(default_factory=dict)
    errors_per_second: float | None = None  # `add_rates` sets these two
    connections_per_second: float | None = None
    counters: dict[str, int] = field(default_factory=dict, repr=False)  # those of RATES
    commands: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)
    taken: float = field(default_factory=time.monotonic, repr=False)

    @property
    def processes(self) -> list[Process]:
        return [self.router, *self.workers, *self.shards, *filter(None, [self.replicator])]

    @property
    def healthy(self) -> bool:
        is_up = all(process["state"] in SERVING for process in self.processes)
        return is_up and not (self.replication.damaged or self.replication.stuck)

    @property
    def owned(self) -> int:
        """The number of assigned slots."""
        return sum(one["last"] - one["first"] + 1 for one in self.slots)


def parse_info(text: str) -> dict[str, str]:
    """Parse INFO into a dict of fields, skipping section headers and empty lines."""
    # Not splitlines(): it also splits at characters that error codes may contain, such as U+2028.
    lines = (line.removesuffix("\r") for line in text.split("\n"))
    pairs = (line.partition(":") for line in lines if line and not line.startswith("#"))
    return {name: value for name, _, value in pairs}


def parse_fields(value: str) -> dict[str, Any]:
    """Parse a value such as "state=up,pid=12" into a dict, converting numbers."""
    return {
        name: _number(text) for name, _, text in (item.partition("=") for item in value.split(","))
    }


def with_prefix(info: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Return the INFO fields whose names start with `prefix`, with that prefix removed."""
    return {name.removeprefix(prefix): info[name] for name in info if name.startswith(prefix)}


def parse_commands(info: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Return the fields of each command's line in INFO commandstats."""
    return {name: parse_fields(line) for name, line in with_prefix(info, "cmdstat_").items()}


def parse_keyspace(info: Mapping[str, str]) -> dict[int, dict[str, Any]]:
    """Return the fields of each database's line in INFO keyspace."""
    lines = with_prefix(info, "db").items()
    return {int(number): parse_fields(line) for number, line in lines if number.isdecimal()}


def take_keyspace(client: Client) -> dict[int, dict[str, Any]]:
    return parse_keyspace(parse_info(str(client.call("INFO", "keyspace"))))


def parse_indexes(info: dict[str, str]) -> list[dict[str, Any]]:
    """Return the stats of each search index in INFO, with its name escaped for display."""
    indexes = []
    for line in with_prefix(info, "search_index_").values():
        name, _, figures = line.removeprefix("name=").partition(",")
        indexes.append({"name": printable(unquote(name)), **parse_fields(figures)})
    return indexes


def parse_skipped_indexes(info: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for each search index that INFO reports as not loaded.

    Both strings are safe to print.
    """
    for line in with_prefix(info, "search_skipped_index_").values():
        name, _, reason = line.removeprefix("name=").partition(",reason=")
        yield printable(unquote(name)), printable(unquote(reason))


def parse_clients(text: str) -> list[dict[str, str]]:
    """Parse the reply to CLIENT LIST into one dict of fields per client."""
    lines = filter(None, text.split("\n"))
    return [dict(field.partition("=")[::2] for field in line.split(" ")) for line in lines]


def _number(text: str) -> Any:
    if text.isascii() and text.isdigit():
        return int(text)
    try:
        return float(text)
    except ValueError:
        return text


def status_from(text: str, now: float | None = None, *, tls_port: int = 0) -> Status:
    """Parse the reply to INFO everything. Raises ProtocolError if the server is not shardis.

    `now` is the monotonic time of the sample, by default the present. For a TLS connection, pass
    its port as `tls_port`, so that error messages name the right port.
    """
    info = parse_info(text)
    if info.get("redis_mode") == "sentinel":
        raise ProtocolError("this is a sentinel; SENTINEL MASTERS lists the servers it monitors")
    if "shardis_version" not in info:
        raise ProtocolError("the server is not shardis")
    require_supported(info)
    try:
        _require_main_port(info, tls_port)
        shards, workers = (
            [_process(kind, index, info[f"{kind}{index}"]) for index in range(int(info[many]))]
            for kind, many in (("shard", "shards"), ("worker", "workers"))
        )
        return Status(
            redis_version=info["redis_version"],
            shardis_version=info["shardis_version"],
            process_id=int(info["process_id"]),
            uptime_seconds=int(info["uptime_in_seconds"]),
            clients=int(info["connected_clients"]),
            used_memory=int(info["used_memory"]),
            used_memory_human=info["used_memory_human"],
            maxmemory=int(info["maxmemory"]),
            operations_per_second=int(info["instantaneous_ops_per_sec"]),
            keys=sum(shard["keys"] for shard in shards),
            router=_process("router", 0, info["router"]),
            workers=workers,
            shards=shards,
            slots=_slots(info),
            replication=replication_from(info),
            replicator=_replicator(info),
            shape={name: _number(value) for name, value in with_prefix(info, "shape_").items()},
            counters={rate: int(info.get(name, 0)) for rate, name in RATES.items()},
            commands=parse_commands(info),
            taken=time.monotonic() if now is None else now,
        )
    except (KeyError, ValueError, TypeError) as error:
        raise ProtocolError(f"missing or invalid INFO field: {error}") from None


def require_supported(info: Mapping[str, str]) -> None:
    """Raise ProtocolError if INFO server shows a shardis release that is too old."""
    if runs_old_release(info):
        raise ProtocolError(f"the server {TOO_OLD}. Until then, use its own shardctl")


def _require_main_port(info: dict[str, str], tls_port: int) -> None:
    """Raise ProtocolError if `info` came from one shard's port instead of the server's main port.

    The message names `tls_port` as the port that was queried, or INFO's tcp_port if that is 0.
    """
    # On a shard's own port, in cluster mode, INFO lists only that shard and no workers.
    listed = [index for index in range(int(info["shards"])) if f"shard{index}" in info]
    if info.get("redis_mode") == "cluster" and len(listed) == 1 and "worker0" not in info:
        port = tls_port or int(info["tcp_port"])
        raise ProtocolError(
            f"port {port} belongs to shard {listed[0]}; use the server's main port, "
            f"{port - 1 - listed[0]}"
        )


def _process(kind: str, index: int, value: str) -> Process:
    fields = parse_fields(value)
    for needed in ("state", "pid", "rss", "commands", "cpu"):
        if needed not in fields:
            raise KeyError(f"{needed} of {kind} {index}")
    rates = {"cpu_percent": None, "ops_per_second": None}
    return {"kind": kind, "index": index, **fields, **rates}


def _replicator(info: dict[str, str]) -> Process | None:
    """Parse the INFO line of the replication process, or return None if there is none.

    That line has no command count, so 0 is used.
    """
    line = info.get("replicator")
    return _process("replicator", 0, f"commands=0,{line}") if line else None


def process_name(process: Process, separator: str = " ") -> str:
    kind: str = process["kind"]
    return kind if kind in ("router", "replicator") else f"{kind}{separator}{process['index']}"


def _slots(info: dict[str, str]) -> list[dict[str, int]]:
    found = []
    for span, value in with_prefix(info, "slots_").items():
        first, _, last = span.partition("-")
        found.append({"first": int(first), "last": int(last), **parse_fields(value)})
    return sorted(found, key=lambda one: one["first"])


def take_status(client: Client) -> Status:
    """Fetch the current status. Raises ServerError, ProtocolError, OSError."""
    text = client.call("INFO", "everything")
    if not isinstance(text, str):
        raise ProtocolError("unexpected reply to INFO")
    uses_tls = isinstance(client, Client) and client.target.tls  # the dashboard passes an adapter
    return status_from(text, tls_port=client.target.port if uses_tls else 0)


def add_rates(status: Status, earlier: Status) -> None:
    """Set `cpu_percent` and `ops_per_second` for each process in `status`, relative to `earlier`.

    A rate stays None if the process is not serving, has restarted, or had its stats reset.
    """
    seconds = status.taken - earlier.taken
    if seconds <= 0:
        return
    for rate, count in status.counters.items():
        if (increase := count - earlier.counters[rate]) >= 0:
            setattr(status, rate, round(increase / seconds, 1))
    before = {(one["kind"], one["index"]): one for one in earlier.processes}
    for process in status.processes:
        old = before.get((process["kind"], process["index"]))
        if old is None or old["pid"] != process["pid"] or process["state"] not in SERVING:
            continue
        cpu = process["cpu"] - old["cpu"]
        spin = process.get("spin", 0) - old.get("spin", 0)
        commands = process["commands"] - old["commands"]
        if cpu >= 0:
            process["cpu_percent"] = round(max(cpu - spin, 0) * 100 / seconds, 1)
        if commands >= 0:
            process["ops_per_second"] = round(commands / seconds, 1)


def busiest_commands(
    status: Status, earlier: Status, count: int, excluded: Mapping[str, int] | None = None
) -> list[dict[str, Any]]:
    """Return the `count` most called commands since `earlier`, with their rates and mean times.

    `excluded` maps a command name to a number of calls to leave out of its rate, such as the
    caller's own polling. Rejected calls count too, and add `rejected_per_second`.
    """
    seconds = status.taken - earlier.taken
    found = []
    for name, figures in status.commands.items():
        old = earlier.commands.get(name, {})
        calls = figures.get("calls", 0) - old.get("calls", 0)
        microseconds = figures.get("usec", 0) - old.get("usec", 0)
        rejected = max(figures.get("rejected_calls", 0) - old.get("rejected_calls", 0), 0)
        counted = calls + rejected - (excluded or {}).get(name, 0)
        if counted > 0 and seconds > 0 and microseconds >= 0:
            found.append(
                {
                    "command": name,
                    "calls_per_second": round(counted / seconds, 1),
                    "microseconds_per_call": round(microseconds / max(calls, 1), 2),
                }
            )
            if rejected:
                found[-1]["rejected_per_second"] = round(min(rejected, counted) / seconds, 1)
    found.sort(key=lambda one: (-one["calls_per_second"], one["command"]))
    return found[:count]
