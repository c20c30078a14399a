"""Pub/sub load for tests: many subscribers to one channel, and a steady publisher.

The subscribers run in a separate process:

    python -m tests.support.audience PORT SUBSCRIBERS MESSAGES

It prints "ready" once all have subscribed. At the end, it prints how many subscribers received
every message intact, exactly once and in order.
"""

from __future__ import annotations

import contextlib
import os
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.prober import Latencies
from tests.support.resp_client import encode
from tests.support.servers import ROOT

CHANNEL = "news"
CONFIRMED = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"
READ_BYTES = 1 << 15
SILENCE_SECONDS_MAX = 30.0


def message(number: int) -> bytes:
    return b"%08d" % number


def listen(port: int, subscribers: int, messages: int) -> int:
    """Connect `subscribers` subscribers, and return how many received every message in order.

    `messages` is the number of messages to expect. Stops at the first unexpected data. Returns -1
    if more data arrives after the last message.
    """
    expected = b"".join(encode("message", CHANNEL, message(number)) for number in range(messages))
    places: dict[int, int] = {}
    complete = 0
    with contextlib.ExitStack() as stack:
        ready = stack.enter_context(select.epoll())
        sockets = {}
        for _ in range(subscribers):
            one = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            one.sendall(encode("SUBSCRIBE", CHANNEL))
            assert one.recv(len(CONFIRMED), socket.MSG_WAITALL) == CONFIRMED
            sockets[one.fileno()] = one
            places[one.fileno()] = 0
            ready.register(one, select.EPOLLIN)
        print("ready", flush=True)
        while complete < subscribers and (events := ready.poll(SILENCE_SECONDS_MAX)):
            for number, _ in events:
                data = sockets[number].recv(READ_BYTES)
                if not data or not expected.startswith(data, places[number]):
                    return complete
                places[number] += len(data)
                complete += places[number] == len(expected)
        time.sleep(0.1)  # give any surplus message time to arrive
        return complete if not ready.poll(0) else -1


@dataclass
class Audience:
    """The result of running many subscribers with the context manager `audience`.

    `complete` is the number of subscribers that got all messages. It is set when the `with` block
    ends.
    """

    complete: int = 0


@contextlib.contextmanager
def audience(port: int, subscribers: int, messages: int) -> Iterator[Audience]:
    """Run `subscribers` subscribers to CHANNEL in a subprocess during the `with` block.

    The caller must publish `message(0)` to `message(messages - 1)`, in order, inside the block.
    Afterwards, the yielded Audience tells how many subscribers received them all.
    """
    found = Audience()
    words = [str(word) for word in (port, subscribers, messages)]
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.audience", *words],
        stdout=subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == b"ready\n"
        yield found
        found.complete = int(process.communicate()[0])
    finally:
        process.kill()
        process.wait()


def publish(port: int, subscribers: int, messages: int, per_second: float) -> Latencies:
    """Send PUBLISH commands at a fixed rate, and return the latency of each reply.

    Each latency counts from when the command was due, even if it was sent late. Asserts that each
    PUBLISH reaches `subscribers` clients.
    """
    answer = b":%d\r\n" % subscribers
    found = Latencies()
    received = b""
    sent = 0
    with socket.create_connection(("127.0.0.1", port)) as one:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        started = time.perf_counter()
        while len(found) < messages:
            passed = time.perf_counter() - started
            due = min(messages, int(passed * per_second) + 1)
            calls = [encode("PUBLISH", CHANNEL, message(number)) for number in range(sent, due)]
            if calls:
                one.sendall(b"".join(calls))
                sent = due
            pause = sent / per_second - passed if sent < messages else SILENCE_SECONDS_MAX
            if not select.select([one], [], [], max(0.0, pause))[0]:
                assert sent < messages, "no answer"
                continue
            received += one.recv(READ_BYTES)
            passed = time.perf_counter() - started
            while received.startswith(answer):
                received = received[len(answer) :]
                found.append(passed - len(found) / per_second)
            assert answer.startswith(received), received
    return found


if __name__ == "__main__":
    print(listen(*map(int, sys.argv[1:])))
