"""An HTTP and HTTPS client for the dashboard that keeps cookies like a browser."""

from __future__ import annotations

import http.client
import json
import ssl
from typing import Any, NamedTuple

from tests.support.patience import attempts

PATIENCE_SECONDS = 60.0


class Answer(NamedTuple):
    """An HTTP response. Header names are in lowercase."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Browser:
    """A dashboard client that keeps its cookies and the CSRF token that actions require."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.port = port
        self.tls = tls
        self.cookies: dict[str, str] = {}
        self.csrf = ""

    def request(
        self,
        path: str,
        body: Any = None,
        headers: dict[str, str] | None = None,
        *,
        method: str = "",
    ) -> Answer:
        """Send a request and return the response. With a `body`, it defaults to a JSON POST."""
        if self.tls is None:
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        else:
            connection = http.client.HTTPSConnection(
                "localhost", self.port, timeout=30, context=self.tls
            )
        sent = {"cookie": "; ".join(f"{name}={value}" for name, value in self.cookies.items())}
        if body is not None:
            sent["content-type"] = "application/json"
        sent |= headers or {}
        try:
            connection.request(
                method or ("GET" if body is None else "POST"),
                path,
                None if body is None else json.dumps(body),
                sent,
            )
            answer = connection.getresponse()
            found = {name.lower(): value for name, value in answer.getheaders()}
            for text in answer.headers.get_all("set-cookie", []):
                name, _, value = text.partition(";")[0].partition("=")
                self.cookies[name] = value
            return Answer(answer.status, found, answer.read())
        finally:
            connection.close()

    def act(self, path: str, body: Any = None) -> Answer:
        """POST to /api/`path` with the session's CSRF token, as the page does for an action."""
        return self.request(f"/api/{path}", body or {}, {"x-csrf-token": self.csrf})

    def begin(self) -> Any:
        """Fetch and return the session, as the page does when it loads, and keep its CSRF token."""
        session = self.request("/api/session").json
        self.csrf = session["csrf"]
        return session

    def sign_in(self, user: str, password: str) -> Answer:
        """Submit credentials as the login page does, and fetch the session if they are accepted."""
        answer = self.request("/login", {"user": user, "password": password})
        if answer.status == 200:
            self.begin()
        return answer

    def wait(self) -> Browser:
        """Wait until /healthz returns 200. The dashboard starts later than the server."""
        for _ in attempts(PATIENCE_SECONDS, "the dashboard does not answer", pause_seconds=0.05):
            try:
                if self.request("/healthz").status == 200:
                    return self
            except OSError, http.client.HTTPException:
                pass

    def frame(self, *, after: int = 1) -> Any:
        """Read `after` events from the page's update stream, and return the last one's data."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        try:
            connection.request("GET", "/events", headers={"cookie": cookies})
            answer = connection.getresponse()
            assert answer.status == 200, answer.read()
            while True:
                line = answer.readline()
                assert line, "the stream has ended"
                if line.startswith(b"data: "):
                    after -= 1
                    if not after:
                        return json.loads(line[6:])
        finally:
            connection.close()
