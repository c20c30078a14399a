"""Tests the invalidations that CLIENT TRACKING REDIRECT sends to another process.

They must go straight to that process, arrive in order, and use bounded memory.
"""

import asyncio
import os

import pytest

from sessions.push import redirects
from sessions.push.redirects import BATCH_BYTES_MAX, RedirectLinks, RedirectListener

TARGET, GONE, ORIGIN = 7, 8, 9


class Ends:
    async def open(self, directory):
        self.batches, self.broken = [], []
        loop = asyncio.get_running_loop()
        self.listener = RedirectListener(loop, self.deliver)
        self.links = RedirectLinks(loop, self.broken.extend, lambda: asyncio.sleep(0))
        self.path = await self.listener.listen(str(directory))
        self.link = await self.links.connect(self.path)
        return self

    def deliver(self, entries):
        self.batches.append([payload for _, _, payload in entries])
        return [origin for target, origin, _ in entries if target == GONE]

    async def settle(self):
        self.link.flush()
        while self.link.in_flight:
            await self.links.settle()


@pytest.fixture
def run(tmp_path, monkeypatch):
    opened = []

    class Recorded[M](redirects.ControlLink[M]):
        def connection_made(self, transport):
            super().connection_made(transport)
            opened.append(self)

    monkeypatch.setattr(redirects, "ControlLink", Recorded)

    async def with_ends(test):
        ends = await Ends().open(tmp_path)
        try:
            await test(ends)
        finally:
            ends.listener._server.close()
            for link in opened:
                link.close()
                await link.wait_closed()

    return lambda test: asyncio.run(asyncio.wait_for(with_ends(test), 20))


def test_the_first_leaves_at_once_and_the_rest_in_bounded_batches(run):
    async def test(ends):
        large = bytes(BATCH_BYTES_MAX)
        for payload in (b"a", b"b", b"c", large, b"d"):
            assert ends.link.add(TARGET, ORIGIN, payload)
            assert ends.link.in_flight
        await ends.settle()
        assert ends.batches == [[b"a"], [b"b", b"c"], [large], [b"d"]]
        assert ends.broken == []

    run(test)


def test_a_target_or_process_that_has_gone_is_reported(run):
    async def test(ends):
        ends.link.add(GONE, ORIGIN, b"a")
        await ends.settle()
        assert ends.broken == [ORIGIN]
        ends.link.add(TARGET, 10, b"a")
        ends.link.link.close()
        await ends.settle()
        assert ends.broken == [ORIGIN, 10]
        assert not ends.link.add(TARGET, ORIGIN, b"a")
        assert await ends.links.connect(ends.path + "0") is None

    run(test)


def test_a_process_that_falls_behind_is_told_to_invalidate_everything(run, monkeypatch):
    async def test(ends):
        for payload in (b"a" * 200, b"b", b"c"):
            ends.link.add(TARGET, ORIGIN, payload)
        await ends.settle()
        ends.link.add(TARGET, ORIGIN, b"d")
        await ends.settle()
        assert ends.batches == [[b"a" * 200], [None], [b"d"]]

    monkeypatch.setattr(redirects, "UNDELIVERED_BYTES_MAX", 100)
    run(test)


def test_a_deleted_socket_is_created_again_and_its_links_stay(run, tmp_path):
    async def test(ends):
        ends.link.add(TARGET, ORIGIN, b"before")
        await ends.settle()
        os.unlink(ends.path)
        assert await ends.listener.listen(str(tmp_path)) == ends.path
        assert os.access(ends.path, os.F_OK)
        assert await ends.links.connect(ends.path) is ends.link
        ends.link.add(TARGET, ORIGIN, b"a")
        await ends.settle()
        assert ends.batches == [[b"before"], [b"a"]]

    run(test)
