"""Runs the commands that concern the whole server (Place.ADMIN) in the router process.

The handlers are in router/control/commands. Each client runs only one of them at a time.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Final

from actors.ipc.messages import Caller, RunAdmin
from protocol import commands
from protocol.commands import Command, F, Place, Request, Response
from protocol.errors import CommandError, unknown_command, unknown_subcommand, wrong_count
from protocol.introspection.admin_rights import GOVERNING_COMMANDS
from protocol.reply import Reply
from protocol.settings.words import bytes_of
from router.common.log import logger
from router.config import Config, SetError, is_sensitive
from router.control.components import Components, inject
from router.control.group.membership.errors import Refused
from router.control.lifecycle.upgrade_new import UpgradeError
from router.control.supervisor.fanout import begin_waits
from router.control.topology.resizing.resizer import ResizeError
from router.control.topology.retry import MoveError
from sessions.stats.slowlog import REDACTED

RENAMED: Final = b"ERR '%b' is disabled because '%b' is renamed and 'shardis' is not"

# Flags and cluster policies that several commands are declared with.
ADMIN: Final = F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE
LIFECYCLE: Final = ADMIN | F.NO_MULTI | F.ALLOW_BUSY
ALL_NODES: dict[str, Any] = {"request": Request.ALL_NODES, "response": Response.ALL_SUCCEEDED}
GATHERED: dict[str, Any] = {
    "request": Request.ALL_SHARDS,
    "response": Response.SPECIAL,
    "tips": ("nondeterministic_output",),
}


@dataclass(frozen=True, slots=True)
class Call:
    caller: Caller
    args: list[bytes]
    reply: Reply

    @property
    def in_exec(self) -> bool:
        """Whether the command comes from an EXEC or a script, which is holding key locks."""
        return bool(self.caller.get("exec"))

    @property
    def node(self) -> int | None:
        """The index of the shard whose own port the client connected to; None for other ports."""
        return self.caller.get("node")


Handler = Callable[..., Awaitable[None]]
"""A command handler. Its parameters are `call` and the components that it uses (components.py)."""


def admin_command[H: Handler](
    name: str, group: str = "server", **declaration: Any
) -> Callable[[H], H]:
    """Declare a command that runs in the router. See `protocol.commands.command`."""
    return commands.command(name, group=group, place=Place.ADMIN, **declaration)


class Admin:
    """Runs server-wide commands, such as CONFIG SET, in the router, and records their stats."""

    def __init__(self, components: Components) -> None:
        self._components = components
        self.config, self.table = components.config, components.table
        self.stats = components.stats

    async def dispatch(self, message: RunAdmin) -> dict[str, bytes]:
        """Run a server-wide command, such as CONFIG SET, that a worker forwarded to the router.

        Return {"reply": the raw RESP reply}.
        """
        caller, args = message["caller"], message["args"]
        reply = Reply(caller.get("resp", 2))
        command = self._find(args)
        if isinstance(command, bytes):
            self._error(reply, command)
            return {"reply": reply.take()}
        figures = self.stats.commands.setdefault(command.name.lower(), [0, 0, 0, 0])
        if not _fits(command, len(args)) or command.handler is None:
            figures[2] += 1
            self._error(reply, wrong_count(command.name.encode()).message)
            return {"reply": reply.take()}
        if refusal := self._rename_refusal(command.name.lower()):
            figures[2] += 1
            self._error(reply, refusal)
            return {"reply": reply.take()}
        waits = begin_waits()
        begun = time.perf_counter_ns()
        try:
            await inject(command.handler, self._components, call=Call(caller, args, reply))
        except CommandError as error:
            self._error(reply, error.message)
        except (Refused, SetError) as error:
            self._error(reply, bytes_of(str(error)))
        except (MoveError, ResizeError, UpgradeError) as error:
            self._error(reply, bytes_of(f"ERR {error}"))
        except Exception:
            logger.exception("%s failed", command.name)
            self._error(reply, b"ERR internal error")
        # Look the stats up again, in case CONFIG RESETSTAT has cleared them meanwhile.
        figures = self.stats.commands.setdefault(command.name.lower(), [0, 0, 0, 0])
        figures[0] += 1
        elapsed = max(time.perf_counter_ns() - begun - waits.ns, 0)
        figures[1] += elapsed // 1000
        if self.config["latency-tracking"]:
            self.stats.histograms.record(command.id, elapsed)
        if elapsed // 1000 >= self.stats.monitor.least_us:
            self.stats.monitor.note(
                _without_secrets(args),
                elapsed // 1000,
                caller.get("id", 0),
                caller.get("address", ""),
                caller.get("name", b""),
                fast=F.FAST in command.flags,
            )
        figures[3] += bool(reply.errors)
        return {"reply": reply.take()}

    def _rename_refusal(self, name: str) -> bytes | None:
        """Return an error if the command `name` would bypass `rename-command`, or else None.

        For example, SHARDIS MOVE is refused if BGSAVE is renamed, unless SHARDIS is renamed too.
        """
        config, governing = self.config, GOVERNING_COMMANDS.get(name)
        if governing and is_renamed(config, governing) and not is_renamed(config, "shardis"):
            return RENAMED % (name.encode(), governing.encode())
        return None

    def _find(self, args: list[bytes]) -> Command | bytes:
        """Look up the command for these arguments, or return the error message."""
        name = args[0].decode("latin-1").upper()
        if name not in self.table:
            return unknown_command(args).message
        command = self.table[name]
        if command.subcommands and len(args) > 1:
            full = f"{name}|{args[1].decode('latin-1').upper()}"
            if full not in self.table:
                return unknown_subcommand(args).message
            command = self.table[full]
        return command

    def _error(self, reply: Reply, message: bytes) -> None:
        code = message.partition(b" ")[0].decode("latin-1")
        self.stats.errors[code] = self.stats.errors.get(code, 0) + 1
        reply.error(message)


def is_renamed(config: Config, name: str) -> bool:
    return any(old.lower() == name for old, _ in config.lines.get("rename-command", []))


def _fits(command: Command, count: int) -> bool:
    is_fixed = command.arity > 0 and not command.extended
    return count == command.arity if is_fixed else count >= abs(command.arity)


def _without_secrets(args: list[bytes]) -> list[bytes]:
    """Redact passwords from the arguments, for the slow log."""
    if [arg.lower() for arg in args[:2]] in ([b"acl", b"setuser"], [b"shardis", b"share"]):
        return [*args[:2], *[REDACTED] * (len(args) - 2)]
    if [arg.lower() for arg in args[:2]] != [b"config", b"set"]:
        return args
    return [
        REDACTED if index >= 3 and index % 2 and is_sensitive(args[index - 1]) else arg
        for index, arg in enumerate(args)
    ]
