"""The control link: framing of fragmented input, matching replies to requests, and peer exit."""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
import uvloop
from hypothesis import given
from hypothesis import strategies as st

from actors.ipc import control
from actors.ipc.control import (
    ANSWER,
    FRAME_BYTES_MAX,
    NOTICE,
    REQUEST,
    ControlClosed,
    ControlFailure,
    ControlLink,
    FrameError,
    Frames,
)

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.binary() | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=8,
)
Runner = Callable[[Coroutine[Any, Any, None]], None]


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Runner:
    factory = asyncio.new_event_loop if request.param == "asyncio" else uvloop.new_event_loop

    def runner(coroutine: Coroutine[Any, Any, None]) -> None:
        with asyncio.Runner(loop_factory=factory) as loop:
            loop.run(asyncio.wait_for(coroutine, 10))

    return runner


async def close(*links: ControlLink) -> None:
    """Close the links, and let the event loop finish cleaning them up."""
    for link in links:
        link.close()
    for link in links:
        await link.wait_closed()
    await asyncio.sleep(0)


@pytest.mark.long
@given(bodies=st.lists(VALUES, max_size=5), cuts=st.lists(st.integers(1, 9), min_size=1))
def test_frames_survive_any_cuts(bodies: list[Any], cuts: list[int]) -> None:
    stream = b"".join(Frames.encode(REQUEST, at, body) for at, body in enumerate(bodies))
    frames, found, at = Frames(), [], 0
    while at < len(stream):
        size = cuts[at % len(cuts)]
        found += frames.feed(stream[at : at + size])
        at += size
    assert found == [(REQUEST, number, body) for number, body in enumerate(bodies)]


def test_a_string_that_is_not_utf8_arrives_as_it_was() -> None:
    text = b"caf\xe9".decode("utf-8", "surrogateescape")
    assert Frames().feed(Frames.encode(REQUEST, 1, text)) == [(REQUEST, 1, text)]


@pytest.mark.parametrize(
    "data",
    [
        struct.pack(">I", FRAME_BYTES_MAX + 1),
        struct.pack(">I", 1) + b"\xc1",
        struct.pack(">I", 1) + b"\x07",
        struct.pack(">I", 4) + b"\x93\x09\x01\xc0",
    ],
)
def test_a_stream_that_is_no_control_stream_is_refused(data: bytes) -> None:
    with pytest.raises(FrameError):
        Frames().feed(data)


def test_answers_find_their_requests_whatever_their_order(run: Runner) -> None:
    async def scenario() -> None:
        left, right = socket.socketpair()
        gates = [asyncio.Event() for _ in range(3)]

        async def answer(message: dict[str, Any]) -> int:
            await gates[message["n"]].wait()
            return int(message["n"]) * 10

        async with asyncio.TaskGroup() as group:
            asker = await ControlLink.connect(left)
            answerer = await ControlLink.connect(right, answer)
            tasks = [group.create_task(asker.request({"n": n})) for n in range(3)]
            for n in (2, 0, 1):
                gates[n].set()
                assert await tasks[n] == n * 10
        await close(asker, answerer)

    run(scenario())


@pytest.mark.parametrize(("number", "is_bug"), [(errno.ENOSPC, False), (errno.EBADF, True)])
def test_a_full_disk_is_logged_without_a_traceback(
    run: Runner, caplog: pytest.LogCaptureFixture, number: int, is_bug: bool
) -> None:
    def fail(message: dict[str, Any]) -> None:
        raise OSError(number, "the reason")

    async def scenario() -> None:
        left, right = socket.socketpair()
        asker = await ControlLink.connect(left)
        answerer = await ControlLink.connect(right, fail)
        with pytest.raises(ControlFailure, match="the reason"):
            await asker.request({"op": "x"})
        await close(asker, answerer)

    run(scenario())
    assert "the reason" in caplog.text
    assert ("Traceback" in caplog.text) == is_bug


def test_a_request_fails_with_the_text_of_the_other_side(run: Runner) -> None:
    async def scenario() -> None:
        left, right = socket.socketpair()

        def fail(message: dict[str, Any]) -> None:
            raise LookupError("no such thing")

        asker = await ControlLink.connect(left)
        answerer = await ControlLink.connect(right, fail)
        with pytest.raises(ControlFailure, match="LookupError: no such thing"):
            await asker.request({"op": "x"})
        with pytest.raises(ControlFailure, match="no request handler"):
            await answerer.request({"op": "x"})
        await close(asker, answerer)

    run(scenario())


