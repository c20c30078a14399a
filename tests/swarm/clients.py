"""The client threads. They check that every command gets a reply, and a sensible one."""

from __future__ import annotations

import contextlib
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from random import Random

from tests.checking.ledger import Outcome, Write
from tests.checking.workload import REFUSAL, WAIT_MS
from tests.support.resp_client import RespClient
from tests.swarm.nodes import PROGRESS_SECONDS, Node, until
from tests.swarm.topologies import Group

Command = Sequence[bytes | str | int]
REDIRECTION = re.compile(rb"-(READONLY|MOVED|DAMAGED)")
MISSING = re.compile(
    rb"-.*(no such index|unknown index|index not found|doesn't exist|created at the root)",
    re.IGNORECASE,
)
LISTEN_SECONDS = 0.3
BACKOFF_FACTOR = 4
"""A workload with `backs_off` extends its pause to about this many times its last latency."""
BACKOFF_SECONDS_MAX = PROGRESS_SECONDS / 3


class RefusedError(Exception):
    """A request failed for a legitimate reason, such as an injected fault or a failover."""


class Client:
    """A client that keeps its connection until the server closes it or redirects the client."""

    def __init__(self, group: Group, random: Random) -> None:
        self.group, self.random = group, random
        self._connection: RespClient | None = None
        self._disruptions = 0
        self._entry: Node | None = None  # the server whose primary-port this client uses

    def _connect(self) -> RespClient:
        if not self.group.has_relays:
            return self.group.primary.client(PROGRESS_SECONDS)
        self._entry = self.random.choice((self.group.primary, *self.group.replicas))
        port = self._entry.settings.get("primary-port")
        if port is None or self._entry is self.group.joining:
            raise RefusedError
        return RespClient(port, timeout=PROGRESS_SECONDS)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

    def rebalance(self) -> None:
        """Occasionally disconnect, so that the next connection may go to a newly added replica.

        Do nothing unless this run's clients connect to any server's `primary-port`, which forwards
        them to the primary.
        """
        if self.group.has_relays and self.random.random() < 0.05:
            self.close()

    @property
    def was_disrupted(self) -> bool:
        """Whether there has been a fault or a role change since this client connected."""
        if self._entry and "primary-port" not in self._entry.settings:
            return True
        return bool(self._disruptions % 2) or self._disruptions != self.group.disruptions

    def send(self, *commands: Command) -> list[bytes]:
        """Pipeline commands, and return the raw replies, including errors.

        If the connection breaks after an injected fault or a role change, raise RefusedError. Any
        other disconnect fails the test.
        """
        try:
            if self._connection is None:
                self._disruptions = self.group.disruptions
                self._connection = self._connect()
            replies = self._connection.pipeline(commands)
        except TimeoutError:
            raise AssertionError(f"no reply to {str(commands)[:300]}") from None
        except ConnectionError as error:
            self.close()
            assert self.was_disrupted, f"disconnected for no reason: {str(commands)[:300]}"
            raise RefusedError from error
        if replies and replies[0].startswith(b"-NOPRIMARY") and self.was_disrupted:
            self.close()
            raise RefusedError
        self.group.relayed += self._entry in self.group.replicas
        if any(map(REDIRECTION.match, replies)):
            self.close()
        return replies

    def call(self, *commands: Command) -> list[bytes]:
        """Pipeline commands, and return the raw replies. Error replies raise an exception.

        Errors that a fault can cause, such as -LOADING (see REFUSAL), raise RefusedError. Any other
        error fails the test.
        """
        replies = self.send(*commands)
        self._raise_errors(commands, replies)
        return replies

    def write(self, write: Write, *commands: Command) -> bytes:
        """Send `commands`, which form one atomic write, and return the reply to the last one.

        Sometimes a WAIT follows them. `write` records the outcome: refused, acknowledged, or
        confirmed by all replicas.
        """
        replicas = len(self.group.replicas)
        waits = [("WAIT", replicas, WAIT_MS)] if replicas and self.random.random() < 0.5 else []
        replies = self.send(*commands, *waits)
        is_confirmed = bool(waits) and replies.pop() == b":%d\r\n" % replicas
        if REFUSAL.match(replies[-1]):
            write.answer(Outcome.REFUSED)
        self._raise_errors(commands, replies)
        write.answer(Outcome.CONFIRMED if is_confirmed else Outcome.ACKNOWLEDGED)
        return replies[-1]

    def exchange(self, *paths: str) -> None:
        """Send a pipeline of the checking workload's requests for these commit paths."""
        replicas = self.random.choice([0, len(self.group.replicas)])
        if not self.group.workload.exchange(self.send, self.random, paths, replicas, depth=3):
            raise RefusedError

    def listen(self) -> None:
        """Subscribe to the checking workload's messages for a moment."""
        self.call(self.group.workload.subscription)
        deadline = time.monotonic() + LISTEN_SECONDS
        with contextlib.suppress(ConnectionError, TimeoutError):
            while True:
                self.group.workload.hear(self._connection.read_reply(deadline - time.monotonic()))
        self.close()

    def _raise_errors(self, commands: Sequence[Command], replies: list[bytes]) -> None:
        errors = re.findall(rb"^-.*", b"".join(replies), re.MULTILINE)
        if self.was_disrupted and any(map(MISSING.match, errors)):
            # A crash lost the document or index. Later checks decide whether that was allowed.
            self.close()
            raise RefusedError
        assert all(map(REFUSAL.match, errors)), f"{errors} in reply to {str(commands)[:300]}"
        if errors:
            raise RefusedError


