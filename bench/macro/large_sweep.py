"""Measures the CPU time of single requests on large values or many keys, as a ratio to Redis 8.

Each command runs in three forms: by itself, in a cross-shard EXEC and in a cross-shard script.
"""

from __future__ import annotations

import socket
import statistics
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from itertools import groupby, islice
from typing import Any

from bench.macro import load, machine, process
from bench.macro.large_cases import Dataset, LargeCase, expand
from bench.macro.scenarios import Options, say, session
from bench.macro.servers import Server, ServerFailed, Variant
from bench.macro.sweep import PUBLISHED, RECEIVE_BYTES, REFERENCE
from bench.macro.throughput import table
from protocol.client.requests import encode
from protocol.replies import replies

Args = list[bytes]

# Ratios count Redis's time as at least this, so that the fixed cost of a round trip between shards
# does not give a cheap command a huge ratio.
FLOOR_MS = 1.0
RATIO_MAX = 12
LOADED_AT_ONCE = 2000
SETTLE_SECONDS = 0.01  # time for the server to free values in the background
END = b"end-of-request"
OTHER_KEYS = [b"{a}read", b"{b}read"]  # on different shards
SCRIPT = b"redis.call('MGET', unpack(KEYS)) return redis.call(unpack(ARGV))"
FORMS: dict[str, Callable[[Args], list[Args]]] = {
    "alone": lambda args: [args],
    "EXEC": lambda args: [[b"MULTI"], [b"MGET", *OTHER_KEYS], args, [b"EXEC"]],
    "script": lambda args: [[b"EVAL", script_for(args), b"2", *OTHER_KEYS, *args]],
}


def script_for(args: Args) -> bytes:
    """Return a Lua script that reads its KEYS and then runs the command in its ARGV.

    The script ends in a comment with a checksum of `args`, so each command gets its own script.
    """
    # The server remembers which scripts it could not batch with other requests. With one shared
    # script, measuring one command would affect the next.
    return b"%b -- %d" % (SCRIPT, zlib.crc32(b"".join(args)))


class Client:
    """A connection to a server under test.

    It loads the dataset into databases 0 and 2, so that modified keys in 0 can be restored from 2.
    """

    def __init__(self, server: Server, pids: Sequence[int] = ()) -> None:
        self.pids = pids or process.tree(server.roots[0])
        self.connection = socket.create_connection(("127.0.0.1", server.port), load.RUN_SECONDS_MAX)

    def close(self) -> None:
        self.connection.close()

    def send(self, commands: Iterable[Args]) -> list[bytes]:
        self.connection.sendall(b"".join(map(encode, [*commands, [b"ECHO", END]])))
        data = bytearray()
        while not data.endswith(END + b"\r\n"):
            if not (chunk := self.connection.recv(RECEIVE_BYTES)):
                raise ServerFailed("the connection was closed")
            data += chunk
        return replies(bytes(data))[:-1]

    def run(self, commands: Iterable[Args]) -> list[bytes]:
        """As `send`, but raises ServerFailed on an error reply."""
        found = self.send(commands)
        if error := next((reply for reply in found if reply.startswith(b"-")), None):
            raise ServerFailed(error.decode(errors="replace").strip())
        return found

    def cpu_ms(self) -> float:
        """The server's CPU time so far."""
        time.sleep(0.001)  # the clock of a running process lags until it is descheduled
        return sum(map(process.own_cpu_seconds, self.pids)) * 1e3

    def load(self, dataset: Dataset) -> None:
        self.send([[b"FLUSHALL"]])
        for database in (b"2", b"0"):
            commands = dataset.commands()
            while some := list(islice(commands, LOADED_AT_ONCE)):
                self.send([[b"SELECT", database], *some])

    def restore(self, keys: Sequence[bytes]) -> None:
        copies = ([b"COPY", key, key, b"DB", b"0"] for key in keys)
        self.send([[b"DEL", *keys], [b"SELECT", b"2"], *copies, [b"SELECT", b"0"]])

    def field(self, section: bytes, name: bytes) -> bytes:
        return self.send([[b"INFO", section]])[0].partition(name + b":")[2].split()[0]

    def timed(self, commands: list[Args]) -> tuple[float, bytes]:
        """Run the commands. Return the server's CPU time in ms, and the last reply."""
        before = self.cpu_ms()
        reply = self.send(commands)[-1]
        return self.cpu_ms() - before, reply


