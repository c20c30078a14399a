"""Tests the dashboard's checks of an HTTP request's origin, host, credentials and body."""

from __future__ import annotations

import asyncio
import base64
from typing import Any

import pytest
from starlette.exceptions import HTTPException
from starlette.requests import Request

from dashboard.connection import Credentials
from dashboard.requests import (
    basic_credentials,
    body_of,
    is_literal,
    is_local,
    require_own_page,
)


def request(**headers: str) -> Request:
    pairs = [(name.replace("_", "-").encode(), text.encode()) for name, text in headers.items()]
    return Request({"type": "http", "headers": pairs})


@pytest.mark.parametrize(
    "host", ["127.0.0.1:8379", "localhost:8379", "[::1]:8379", "10.0.0.7", "a.localhost"]
)
def test_an_address_belongs_to_nobody_else(host: str) -> None:
    assert is_literal(request(host=host))


@pytest.mark.parametrize(
    "host", ["evil.example:8379", "127.0.0.1.evil.example", "", "localhost.x", "["]
)
def test_a_name_may_be_another_site_s(host: str) -> None:
    assert not is_literal(request(host=host))


@pytest.mark.parametrize(
    ("host", "expected"),
    [("127.0.0.1", True), ("::1", True), ("::ffff:127.0.0.1", True), ("10.0.0.7", False)],
)
def test_only_this_machine_is_local(host: str, expected: bool) -> None:
    assert is_local(Request({"type": "http", "headers": [], "client": (host, 1)})) is expected


OWN = {"host": "127.0.0.1:8379", "content_type": "application/json"}


@pytest.mark.parametrize(
    ("changes", "status"),
    [
        ({"origin": "http://127.0.0.1:8000"}, 403),
        ({"origin": "null"}, 403),
        ({"origin": "http://["}, 403),
        ({"sec_fetch_site": "cross-site"}, 403),
        ({"sec_fetch_site": "same-site"}, 403),
        ({"content_type": "text/plain"}, 415),
    ],
)
def test_what_another_page_may_send_is_refused(changes: dict[str, str], status: int) -> None:
    require_own_page(request(**OWN, origin="http://127.0.0.1:8379", sec_fetch_site="same-origin"))
    with pytest.raises(HTTPException) as refused:
        require_own_page(request(**{**OWN, **changes}))
    assert refused.value.status_code == status


def test_basic_authentication_names_a_user() -> None:
    text = base64.b64encode(b"ann:a:b").decode()
    assert basic_credentials(request(authorization=f"Basic {text}")) == Credentials("ann", "a:b")
    assert basic_credentials(request()) is None
    with pytest.raises(HTTPException):
        basic_credentials(request(authorization="Basic ?"))


@pytest.mark.parametrize(
    "body", [b"{", b"[]", b"[" * 60_000, b'{"user": "\\ud800"}', b'{"id": ' + b"1" * 5000 + b"}"]
)
def test_a_body_that_makes_no_sense_is_refused(body: bytes) -> None:
    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": body}

    with pytest.raises(HTTPException) as refused:
        asyncio.run(body_of(Request({"type": "http", "headers": []}, receive)))
    assert refused.value.status_code == 400