@dataclass(frozen=True)
class Workload:
    """Each of `clients` threads calls `request` in a loop, with a pause between calls.

    If `surges` is true, the pause is skipped during a traffic surge.
    """

    request: Callable[[Client], None]
    clients: int
    pause_seconds: float
    surges: bool
    backs_off: bool = False  # pause longer after slow requests, to spare a slow machine


class Load(contextlib.ExitStack):
    def __init__(self, group: Group, workloads: dict[str, Workload], seed: int) -> None:
        super().__init__()
        self.served: Counter[str] = Counter()
        self.failures: list[Exception] = []
        self._changed = threading.Condition()
        self._active: Collection[str] = ()
        self._is_surging = self._is_over = False
        self._in_flight = 0
        for name, workload in workloads.items():
            for number in range(workload.clients):
                client = Client(group, Random(f"{seed} {name} {number}"))
                thread = threading.Thread(target=self._run, args=(name, workload, client))
                thread.start()
                self.callback(thread.join)
        self.callback(self._end)

    def set(self, active: Collection[str], *, surge: bool = False) -> None:
        """Run only the workloads named in `active`.

        With `surge`, workloads skip their pause between requests. A workload opts out of that with
        `surges=False`.
        """
        with self._changed:
            self._active, self._is_surging = active, surge
            self._changed.notify_all()

    def begin_surge(self) -> None:
        self.set(self._active, surge=True)

    def end_surge(self) -> None:
        self._is_surging = False

    def drain(self) -> None:
        """Stop all workloads, and wait for the replies in flight."""
        self.set(())
        until("all commands are answered", lambda: not self._in_flight, 2 * PROGRESS_SECONDS)
        self.check()

    @contextlib.contextmanager
    def suspended(self, *names: str) -> Iterator[None]:
        """Stop the named workloads, or all, for the duration of the block."""
        active = self._active
        self.drain()
        self.set([name for name in active if names and name not in names])
        yield
        self.set(active)

    def check(self) -> None:
        if self.failures:
            raise self.failures[0]

    def await_service(self) -> None:
        """Wait until the server has answered at least one more request of each running workload."""
        before = self.served.copy()
        for name in self._active:
            until(f"{name} is served", lambda n=name: self.failures or self.served[n] > before[n])
        self.check()

    def _end(self) -> None:
        with self._changed:
            self._is_over = True
            self._changed.notify_all()

    def _turns(self, name: str) -> Iterator[None]:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._is_over or name in self._active)
                if self._is_over:
                    return
                self._in_flight += 1
            yield

    def _run(self, name: str, workload: Workload, client: Client) -> None:
        for _ in self._turns(name):
            is_served, began = False, time.monotonic()
            try:
                workload.request(client)
                is_served = True
                client.rebalance()
            except RefusedError:
                pass
            except Exception as error:
                self.failures.append(error)
                client.close()
            backoff = BACKOFF_FACTOR * (time.monotonic() - began) * workload.backs_off
            pause = max(workload.pause_seconds, min(backoff, BACKOFF_SECONDS_MAX))
            with self._changed:
                self._in_flight -= 1
                self.served[name] += is_served
                if not (is_served and workload.surges and self._is_surging):
                    self._changed.wait(pause * client.random.uniform(0.5, 1.5))
        client.close()