def written_keys(reference: Client, args: Args) -> list[bytes]:
    (reply,) = reference.send([[b"COMMAND", b"GETKEYSANDFLAGS", *args]])
    found = replies(reply.partition(b"\n")[2])
    return list({one.split(b"\r\n")[2] for one in found if b"+RO\r\n" not in one})


def measure(clients: dict[str, Client], args: Args, form: str, rounds: int) -> dict[str, float]:
    """Return each server's median CPU time in ms, or {} if Redis rejects the request.

    `form` is the key in FORMS that says how to send the command `args`.
    """
    reference = clients[REFERENCE]
    samples: dict[str, list[float]] = {name: [] for name in clients}
    for _ in range(rounds):
        changes = reference.field(b"persistence", b"rdb_changes_since_last_save")
        for name, client in clients.items():
            spent_ms, reply = client.timed(FORMS[form](args))
            if reply.removeprefix(b"*2\r\n*2\r\n$-1\r\n$-1\r\n").startswith(b"-"):
                if client is reference:
                    return {}
                raise ServerFailed(f"{args[0].decode()}, {form}: {reply!r}")
            samples[name].append(spent_ms)
        if changes != reference.field(b"persistence", b"rdb_changes_since_last_save"):
            keys = written_keys(reference, args)
            for client in clients.values():
                client.restore(keys)
            time.sleep(SETTLE_SECONDS)
    return {name: statistics.median(values) for name, values in samples.items()}


def sweep(
    variants: Sequence[Variant], options: Options, cases: Sequence[LargeCase]
) -> dict[str, Any]:
    """Measure each case's CPU time as a plain command, in an EXEC and in a script.

    `variants` are the servers to compare, starting with Redis 8. For each of the others, the result
    maps every request to [Redis's ms, this server's ms, ratio].
    """
    rows: dict[str, dict[str, list[float]]] = {v.name: {} for v in variants[1:]}
    with session() as opened, ExitStack() as stack:
        clients: dict[str, Client] = {}
        for variant in variants:
            if (server := opened.start(variant)) is None:
                raise ServerFailed(f"{variant.name} is needed: {opened.failed}")
            clients[variant.name] = stack.enter_context(closing(Client(server)))
        for name in rows:  # otherwise the server would gradually move the keys to one shard
            clients[name].send([[b"CONFIG", b"SET", b"auto-unite", b"no"]])
        for dataset, group in groupby(cases, lambda case: case.dataset):
            say(dataset.name)
            for client in clients.values():
                client.load(dataset)
            for case in group:
                args = expand(case.command, dataset.count)
                for form in FORMS:
                    spent = measure(clients, args, form, options.rounds)
                    for name in rows if spent else ():
                        theirs, ours = spent[REFERENCE], spent[name]
                        figures = theirs, ours, ours / max(theirs, FLOOR_MS)
                        rows[name][f"{case.name}: {form}"] = [round(one, 2) for one in figures]
        version = clients[REFERENCE].field(b"server", b"redis_version").decode()
    facts = {"machine": machine.describe(), "redis": version, "rounds": options.rounds}
    return {"failed": {}, "large": {**facts, "rows": rows}}


def slowest(swept: dict[str, Any], count: int | None = PUBLISHED) -> str:
    """Format as Markdown the `count` cases in `swept` that are slowest relative to Redis.

    Each case was measured as a plain command, in an EXEC and in a script. Only the slowest of the
    three is shown. If `count` is None, every measurement is shown.
    """
    facts = swept["machine"]
    parts = [
        f"CPU time per request of all server processes; medians of {swept['rounds']} rounds. "
        f"Redis is charged at least {FLOOR_MS:g} ms.\n{facts['cpu']}, {facts['cores']} cores, "
        f"commit {facts['commit']}{' with uncommitted changes' * facts['dirty']}, {facts['time']}."
    ]
    for name, row in swept["rows"].items():
        cells: dict[str, list[str]] = {}
        for request, figures in sorted(row.items(), key=lambda item: -item[1][2]):
            case, data, form = request.replace("|", " ").split(": ")
            line = [f"`{case}`", data, form, *(f"{figure:.1f}" for figure in figures)]
            cells.setdefault(case + data if count else request, line)
        if ratios := [figures[2] for figures in row.values()]:
            head = ["Case", "Data", "Form", f"Redis {swept['redis']}, ms", f"{name}, ms", "Ratio"]
            parts += [
                table(head, list(cells.values())[:count]),
                f"Of {len(row)} requests, {sum(ratio > RATIO_MAX for ratio in ratios)} have a "
                f"ratio above {RATIO_MAX}.",
            ]
    return "\n\n".join(parts)
