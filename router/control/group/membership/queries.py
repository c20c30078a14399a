"""Queries the sentinels and the other servers they monitor, over short-lived connections."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from protocol.client.reply_reader import ReplyReader
from protocol.client.requests import encode
from protocol.settings.words import bytes_of, text_of
from protocol.version import TOO_OLD
from router.config import Config
from router.config.endpoints import endpoints_of
from router.control.group.membership.decision import Address, Fields, View, info_fields
from sessions.net.tls_context import TlsError, outgoing_context
from sessions.net.tls_reload import file_versions

if TYPE_CHECKING:
    from protocol.settings.typed import DirectiveName

TIMEOUT_SECONDS: Final = 3.0
REPLY_BYTES_MAX: Final = 1 << 20
REPLY_DEPTH_MAX: Final = 4
REPORT_FIELDS: Final = 9
"""The length of the reply to SENTINEL LEADER-EPOCH. Later releases may add to it."""


class QueryError(Exception):
    """A query got no reply, or an error reply."""


class LoginError(QueryError):
    """The credentials were rejected, or are missing."""


class Outdated(QueryError):
    """The reply is from a release that is too old to be a peer."""


class Watched(NamedTuple):
    """The servers that one sentinel monitors."""

    primary: str  # its run ID
    replicas: Mapping[Address, str]  # run IDs; "" for one that has not answered the sentinel
    unannounced: int = 0  # further replicas, which have `replica-announced no`
    has_quorum: bool = True  # it reaches enough sentinels to start a failover


class Votes(NamedTuple):
    """One sentinel's report: its latest election epoch, and whether it can lead an election."""

    id: str  # "" if it has refused the query
    epoch: int = 0  # the epoch of its latest vote, or its config epoch if that is higher
    sentinels: int = 0  # how many sentinels it knows, including itself
    problem: str = ""  # why it cannot lead an election, or "" if it can
    config_epoch: int = 0  # the epoch of the latest failover that it knows to have succeeded
    down_after_ms: int | None = None
    fault: str = ""  # like `problem`, but an ordinary failover would not work either
    watched: Watched | None = None


