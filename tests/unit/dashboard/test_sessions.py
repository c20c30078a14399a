"""Dashboard sessions: throttling of password guesses, and session eviction."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from dashboard.connection import Credentials, Refusal
from dashboard.sessions import ATTEMPTS_WAITING_MAX, Gate, Session, Sessions, TooManyAttempts


async def right() -> str:
    return "in"


async def wrong() -> str:
    raise Refusal("WRONGPASS invalid username-password pair or user is disabled.")


def test_a_flood_of_wrong_passwords_keeps_out_its_own_address_only(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def run() -> None:
        begun, over = asyncio.Event(), asyncio.Event()

        async def pause(seconds: float) -> None:
            begun.set()
            await over.wait()

        monkeypatch.setattr("dashboard.sessions.asyncio.sleep", pause)
        gate = Gate()
        guesses = [
            asyncio.ensure_future(gate.attempt("here", wrong)) for _ in range(ATTEMPTS_WAITING_MAX)
        ]
        await begun.wait()
        with pytest.raises(TooManyAttempts):
            await gate.attempt("here", right)
        assert await gate.attempt("there", right) == "in"
        assert not any(guess.done() for guess in guesses), "each costs a pause"
        over.set()
        outcomes = await asyncio.gather(*guesses, return_exceptions=True)
        assert {type(outcome) for outcome in outcomes} == {Refusal}
        assert await gate.attempt("here", right) == "in"

    asyncio.run(run())


def test_who_has_signed_in_is_not_displaced_by_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Anonymous requests, such as health checks, do not evict a signed-in user's session.

    Regression: each request without a cookie opened a session and held a connection for 60 s.
    """
    resting: list[Session] = []

    async def call(self: Session, *words: object) -> bytes:
        return b"OK"

    async def run() -> None:
        sessions = Sessions(Mock())
        secret, _ = await sessions.enter(Credentials("someone", "secret"))
        for _ in range(5):
            await sessions.enter(Credentials())
        assert sessions.find(secret) is not None
        assert len(sessions.credentials()) == 3
        assert len(resting) >= 6

    monkeypatch.setattr("dashboard.sessions.SESSIONS_MAX", 3)
    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr(Session, "rest", lambda session: resting.append(session))
    asyncio.run(run())
