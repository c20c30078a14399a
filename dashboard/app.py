"""Defines the dashboard's HTTP routes.

    /                   the page; /login if the server requires a password
    /events             the page's stats, as server-sent events
    /api/...            GET: data for one panel, fetched as the signed-in user
                        POST: actions, which require the session's CSRF token
    /metrics, /healthz  for monitoring systems

To prevent cross-site scripting, the HTML is static, and its JavaScript inserts values such as key
names only as text. The content security policy forbids all other scripts.

A route that needs no login shows no text from the server; see public_errors.py.
"""

from __future__ import annotations

import contextlib
import json
import re
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final

from starlette.applications import Starlette
from starlette.convertors import IntegerConvertor, register_url_convertor
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import (
    JSONResponse,
    PlainTextResponse,
    RedirectResponse,
    Response,
    StreamingResponse,
)
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from dashboard import cross_shard, indexes, keys, metrics, nodes, panels, slot_migrations
from dashboard.admission import Admission, PasswordNeeded
from dashboard.assets import asset, serve_asset
from dashboard.connection import Credentials, Refusal, Word
from dashboard.public_errors import public_text
from dashboard.requests import (
    basic_credentials,
    body_of,
    is_literal,
    is_local,
    origin_of,
    require_own_page,
)
from dashboard.sampler import Sampler
from dashboard.sessions import Gate, Session, Sessions, TooManyAttempts
from dashboard.shard_history import Timeline
from shardctl.common.escaping import printable
from shardctl.common.status import SERVING
from shardctl.diagnosis.checks.catalog import diagnose
from shardctl.diagnosis.checks.reading import Reading

CSRF_HEADER: Final = "x-csrf-token"
DENIALS: Final = {
    "WRONGPASS": "Incorrect username or password.",
    "NOAUTH": "Authentication required.",
    "NOPERM": "This user needs permission to run INFO to use the dashboard.",
}
NOT_WELCOME: Final = (
    "The server has no password, so the dashboard must be opened locally, by IP address or as "
    "localhost. For remote access, set requirepass or disable protected-mode."
)
NEEDS_PASSWORD: Final = (
    "Sign in as an ACL user that has a password. The server admits clients without one only by "
    "certificate, through a Unix socket or on another address, or is in protected mode."
)
TOO_MANY: Final = "Too many sign-in attempts from this address."
HEADERS: Final = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; "
        "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "cache-control": "no-cache",
}
"""Sent with every response."""

Handler = Callable[[Request, Session], Awaitable[Response]]


class SmallInteger(IntegerConvertor):
    """Matches a number in a URL, unless it is so long that `int` would refuse it."""

    regex = "[0-9]{1,18}"


register_url_convertor("small", SmallInteger())


class SafeHeaders:
    """Middleware that adds HEADERS to every response."""

    def __init__(self, app: ASGIApp) -> None:
        self.app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in HEADERS.items():
                    headers.setdefault(name, value)
            await send(message)

        await self.app(scope, receive, send_with_headers)


