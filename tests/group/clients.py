"""Clients that keep writing during failovers, to detect lost, repeated or partial writes.

Each write appends a unique ID to a list, or to two lists in a transaction. The client records
whether it was acknowledged. `Clients.check` later compares these records with the lists.

Other clients block in BLMOVE or BRPOP, to test that no pushed item is lost.
"""

from __future__ import annotations

import contextlib
import enum
import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tests.group.machines import PASSWORD, PRIMARY_PORT, connect
from tests.sentinel.fleet import plain
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode, parse

PAUSE_SECONDS = 0.04
# Each writer appends to its own lists, so that a stalled shard delays only some writers.
TARGETS = [
    *([f"list:{number}"] for number in range(6)),
    ["pair:a", "pair:b"],
    ["pair:c", "pair:d"],
    ["jobs"],
]


class Outcome(enum.Enum):
    UNKNOWN = "got no reply"
    REFUSED = "refused"
    ACKNOWLEDGED = "acknowledged"
    CONFIRMED = "confirmed by both replicas"


def violations(outcomes, lists, may_lose):
    """Yield error messages if one client's writes were lost or wrongly applied.

    `outcomes` maps each ID that the client pushed to its `Outcome`. `lists` has the final contents
    of the lists that it pushed them to. With `may_lose`, only the writes that WAIT confirmed have
    to be present.
    """
    if any(other != lists[0] for other in lists):
        yield "a transaction ran in part"
    counts = Counter(lists[0])
    if repeated := [id for id, count in counts.items() if count > 1]:
        yield f"{len(repeated)} writes ran twice: {repeated[:5]}"
    if refused := [id for id in counts if outcomes.get(id, Outcome.REFUSED) is Outcome.REFUSED]:
        yield f"{len(refused)} refused writes ran: {refused[:5]}"
    for kind in [Outcome.CONFIRMED] if may_lose else [Outcome.CONFIRMED, Outcome.ACKNOWLEDGED]:
        if lost := [id for id, outcome in outcomes.items() if outcome is kind and id not in counts]:
            yield f"{len(lost)} writes were {kind.value}, and are lost: {lost[:5]}"


class Clients(contextlib.ExitStack):
    def __init__(self, machines, use_wait=True):
        super().__init__()
        self.machines, self._use_wait = machines, use_wait
        self.outcomes = [{} for _ in TARGETS]
        self.acknowledged = [0] * len(TARGETS)
        self.probes = set()
        self._ids = itertools.count()
        self._stop = threading.Event()
        self._is_paused = False
        self._writing = [threading.Lock() for _ in TARGETS]
        jobs = [(self._write, at) for at in range(len(TARGETS))]
        jobs += [(self._consume, at) for at in range(6)]
        pool = self.enter_context(ThreadPoolExecutor(len(jobs)))
        self.callback(self._stop.set)
        self._running = [pool.submit(self._reconnecting, *job) for job in jobs]

    def _reconnecting(self, step, number):
        """Call `step(number, client, machine)` repeatedly, until the clients are stopped.

        `number` identifies this client, and selects the first of the three machines that it
        connects to. After a connection error, it moves on to the next one.
        """
        for turn in itertools.count(number):
            machine = self.machines[turn % 3]
            with (
                contextlib.suppress(OSError),
                RespClient(PRIMARY_PORT, host=machine.host, timeout=1) as client,
            ):
                client.send(encode("AUTH", PASSWORD))
                self._read(client, machine)
                while not self._stop.is_set():
                    step(number, client, machine)
            if self._stop.wait(0.1):
                return

    def _read(self, client, machine):
        """Return the next reply. Raise ConnectionError if `machine` is lost or the test ends first.

        This imitates TCP keepalive, which lets a real client notice a dead peer.
        """
        while not (machine.is_lost or self._stop.is_set()):
            with contextlib.suppress(TimeoutError):
                return client.read_reply(0.2)
        raise ConnectionError

    def _write(self, number, client, machine):
        self._stop.wait(PAUSE_SECONDS)
        with self._writing[number]:
            if self._is_paused:
                return
            id, outcomes = str(next(self._ids)), self.outcomes[number]
            commands = [("RPUSH", key, id) for key in TARGETS[number]]
            if len(commands) > 1:
                commands = [("MULTI",), *commands, ("EXEC",)]
            outcomes[id] = Outcome.UNKNOWN
            client.send(b"".join(encode(*command) for command in commands))
            reply = [self._read(client, machine) for _ in commands][-1]
            if reply.startswith(b"-"):
                outcomes[id] = Outcome.REFUSED
            elif b"\n-" not in reply:
                outcomes[id] = Outcome.ACKNOWLEDGED
                self.acknowledged[number] += 1
                if self._use_wait and number % 3 == 0:
                    client.send(encode("WAIT", 2, 200))
                    if self._read(client, machine) == b":2\r\n":
                        outcomes[id] = Outcome.CONFIRMED

    def _consume(self, number, client, machine):
        if number < 3:
            client.send(encode("BRPOP", "probes", 0))
        else:
            client.send(encode("BLMOVE", "jobs", "done", "LEFT", "RIGHT", 0))
        reply = self._read(client, machine)
        if reply.startswith(b"-"):
            self._stop.wait(0.1)
        elif number < 3:
            self.probes.add(plain(parse(reply))[1])

    def await_writes(self, count=5):
        wanted = [done + count for done in self.acknowledged]

        def all_have_written():
            assert not [client.result() for client in self._running if client.done()]
            return all(done >= goal for done, goal in zip(self.acknowledged, wanted, strict=True))

        until(all_have_written, what="a client cannot write", ignoring=())

    def probe(self, primary):
        """Push ten items to the list `probes`, and check that a live consumer pops each one.

        An item would be lost if the primary gave it to a blocked client that is no longer there.
        """
        probes = {str(next(self._ids)) for _ in range(10)}
        for one in probes:
            assert primary.ask("RPUSH", "probes", one).isdigit()
        until(lambda: probes <= self.probes, 30, lambda: f"swallowed: {probes - self.probes}")

    @contextlib.contextmanager
    def paused(self):
        self._is_paused = True
        until(lambda: not any(lock.locked() for lock in self._writing), what="a write hangs")
        yield
        self._is_paused = False

    def check(self, primary, may_lose):
        """Assert that no write on `primary` was lost, repeated or applied only in part.

        Call this inside `paused()`. With `may_lose`, only the writes that WAIT confirmed or an
        earlier check found have to be present.
        """
        keys = [*itertools.chain(*TARGETS), "done"]
        with connect(primary.host) as client:
            reads = [("MULTI",), *(("LRANGE", key, 0, -1) for key in keys), ("EXEC",)]
            found = dict(zip(keys, plain(parse(client.pipeline(reads)[-1])), strict=True))
        found["jobs"] += found["done"]
        problems = []
        for targets, outcomes in zip(TARGETS, self.outcomes, strict=True):
            lists = [found[key] for key in targets]
            problems += [f"{targets}: {one}" for one in violations(outcomes, lists, may_lose)]
            # From now on, every ID in the list must stay, and no missing one may appear.
            outcomes.clear()
            outcomes.update(dict.fromkeys(lists[0], Outcome.CONFIRMED))
        assert not problems, "\n".join(problems)
