"""Measures how the CPU time of a task grows when its input gets ten times as large.

Members arrive in random order, and in the order of another hash table. The latter is what copying
a collection gives, and makes linear probing quadratic if both tables share a seed.
"""

from __future__ import annotations

import random
import resource
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.macro.large_sweep import FLOOR_MS, Args, Client
from bench.macro.scenarios import Options, say
from bench.macro.servers import NEWEST, Server, start_redis, start_shardis
from bench.macro.throughput import table
from protocol.replies import elements

FACTOR: Final = 10
GROWTH_MAX: Final = 15
BATCH: Final = 1000
MILLION: Final = 1_000_000
SERVERS: Final[dict[str, Callable[..., Server]]] = {
    NEWEST: lambda *options: start_redis((), NEWEST, options),
    "shardis-1+2": partial(start_shardis, 1, 2, "--auto-unite", "no"),
}


class Run(NamedTuple):
    """What a task may use. Everything on `stack` is closed afterwards."""

    server: Server
    client: Client
    stack: ExitStack
    size: int

    def connect(self) -> Client:
        return self.stack.enter_context(closing(Client(self.server, self.client.pids)))

    def load(self, commands: Iterable[Args]) -> None:
        for some in batched(commands, BATCH, strict=False):
            self.client.run(some)

    def cpu_ms(self, commands: Iterable[Args]) -> float:
        before = self.client.cpu_ms()
        self.load(commands)
        return self.client.cpu_ms() - before


Order = Callable[[Run], list[bytes]]


class Task(NamedTuple):
    name: str
    size: int  # the larger one
    cpu_ms: Callable[[Run], float]
    needs_module: bool = False


def in_batches(words: Args, members: Iterable[bytes]) -> Iterator[Args]:
    return ([*words, *some] for some in batched(members, BATCH, strict=False))


def strings(reply: bytes) -> list[bytes]:
    return [item.split(b"\r\n")[1] for item in elements(reply) or ()]


def shuffled(run: Run) -> list[bytes]:
    """Names with one hash tag, which as keys all share a table."""
    return [b"{t}:%d" % n for n in random.Random(1).sample(range(run.size), run.size)]


def as_listed(run: Run) -> list[bytes]:
    run.load(in_batches([b"SADD", b"{t}source"], shuffled(run)))
    return strings(run.client.run([[b"SMEMBERS", b"{t}source"]])[0])


def as_scanned(run: Run) -> list[bytes]:
    run.load(in_batches([b"SADD", b"{t}source"], shuffled(run)))
    names: list[bytes] = []
    cursor = b"0"
    while cursor != b"0" or not names:
        (reply,) = run.client.run([[b"SSCAN", b"{t}source", cursor, b"COUNT", b"1000"]])
        head, page = elements(reply) or []
        cursor = head.split()[1]
        names += strings(page)
    return names


def union(run: Run) -> float:
    run.load(in_batches([b"SADD", b"{t}set"], shuffled(run)))
    return run.cpu_ms([[b"ZUNIONSTORE", b"{t}union", b"1", b"{t}set"]])


def set_and_delete(order: Order, run: Run) -> float:
    names = order(run)
    pairs = (word for name in names for word in (name, b"1"))
    return run.cpu_ms([*in_batches([b"MSET"], pairs), *in_batches([b"DEL"], names)])


def fill(command: bytes, order: Order, run: Run) -> float:
    before, after = [b"1"] * (command == b"ZADD"), [b"1"] * (command == b"HSET")
    words = [word for name in order(run) for word in (*before, name, *after)]
    return run.cpu_ms(in_batches([command, b"copy"], words))