class Queries:
    """Sends queries to this server's sentinels, and to the other servers that they monitor.

    `run_id` returns this server's run ID. `resolve` returns a host's IP address, or "" on failure.
    It is called for every query, so it should cache its results.
    """

    def __init__(
        self, config: Config, run_id: Callable[[], str], resolve: Callable[[str], Awaitable[str]]
    ) -> None:
        self._config = config
        self._run_id = run_id
        self._resolve = resolve
        self.reply_bytes_max = REPLY_BYTES_MAX
        self.errors: dict[Address, str] = {}  # the errors of the last `views` call, by sentinel
        self._tls: tuple[object, ssl.SSLContext] | None = None  # with what it was built from

    @property
    def run_id(self) -> str:
        return self._run_id()

    @property
    def sentinels(self) -> list[Address]:
        return endpoints_of(self._config["sentinel-addresses"])

    async def views(self) -> dict[Address, View]:
        self.errors, sentinels = {}, self.sentinels
        views = await asyncio.gather(*map(self._view, sentinels))
        return {address: view for address, view in zip(sentinels, views, strict=True) if view}

    async def request_failover(self, sentinel: Address) -> None:
        """Send SENTINEL FAILOVER ... COORDINATED to a sentinel. Raises QueryError.

        In such a failover, the primary pauses writes until a replica has them all.
        """
        await self._ask(sentinel, ("FAILOVER", self._config["sentinel-group"], "COORDINATED"))

    async def votes(self, sentinel: Address) -> Votes | None:
        name = self._config["sentinel-group"]
        questions = [(word, name) for word in ("LEADER-EPOCH", "MASTER", "REPLICAS")]
        try:
            id, report, flat, listed = await self._ask(sentinel, ("MYID",), *questions)
            epoch, count, problem, fault, has_quorum, *_ = _whole(report)
            group = _pairs(flat)
            settings = int(group["config-epoch"]), int(group["down-after-milliseconds"])
            replicas = {(x["ip"], int(x["port"])): x["runid"] for x in map(_pairs, listed)}
            hidden = int(group["num-slaves"]) - len(listed)
            watched = Watched(group["runid"], replicas, hidden, bool(int(has_quorum)))
            state = str(id), int(epoch), int(count), str(problem)
            return Votes(*state, *settings, str(fault), watched)
        except Outdated:
            return Votes("", fault=TOO_OLD)
        except LoginError:
            return Votes("", fault="rejects sentinel-auth-pass")
        except QueryError as error:
            if str(error).startswith("ERR No such master"):
                return Votes("", fault="does not monitor this group")
            if str(error).lower().startswith("err unknown"):
                return Votes(str(sentinel), problem="lacks SENTINEL LEADER-EPOCH, as Redis's does")
            if str(error).startswith("NOPERM"):
                return Votes(str(sentinel), problem="denies SENTINEL LEADER-EPOCH")
        except KeyError, TypeError, ValueError:
            pass
        return None

    async def monitored(self, sentinel: Address) -> tuple[Fields, list[Fields]]:
        """Return a sentinel's state of the primary and of each replica. Raises QueryError."""
        name = self._config["sentinel-group"]
        primary, replicas = await self._ask(sentinel, ("MASTER", name), ("REPLICAS", name))
        return _pairs(primary), list(map(_pairs, replicas))

    async def check_quorum(self, sentinel: Address) -> int:
        """Return how many sentinels this one reaches, with itself. Raises QueryError if too few."""
        (reply,) = await self._ask(sentinel, ("CKQUORUM", self._config["sentinel-group"]))
        return int(reply.split()[1])  # OK 3 usable Sentinels

    async def fitness(self, sentinel: Address) -> list[Any] | None:
        """Return the part of SENTINEL LEADER-EPOCH from `can_vote` on. Raises QueryError.

        It is None for Redis's or Valkey's sentinel.
        """
        try:
            (report,) = await self._ask(sentinel, ("LEADER-EPOCH", self._config["sentinel-group"]))
        except QueryError as error:
            if str(error).lower().startswith("err unknown"):
                return None
            raise
        return _whole(report)[5:]

    async def machine_of(self, host: str) -> str:
        """Return a host's IP address, or its name if that cannot be resolved."""
        return await self._resolve(host) or host

    async def sentinel_id(self, sentinel: Address) -> str | None:
        with contextlib.suppress(QueryError):
            return str((await self._ask(sentinel, ("MYID",)))[0])
        return None

    async def appoint(self, sentinel: Address, epoch: int) -> bool:
        """Tell a sentinel that this server is the primary of `epoch`. Return whether it agreed."""
        words = "APPOINT", self._config["sentinel-group"], self.run_id, str(epoch)
        with contextlib.suppress(QueryError):
            return bool(await self._ask(sentinel, words))
        return False

    async def info(self, server: Address, *sections: str) -> Fields | None:
        command = "INFO", *(sections or ("server", "persistence", "replication", "keyspace"))
        with contextlib.suppress(QueryError):
            return info_fields(str(await self.ask_server(server, *command)))
        return None

    async def ask_server(self, server: Address, *command: str) -> Any:
        """Run a command on `server` as masteruser, and return the reply. Raises QueryError."""
        return (await self._call(server, "masteruser", "masterauth", [command]))[0]

    async def identify(self, address: Address) -> tuple[bool | None, Fields | None]:
        """Return whether `address` leads to this server, and the INFO of the server there.

        The INFO is None if there is no reply. If the host cannot be resolved either, the first
        value may be None too, which means unknown.
        """
        # Compare run IDs. Trying to bind the address would prove nothing with ip_nonlocal_bind.
        if (info := await self.info(address)) is not None:
            return info.get("run_id") == self.run_id, info
        # A server behind NAT may be unable to reach its own announced address.
        return await self.is_announced(address), None

    async def is_own(self, address: Address) -> bool | None:
        return (await self.identify(address))[0]

    async def is_announced(self, address: Address) -> bool | None:
        """Whether `address` matches this server's replica-announce-ip and announced port.

        Return None if its host cannot be resolved. This does not connect to `address`.
        """
        config, (host, port) = self._config, address
        announced, ports = config["replica-announce-ip"], (config["port"], config["tls-port"])
        announced_port = config["replica-announce-port"]
        is_announced_port = port == announced_port if announced_port else port in ports
        if is_announced_port and host.lower() == announced.lower():
            return True
        if not (ip := await self._resolve(host)):
            return None
        return bool(is_announced_port and announced and ip == await self._resolve(announced))

    async def _view(self, sentinel: Address) -> View | None:
        name = self._config["sentinel-group"]
        questions = [(word, name) for word in ("MASTER", "GET-MASTER-ADDR-BY-NAME", "REPLICAS")]
        try:
            id, group, (host, port), replicas = await self._ask(sentinel, ("MYID",), *questions)
            return View.of(str(id), _pairs(group), (host, int(port)), list(map(_pairs, replicas)))
        except QueryError as error:
            self.errors[sentinel] = str(error)
        except KeyError, TypeError, ValueError:
            self.errors[sentinel] = "unexpected reply"
        return None

    async def _ask(self, sentinel: Address, *questions: Sequence[str]) -> list[Any]:
        commands = [("SENTINEL", *words) for words in questions]
        return await self._call(sentinel, "sentinel-auth-user", "sentinel-auth-pass", commands)

    async def _call(
        self,
        address: Address,
        user: DirectiveName,
        password: DirectiveName,
        commands: Sequence[Sequence[str]],
    ) -> list[Any]:
        """Connect to `address`, authenticate, run `commands` and return their replies.

        `user` and `password` name the directives that hold the credentials. Raises QueryError.
        """
        try:
            return await self._run(address, (self._config[user], self._config[password]), commands)
        except LoginError:
            raise LoginError(f"authentication failed, check {password}") from None

    async def call_as(self, server: Address, login: tuple[str, str], *command: str) -> Any:
        """Run a command on `server`, and return the reply. Raises QueryError.

        `login` is the (username, password) to authenticate with.
        """
        return (await self._run(server, login, [command]))[0]

    async def _run(
        self, address: Address, credentials: tuple[str, str], commands: Sequence[Sequence[str]]
    ) -> list[Any]:
        login = [("AUTH", *filter(None, credentials))] if credentials[1] else []
        if not (ip := await self._resolve(address[0])):
            raise QueryError("cannot resolve the hostname")
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                replies = await self._exchange((ip, address[1]), [*login, *commands])
        except (OSError, ValueError, TlsError) as error:
            raise QueryError(str(error) or "timed out") from None
        for reply in replies:
            if isinstance(reply, QueryError):
                raise LoginError if str(reply).startswith("NOAUTH") else reply
        return replies[len(login) :]

    def _tls_context(self) -> ssl.SSLContext:
        """Return the context, rebuilt only if its directives or files changed. Raises TlsError."""
        values = self._config.values
        source = [x for name, x in values.items() if name.startswith("tls-")], file_versions(values)
        if self._tls is None or self._tls[0] != source:
            self._tls = source, outgoing_context(values)
        return self._tls[1]

    async def _exchange(self, address: Address, commands: Sequence[Sequence[str]]) -> list[Any]:
        tls = self._tls_context() if self._config["tls-replication"] else None
        source = self._config["bind-source-addr"]
        source = source and await self._resolve(source)
        reader, writer = await asyncio.open_connection(
            *address, ssl=tls, local_addr=(source, 0) if source else None
        )
        parser = ReplyReader(
            text_of, lambda text: QueryError(text_of(text)), self.reply_bytes_max, REPLY_DEPTH_MAX
        )
        replies: list[Any] = []
        try:
            writer.write(b"".join(encode(list(map(bytes_of, words))) for words in commands))
            while len(replies) < len(commands):
                if not (data := await reader.read(REPLY_BYTES_MAX)):
                    raise QueryError("connection closed")
                replies += parser.feed(data)
                if commands[0][0] == "AUTH" and replies and isinstance(replies[0], QueryError):
                    raise LoginError  # omit the error text, which may contain the password
        finally:
            writer.transport.abort()
        return replies[: len(commands)]


def _whole(report: list[Any]) -> list[Any]:
    if len(report) < REPORT_FIELDS:
        raise Outdated
    return report


def _pairs(flat: list[str]) -> Fields:
    return dict(zip(flat[::2], flat[1::2], strict=True))
