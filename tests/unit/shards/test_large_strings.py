"""The memory use of large strings under the commands that change them."""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import zmq

from actors.ipc.mailbox import DIRECT, MemoryLink, ZmqLink
from tests.support.envelopes import Part
from tests.support.resp_client import encode
from tests.support.shard import Shard
from tests.unit.shards.execution.batch.test_executor import large

SIZE = 40 << 20  # large enough that malloc uses a separate mmap


@contextmanager
def room_for(size: int) -> Iterator[None]:
    """Limit this process to mapping `size` more bytes than it has mapped now."""
    pages = int(Path("/proc/self/statm").read_text().split()[0])
    before = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (pages * resource.getpagesize() + size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, before)


@pytest.mark.skipif(not DIRECT, reason="libzmq's functions were not found")
@pytest.mark.parametrize("room", [SIZE * 3, SIZE + SIZE // 2], ids=["mapped", "copied"])
def test_a_string_leaves_the_message_that_brought_it(room: int) -> None:
    """Modifying a large value moves it out of the ZeroMQ message in which it arrived.

    Its pages are remapped, or copied if `room`, the spare address space in bytes, is too small.
    """
    value = bytes(range(256)) * (SIZE // 256) + b"end"
    command: list[bytes | str | int] = ["SET", "k", value]
    shard, main = Shard(workers=0), MemoryLink.pair("main")
    shard.links.append(main[0])
    with zmq.Context() as context:
        links = [ZmqLink(context, "inproc://bulk", bind) for bind in (True, False)]
        shard.executor.add_links(main[1], links[0])
        links[1].post(encode(*command))
        shard.send(large(command, 1))
        assert shard.parts() == [Part(0, 0, b"+OK\r\n", 1)]
        with room_for(room):
            assert shard.call("SETRANGE", "k", SIZE, "END") == b":%d\r\n" % len(value)
        assert shard.keyspace.read_string(0, b"k") == value[:SIZE] + b"END"
        for link in links:
            link.close()