def draw(order: Order, run: Run) -> float:
    run.load(in_batches([b"SADD", b"copy"], order(run)))
    return run.cpu_ms([[b"SRANDMEMBER", b"copy"]] * (run.size // FACTOR))


def mget(run: Run) -> float:
    keys = [b"key:%d" % n for n in range(run.size)]
    run.load(in_batches([b"MSET"], (word for key in keys for word in (key, b"value"))))
    return run.cpu_ms([[b"MGET", *keys]])


def add_samples(is_random: bool, run: Run) -> float:
    times = range(run.size, 0, -1)
    order = random.Random(1).sample(times, run.size) if is_random else times
    return run.cpu_ms([b"TS.ADD", b"series", b"%d" % (1000 * time), b"1"] for time in order)


def kill_clients(run: Run) -> float:
    ids = [run.connect().run([[b"CLIENT", b"ID"]])[0][1:-2] for _ in range(run.size)]
    return run.cpu_ms([b"CLIENT", b"KILL", b"ID", one] for one in ids)


def track(run: Run) -> float:
    clients = [run.connect() for _ in range(run.size)]
    for client in clients:
        client.run([[b"HELLO", b"3"], [b"CLIENT", b"TRACKING", b"ON"], [b"GET", b"hot"]])
    before = run.client.cpu_ms()
    for client in clients[:: run.size // 100]:
        client.run([[b"GET", b"hot"]] * (run.size // FACTOR))
    return run.client.cpu_ms() - before


def save_users(run: Run) -> float:
    rules = b"on >secret%d ~app:%d:* +@read +@write -@dangerous"
    run.load([b"ACL", b"SETUSER", b"u%d" % n, *(rules % (n, n)).split()] for n in range(run.size))
    return run.cpu_ms([[b"ACL", b"SAVE"]])


ORDERS: Final = {"random": shuffled, "SMEMBERS": as_listed, "SSCAN": as_scanned}
ORDERED: Final[dict[str, Callable[[Order, Run], float]]] = {
    "MSET and DEL": set_and_delete,
    "SADD": partial(fill, b"SADD"),
    "HSET": partial(fill, b"HSET"),
    "ZADD": partial(fill, b"ZADD"),
    "SRANDMEMBER after SADD": draw,
}
TASKS: Final = (
    Task("ZUNIONSTORE of a set", MILLION, union),
    *(
        Task(f"{name} in {label} order", MILLION // 2, partial(task, order))
        for name, task in ORDERED.items()
        for label, order in ORDERS.items()
    ),
    Task("MGET on two shards", MILLION, mget),
    Task("TS.ADD newest first", 20_000, partial(add_samples, False), needs_module=True),
    Task("TS.ADD in random order", 20_000, partial(add_samples, True), needs_module=True),
    Task("CLIENT KILL ID of each client", 5000, kill_clients),
    Task("GET of a key that all clients track", 9000, track),
    Task("ACL SAVE", 5000, save_users),
)


def measure(start: Callable[..., Server], task: Task, size: int) -> float:
    with ExitStack() as stack:
        users = Path(stack.enter_context(tempfile.TemporaryDirectory()), "users.acl")
        users.touch()
        server = start("--aclfile", str(users))
        stack.callback(server.stop)
        client = stack.enter_context(closing(Client(server)))
        return task.cpu_ms(Run(server, client, stack, size))


def growth(options: Options, tasks: Sequence[Task]) -> dict[str, Any]:
    """Map each task and server to its least CPU time in ms, for the small and the large input."""
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    rows: dict[str, dict[str, list[float]]] = {}
    for task in tasks:
        rows[task.name] = {
            name: [
                round(min(measure(start, task, size) for _ in range(options.rounds)), 1)
                for size in (task.size // FACTOR, task.size)
            ]
            for name, start in SERVERS.items()
            if name != NEWEST or not task.needs_module
        }
        say(f"{task.name}: {rows[task.name]}")
    return {"failed": {}, "growth": rows}


def render(result: dict[str, Any]) -> str:
    def cells(times: list[float] | None) -> list[str]:
        if times is None:
            return ["", ""]
        factor = times[1] / max(times[0], FLOOR_MS)
        return [f"{times[1]:.0f}", f"**{factor:.1f}**" if factor > GROWTH_MAX else f"{factor:.1f}"]

    head = ["Task", *(f"{name}, {column}" for name in SERVERS for column in ("ms", "growth"))]
    rows = [
        [task, *(cell for name in SERVERS for cell in cells(row.get(name)))]
        for task, row in result["growth"].items()
    ]
    return (
        f"CPU time of all server processes, and its ratio to that for 1/{FACTOR} of the input. "
        f"Ratios above {GROWTH_MAX} are bold.\n\n{table(head, rows)}"
    )
