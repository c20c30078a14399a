"""Compares messages with loans, sent through a socket that is often full, with a list."""

from collections import deque
from contextlib import closing
from random import Random

import pytest
from tests.probes.loans import MOST, outstanding, send_lent

from actors.ipc.mailbox import MemoryLink
from actors.ipc.zmtp import ZmtpLink, trim_links
from tests.support.patience import attempts

SIZES = (1, 2, 200, 255, 256, 9000, 70_000, 400_000)


def draw(rng):
    pieces = [rng.randbytes(rng.choice(SIZES)) for _ in range(2 * rng.randint(0, MOST) + 1)]
    for index in range(0, len(pieces) - 1, 2):
        if rng.random() < 0.3:
            pieces[index] = b""  # a loan begins the message, or follows another
    return pieces


@pytest.fixture
def links(tmp_path):
    endpoint = f"ipc://{tmp_path}/link"
    with closing(ZmtpLink(endpoint, True)) as sender, closing(ZmtpLink(endpoint, False)) as reader:
        yield sender, reader
    assert outstanding() == 0


@pytest.mark.parametrize("seed", range(6))
def test_messages_arrive_whole_and_in_order(links, seed):
    (sender, reader), rng, model = links, Random(seed), deque()

    def read():
        assert sender.fetch() is None
        sender.check()
        if (message := reader.fetch()) is not None:
            assert message == model.popleft()

    for _ in range(60):
        pieces = draw(rng)
        model.append(b"".join(pieces))
        if rng.random() < 0.8:
            send_lent(sender, pieces)
        else:
            sender.post(model[-1])
        sender.check()
        trim_links()
        for _ in range(rng.choice((0, 0, 1, 6))):
            read()
    for _ in attempts(pause_seconds=0):
        if not model:
            break
        read()
    assert outstanding() == 0


@pytest.mark.parametrize("end", [0, 1])
def test_loans_are_not_copied_and_return_when_an_end_closes(links, end):
    sender, reader = links
    for link in (sender, reader, sender):
        assert link.fetch() is None
    for _ in range(40):
        send_lent(sender, [b"head", bytes(500_000), b"tail"])
    assert outstanding() > 20
    assert sender.buffer_bytes < 200_000
    links[end].close()
    assert sender.fetch() is None
    send_lent(sender, [b"head", b"late", b"tail"])
    sender.check()
    assert outstanding() == 0


def test_other_links_copy_the_loans():
    sender, reader = MemoryLink.pair("pair")
    send_lent(sender, [b"a", b"bc", b"", b"d", b"e"])
    assert (reader.fetch(), outstanding()) == (b"abcde", 0)