class Pages:
    """The handlers of all HTTP routes.

    `cookie` is the name of the session cookie.
    """

    def __init__(
        self,
        sampler: Sampler,
        sessions: Sessions,
        admission: Admission,
        cookie: str,
    ) -> None:
        self.sampler = sampler
        self.sessions = sessions
        self.admission = admission
        self.cookie = cookie
        self.gate = Gate()

    def routes(self) -> list[Route]:
        reading: dict[str, Handler] = {
            "session": self.session_info,
            "shards/history/{seconds:small}": self.shard_history,
            "replication/history/{seconds:small}": self.replication_history,
            "slots": self.slots,
            "slots/history/{measure:small}": self.slot_history,
            "slots/{slot:small}": keys.keys_of_slot,
            "slot-of": keys.slot_of,
            "keys": keys.top_keys,
            "cross-shard": cross_shard.summary,
            "indexes": indexes.summary,
            "nodes": nodes.cluster_nodes,
            "slowlog": panels.slow_log,
            "clients": panels.clients,
            "config": panels.configuration,
            "moves": slot_migrations.moves,
            "plan": slot_migrations.plan,
        }
        acting: dict[str, Handler] = {
            "save": panels.save,
            "clients/kill": panels.kill_client,
            "config": panels.configure,
            "moves": slot_migrations.move,
            "moves/stay": slot_migrations.cancel,
            "logout": self.leave,
        }
        return [
            Route("/", self.page),
            Route("/login", self.login_page),
            Route("/login", self.enter, methods=["POST"]),
            Route("/events", self.events),
            Route("/metrics", self.metrics),
            Route("/healthz", self.health),
            *(Route(f"/api/{path}", self._read(handler)) for path, handler in reading.items()),
            *(
                Route(f"/api/{path}", self._act(handler), methods=["POST"])
                for path, handler in acting.items()
            ),
            Route("/static/{name:path}", serve_asset),
        ]

    # Access control

    def _session(self, request: Request) -> Session | None:
        return self.sessions.find(request.cookies.get(self.cookie, ""))

    def _may_skip_login(self, request: Request) -> bool:
        """Return whether this request may use the dashboard when the server has no password.

        The server sees all dashboard connections as local, so the dashboard itself must enforce
        protected-mode and guard against DNS rebinding.
        """
        return is_literal(request) and (is_local(request) or not self.admission.is_protected())

    def _read(self, handler: Handler) -> Callable[[Request], Awaitable[Response]]:
        """Wrap a handler to require a session, and to turn error replies into HTTP errors."""

        async def handle(request: Request) -> Response:
            session = self._session(request)
            if session is None:
                raise HTTPException(401, "Sign in first.")
            try:
                await self._check(session, request)
                return await handler(request, session)
            except Refusal as refusal:
                if refusal.is_auth_error:
                    self._forget(request)
                    raise HTTPException(401, _told(refusal)) from None
                raise HTTPException(
                    403 if refusal.is_denial else 400, _explained(refusal)
                ) from None
            except OSError as error:
                reason = str(error) or "it is not responding."
                raise HTTPException(503, f"Cannot reach the server: {reason}") from None

        return handle

    async def _check(self, session: Session, request: Request) -> None:
        """End the session and raise HTTPException 401 if the server rejects the session's user.

        Raises OSError if the server is unreachable.
        """
        is_admitted = False
        try:
            await self.admission.require(request, session.credentials)
            is_admitted = True
            await session.check()
        except Refusal as refusal:
            if is_admitted and not refusal.is_denial:  # for example, too many clients
                return
            self._forget(request)
            raise HTTPException(401, _told(refusal)) from None

    def _forget(self, request: Request) -> None:
        self.sessions.forget(request.cookies.get(self.cookie, ""))

    def _act(self, handler: Handler) -> Callable[[Request], Awaitable[Response]]:
        """Wrap an action handler to require a session, a same-origin request and the CSRF token."""
        reading = self._read(handler)

        async def handle(request: Request) -> Response:
            session = self._session(request)
            token = request.headers.get(CSRF_HEADER, "")
            if session is not None:
                require_own_page(request)
                if not secrets.compare_digest(token.encode(), session.csrf.encode()):
                    raise HTTPException(403, "Invalid session token. Reload the page.")
            answer = await reading(request)
            self.sampler.sample_now()
            return answer

        return handle

    async def _enter(self, credentials: Credentials, request: Request, answer: Response) -> None:
        """Sign in, and set the session cookie on the response `answer`. Raises Refusal, OSError."""
        await self.admission.require(request, credentials, is_sign_in=True)
        secret, _ = await self.sessions.enter(credentials)
        answer.set_cookie(
            self.cookie,
            secret,
            httponly=True,
            samesite="strict",
            secure=request.url.scheme == "https",
        )

    async def _ask(self, commands: Sequence[Sequence[Word]]) -> list[Any]:
        """Pipeline commands on the dashboard's own connection. Raises OSError."""
        if self.sampler.connection is None:
            raise ConnectionError
        return await self.sampler.connection.pipeline(commands)

    # Pages

    async def page(self, request: Request) -> Response:
        """Serve the main page, or redirect to /login if the request has no session.

        If the server has no password and `_may_skip_login` allows the request, start an anonymous
        session instead of redirecting.
        """
        answer = asset("index.html")
        if self._session(request) is None:
            if not self._may_skip_login(request):
                return RedirectResponse("/login", 303)
            try:
                await self._enter(Credentials(), request, answer)
            except (Refusal, OSError) as error:
                if isinstance(error, Refusal) and error.is_denial:
                    return RedirectResponse("/login", 303)
                return _unavailable(public_text(error))
        return answer

    async def login_page(self, request: Request) -> Response:
        return asset("login.html")

    async def enter(self, request: Request) -> Response:
        """Sign in with a username and password."""
        require_own_page(request)
        given = await body_of(request)
        credentials = Credentials(str(given.get("user", "")), str(given.get("password", "")))
        if not self._may_skip_login(request) and await self.admission.is_open():
            raise HTTPException(403, NOT_WELCOME)
        answer = JSONResponse({})
        try:
            await self.gate.attempt(
                origin_of(request), lambda: self._enter(credentials, request, answer)
            )
        except TooManyAttempts:
            raise HTTPException(429, TOO_MANY) from None
        except Refusal as refusal:
            raise HTTPException(401 if refusal.is_denial else 503, _told(refusal)) from None
        except OSError as error:
            raise HTTPException(503, public_text(error)) from None
        return answer

    async def leave(self, request: Request, session: Session) -> Response:
        """Sign out."""
        self._forget(request)
        answer = JSONResponse({})
        answer.delete_cookie(self.cookie)
        return answer

    # Stats

    async def session_info(self, request: Request, session: Session) -> Response:
        """Return a page's initial state: user, permissions, CSRF token and chart history."""
        return JSONResponse(
            {
                "user": printable(session.credentials.name),
                # Anonymous users cannot sign out.
                "may_leave": session.credentials != Credentials(),
                "rights": await session.rights(self._ask),
                "csrf": session.csrf,
                "history": self.sampler.history.columns(),
            }
        )

    async def events(self, request: Request) -> Response:
        """Stream the stats of each new sample as a server-sent event, while the page is open."""
        session = self._session(request)
        if session is None:
            raise HTTPException(401, "Sign in first.")
        secret = request.cookies[self.cookie]

        async def stream() -> AsyncIterator[str]:
            with contextlib.suppress(OverflowError, HTTPException), self.sampler.watched():
                async for frame in self.sampler.frames():
                    with contextlib.suppress(OSError):
                        await self._check(session, request)
                    if self.sessions.find(secret) is None:  # signed out elsewhere
                        return
                    session.seen()
                    yield f"data: {json.dumps(frame, separators=(',', ':'))}\n\n"

        return StreamingResponse(stream(), media_type="text/event-stream")

    async def shard_history(self, request: Request, session: Session) -> Response:
        """Return the per-shard chart data for the time range that the URL gives in seconds.

        With ?since=, return only the points from that Unix time on.
        """
        return self._history(request, self.sampler.timelines)

    async def replication_history(self, request: Request, session: Session) -> Response:
        """Return the replication lag chart data for one time range, with one line per peer."""
        return self._history(request, self.sampler.replication.timelines)

    def _history(self, request: Request, timelines: dict[int, Timeline]) -> Response:
        timeline = timelines.get(request.path_params["seconds"])
        if timeline is None:
            ranges = ", ".join(map(str, timelines))
            raise HTTPException(404, f"The time range must be one of {ranges} seconds.")
        try:
            since = int(request.query_params.get("since", 0))
        except ValueError:
            raise HTTPException(400, "'since' must be a Unix time in whole seconds.") from None
        return JSONResponse(timeline.export(since))

    async def slots(self, request: Request, session: Session) -> Response:
        """Return each slot's key count, bytes and ops per second, as three 32-bit float arrays."""
        columns = await self.sampler.slots()
        return Response(b"".join(columns), media_type="application/octet-stream")

    async def slot_history(self, request: Request, session: Session) -> Response:
        """Return the last hour's per-slot stats, in the binary format of `SlotHistory.rows`.

        The URL's `measure` selects the stat: key count (0), bytes (1) or operations per second (2).
        """
        measure = min(request.path_params["measure"], 2)
        rows = self.sampler.slot_history.rows(time.time(), measure)
        return Response(rows, media_type="application/octet-stream")

    async def metrics(self, request: Request) -> Response:
        """Serve the Prometheus metrics, if the server accepts the request's credentials.

        Scrapers often put a service name in the Host header. So, unlike the page, this route
        accepts any host name when protected-mode is off.
        """
        credentials = basic_credentials(request) or Credentials()

        async def scrape() -> bytes:
            try:
                await self.admission.require(request, credentials)
            except (OSError, Refusal) as error:
                if isinstance(error, Refusal) and error.is_denial:
                    raise
                return metrics.written(metrics.Down(public_text(error)))
            return await metrics.scrape(self.sampler.target, credentials, self.sampler.evidence)

        own = is_local(request) and is_literal(request)
        if self.admission.is_protected() and not own and await self.admission.is_open():
            raise HTTPException(403, NOT_WELCOME)
        try:
            text = await self.gate.attempt(origin_of(request), scrape)
        except TooManyAttempts:
            raise HTTPException(429, TOO_MANY) from None
        except Refusal as refusal:
            headers = {"www-authenticate": 'Basic realm="shardis"'}
            raise HTTPException(401, _told(refusal), headers) from None
        return Response(text, media_type=metrics.CONTENT_TYPE)

    async def health(self, request: Request) -> Response:
        """Serve /healthz: status 200 if the server can serve clients, or else 503 with the reason.

        A server that does not let the dashboard run INFO counts as up.
        """
        await self.sampler.refresh()
        look = self.sampler.look
        if look is None:
            refusal = self.sampler.refusal
            if refusal is not None and refusal.is_forbidden:
                return JSONResponse({"status": "ok", "unknown": public_text(refusal)})
            return JSONResponse({"status": "busy" if refusal and refusal.is_busy else "down"}, 503)
        down = [
            f"{process['kind']} {process['index']}"
            for process in look.status.processes
            if process["kind"] != "replicator"  # clients are served even if it is down
            if process["state"] not in SERVING
        ]
        if look.status.replication.damaged:
            return JSONResponse({"status": "damaged", "down": down}, 503)
        if look.status.replication.stuck:
            return JSONResponse({"status": "stuck", "down": down}, 503)
        if "busy_script" in look.info:
            return JSONResponse({"status": "busy", "down": down}, 503)
        if not down and look.info.get("sentinel_state") in ("asking", "isolated"):
            return JSONResponse({"status": "noprimary", "down": []}, 503)
        if not down and "refuses_stale_reads" in look.info:
            return JSONResponse({"status": "masterdown", "down": []}, 503)
        if not down:
            return JSONResponse({"status": "ok", "down": []})
        if look.loaded_percent is not None:
            status = {"status": "loading", "percent": look.loaded_percent}
        else:
            status = {"status": "degraded"}
        return JSONResponse({**status, "down": down}, 503)


