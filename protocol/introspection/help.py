"""The common format of replies to HELP subcommands."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from protocol.reply import Reply


def help_reply(reply: Reply, name: bytes, lines: tuple[bytes, ...]) -> None:
    """Write a HELP reply: `lines`, between Redis's standard header and footer."""
    reply.array(len(lines) + 3)
    reply.status(name + b" <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")
    for line in lines:
        reply.status(line)
    reply.status(b"HELP")
    reply.status(b"    Print this help.")