def test_what_is_too_long_fails_and_the_link_goes_on(
    run: Runner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: an oversized reply closed the link, which made the shard exit."""
    monkeypatch.setattr(control, "FRAME_BYTES_MAX", 100)

    async def later(length: int) -> bytes:
        return bytes(length)

    async def scenario() -> None:
        left, right = socket.socketpair()
        asker = await ControlLink.connect(left)
        answerer = await ControlLink.connect(
            right, lambda message: (later if message["later"] else bytes)(message["length"])
        )
        for is_later in (False, True):
            with pytest.raises(ControlFailure, match="too large"):
                await asker.request({"length": 1000, "later": is_later})
            assert await asker.request({"length": 1, "later": is_later}) == b"\0"
        with pytest.raises(ControlFailure, match="too large"):
            await asker.request({"op": "x" * 1000})
        asker.notify({"op": "long", "text": "x" * 1000})
        assert await asker.request({"length": 2, "later": False}) == b"\0\0"
        await close(asker, answerer)

    run(scenario())


def test_requests_end_when_the_peer_is_gone(run: Runner) -> None:
    async def scenario() -> None:
        left, right = socket.socketpair()
        closed = asyncio.Event()
        link = await ControlLink.connect(left, on_close=closed.set)
        waiting = link.start_request({"op": "never answered"})
        right.close()
        await closed.wait()
        with pytest.raises(ControlClosed):
            await waiting
        with pytest.raises(ControlClosed):
            await link.request({"op": "too late"})
        link.notify({"op": "lost"})

    run(scenario())


def test_a_handler_may_return_a_future(run: Runner) -> None:
    async def scenario() -> None:
        left, right = socket.socketpair()
        futures = [asyncio.get_running_loop().create_future() for _ in range(4)]
        asker = await ControlLink.connect(left)
        answerer = await ControlLink.connect(right, lambda message: futures[message["at"]])
        unfinished, failed, cancelled, done = (asker.start_request({"at": at}) for at in range(4))
        futures[3].set_result("done")
        assert await done == "done"
        futures[1].set_exception(ControlClosed("a third process has exited"))
        futures[2].cancel()
        with pytest.raises(ControlFailure, match="third process"):
            await failed
        with pytest.raises(ControlFailure, match="cancelled"):
            await cancelled
        await close(asker, answerer)
        assert futures[0].cancelled()
        with pytest.raises(ControlClosed):
            await unfinished

    run(scenario())


def test_a_late_answer_is_dropped(run: Runner) -> None:
    async def scenario() -> None:
        left, right = socket.socketpair()
        gate = asyncio.Event()

        async def answer(message: dict[str, Any]) -> str:
            if message["slow"]:
                await gate.wait()
            return "done"

        asker = await ControlLink.connect(left)
        answerer = await ControlLink.connect(right, answer)
        with pytest.raises(TimeoutError):
            await asker.request({"slow": True}, timeout=0.01)
        gate.set()
        assert await asker.request({"slow": False}) == "done"
        await close(asker, answerer)

    run(scenario())


def test_what_arrives_during_a_request_that_blocks_is_not_overtaken(run: Runner) -> None:
    """Messages that arrive during a blocking request are handled before later ones.

    Regression: a shard handled a pause message ("hold") after the "release" that should have ended
    it, and so paused forever.
    """

    async def scenario() -> None:
        left, right = socket.socketpair()
        heard: list[str] = []
        done = asyncio.Event()

        def hear(message: dict[str, Any]) -> None:
            heard.append(message["op"])
            if message["op"] == "release":
                done.set()

        def ask() -> None:
            right.sendall(Frames.encode(NOTICE, 0, {"op": "hold"}))
            right.sendall(Frames.encode(ANSWER, 1, "answered"))
            assert link.request_now({}, lambda _: NotImplemented, 5.0) == "answered"
            right.sendall(Frames.encode(NOTICE, 0, {"op": "release"}))

        link = await ControlLink.connect(left, hear)
        asyncio.get_running_loop().call_soon(ask)
        await done.wait()
        right.close()
        await link.wait_closed()
        assert heard == ["hold", "release"]

    run(scenario())