def _unavailable(error: str) -> Response:
    """Return a page that explains why no session can start, and reloads itself."""
    found = diagnose(Reading.refused(time.time(), error)).findings
    text = "\n".join(f"{one.what}\n{one.remedy}" for one in found) or error
    return PlainTextResponse(text, 503, {"refresh": "2"})


def _told(refusal: Refusal) -> str:
    """Return the message to show for a failed sign-in."""
    if isinstance(refusal, PasswordNeeded):
        return NEEDS_PASSWORD
    return DENIALS.get(str(refusal).partition(" ")[0], public_text(refusal))


def _explained(refusal: Refusal) -> str:
    """Return the message to show a signed-in user for an error reply."""
    if denied := re.fullmatch(r"NOPERM .* to run the '(\S+)' command", str(refusal)):
        return f"Your user needs the permission +{denied[1]} for this."
    return str(refusal).removeprefix("NOPERM ")


async def problem(request: Request, error: Exception) -> Response:
    """Format an HTTP error as JSON for the page's scripts."""
    assert isinstance(error, HTTPException)
    return JSONResponse({"error": error.detail}, error.status_code, dict(error.headers or {}))


def make_app(pages: Pages) -> Starlette:
    """Build the ASGI application."""
    return Starlette(
        routes=pages.routes(),
        middleware=[Middleware(SafeHeaders)],
        exception_handlers={HTTPException: problem},
    )
