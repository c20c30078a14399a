"""Clients that use registers, a queue and a lock, and record each operation and its result.

They use redis-py with retries disabled, because a command that is sent twice is two operations.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from random import Random

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.group.linearizability import ANY, Operation, first_violation, queue, register
from tests.group.machines import PASSWORD, PORT
from tests.support.patience import until

REGISTERS = "register:1", "register:2", "register:3"
MODELS = {**dict.fromkeys(REGISTERS, register), "lock": register, "queue": queue}
QUEUE_LENGTH = 8
"""Keep the queue short: each pair of items in uncertain order doubles the checker's states."""
COMPARE_AND_SET = """
local old = redis.call('GET', KEYS[1])
if (old or '') ~= ARGV[1] then return old end
if ARGV[2] == '' then redis.call('DEL', KEYS[1]) else redis.call('SET', KEYS[1], ARGV[2]) end
return old
"""


def plain_client(**options):
    """Return a redis-py client that connects to the load balancer."""
    return redis.Redis("127.0.0.1", PORT, password=PASSWORD, decode_responses=True, **options)


class Histories(contextlib.ExitStack):
    def __init__(self, seed, pause):
        super().__init__()
        self.operations, self.errors = {key: [] for key in MODELS}, Counter()
        self._pause, self._ids, self._seen = pause, itertools.count(), {}
        self._stop, self._is_paused = threading.Event(), False
        jobs = [self._register] * 3 + [self._push, self._pop, self._lock] * 2
        self._busy = [threading.Lock() for _ in jobs]
        pool = self.enter_context(ThreadPoolExecutor(len(jobs)))
        self.callback(self._stop.set)
        self._running = [
            pool.submit(self._repeat, job, Random(f"{seed} {at}"), self._busy[at])
            for at, job in enumerate(jobs)
        ]

    def _repeat(self, job, random, busy):
        timeouts = dict.fromkeys(["socket_timeout", "socket_connect_timeout"], random.randint(2, 5))
        with plain_client(retry=Retry(NoBackoff(), 0), **timeouts) as client:
            while not self._stop.wait(random.uniform(0, 2 * self._pause)):
                with busy:
                    if not self._is_paused:
                        job(client, random, f"{threading.get_native_id()}:{next(self._ids)}")

    def _attempt(self, call, *arguments):
        """Run `call()`, and return an Operation with its start time, end time and result.

        `arguments` are the Operation's `name` and, optionally, its `value` and `expected`. If no
        reply arrives, the end time is infinite. Return None if the reply is an error.
        """
        start = time.monotonic()
        try:
            result = call()
        except redis.ConnectionError, redis.TimeoutError:
            self.errors["no reply"] += 1
            return Operation(start, math.inf, *arguments)
        except redis.ResponseError as error:
            self.errors[str(error).rpartition("error: ")[2][:40]] += 1
            return None  # a refused command must have had no effect
        return Operation(start, time.monotonic(), *arguments)._replace(result=result)

    def _record(self, key, call, *arguments):
        if (operation := self._attempt(call, *arguments)) is None:
            return ANY
        self.operations[key].append(operation)
        return operation.result

    def _register(self, client, random, id):
        key = random.choice(REGISTERS)
        old = self._seen.get(key)

        def transaction():
            return client.pipeline().get(key).incr(f"count:{id[-1]}").set(key, id).execute()[0]

        calls = [
            (lambda: client.get(key), "get"),
            (lambda: client.set(key, id), "set", id),
            (lambda: client.set(key, id, get=True), "swap", id),
            (transaction, "swap", id),
            (lambda: client.eval(COMPARE_AND_SET, 1, key, old or "", id), "cas", id, old),
        ]
        result = self._record(key, *random.choices(calls, [3, 1, 1, 1, 2])[0])
        if result not in (ANY, True):
            self._seen[key] = result

    def _push(self, client, random, id):
        length = self._record("queue", lambda: client.rpush("queue", id), "push", id)
        if length != ANY and length > QUEUE_LENGTH:
            self._pop(client, random, id)

    def _pop(self, client, random, id):
        """Move an item from the queue to a new list named after `id`, and record the pop.

        If the reply is lost, that list still shows which item was popped.
        """
        keys = "queue", f"taken:{id}"
        call = random.choice([lambda: client.lmove(*keys), lambda: client.blmove(*keys, 1)])
        self._record("queue", call, "pop", None, keys[1])

    def _lock(self, client, random, id):
        """Try to lock by setting the key "lock" to `id`, or unlock if this thread holds it."""
        holder = self._record("lock", lambda: client.set("lock", id, nx=True, get=True), "cas", id)
        # `id` starts with the thread ID, so a thread recognizes its own lock even if the reply to
        # the SET that acquired it was lost.
        if holder is None or not holder.startswith(f"{threading.get_native_id()}:"):
            return

        def release():
            return client.eval(COMPARE_AND_SET, 1, "lock", holder, "")

        # Nothing shows which of several attempts took effect, so they count as one operation.
        unanswered = None
        while not self._stop.is_set():
            operation = self._attempt(release, "cas", None, holder)
            if operation is not None and operation.end < math.inf:
                whole = unanswered._replace(end=operation.end) if unanswered else operation
                self.operations["lock"].append(whole)
                return
            unanswered = unanswered or operation
            self._stop.wait(self._pause)

    def await_writes(self, count=5):
        """Wait until `count` new writes are acknowledged, including at least one per key."""
        since = time.monotonic()

        def writes(history):
            recent = itertools.takewhile(lambda one: one.end > since, reversed(history))
            return sum(since < one.start < one.end < math.inf for one in recent if one.value)

        def have_written():
            assert not [client.result() for client in self._running if client.done()]
            counts = [*map(writes, self.operations.values())]
            return all(counts) and sum(counts) >= count

        until(have_written, what=lambda: f"clients cannot write: {self.errors}", ignoring=())

    def longest_pause(self):
        """Return the longest gap between two acknowledged writes, in seconds."""
        writes = [one for one in itertools.chain(*self.operations.values()) if one.value]
        ends = sorted(one.end for one in writes if one.end < math.inf)
        return max(later - earlier for earlier, later in itertools.pairwise(ends))

    def complete(self):
        """Pause the clients, read every key, and return each key's history including that read.

        The clients then resume. The group of servers must be healthy.
        """
        self._is_paused = True
        until(lambda: not any(lock.locked() for lock in self._busy), what="a client hangs")
        found = {key: list(history) for key, history in self.operations.items()}
        pops = [one for one in found["queue"] if one.name == "pop" and one.result == ANY]
        with plain_client() as client:
            start, reads = time.monotonic(), client.pipeline()
            reads.mget(*REGISTERS, "lock").lrange("queue", 0, -1)
            for pop in pops:
                reads.lindex(pop.expected, 0)
            values, items, *taken = reads.execute()
        for key, result in zip(MODELS, [*values, tuple(items)], strict=True):
            found[key].append(Operation(start, time.monotonic(), "get", result=result))
        found["queue"] += [
            pop._replace(result=item) for pop, item in zip(pops, taken, strict=True) if item
        ]
        self._is_paused = False
        return found


def violations(histories):
    for key, history in histories.items():
        if found := first_violation(MODELS[key], history):
            yield "{} is not linearizable: {} after one of {}".format(key, *found)
