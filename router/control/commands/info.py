"""Implements the INFO command. Its sections are built in router/control/info."""

from __future__ import annotations

from typing import Final

from protocol.commands import F
from router.common.info import chosen_sections
from router.control.admin import GATHERED, Call, admin_command
from router.control.components import Components
from router.control.info.figures import collect
from router.control.info.rendering import render_sections
from router.control.stats.samples import Freshness

NAMES_KEYS: Final = frozenset({"topkeys", "crosskeys"})


@admin_command("INFO", arity=-1, flags=F.LOADING | F.STALE, acl=("dangerous",), **GATHERED)
async def info(call: Call, components: Components) -> None:
    """Return statistics about the server and its processes."""
    chosen, acl = chosen_sections(call.args[1:]), components.acl
    # Omit key names inside EXEC or a script too, where the real user may be unknown.
    names_keys = not call.in_exec and acl.shows_key_names(call.caller.get("user"))
    if not names_keys:
        chosen -= NAMES_KEYS
    stats, replication, drain = components.stats, components.replication, not call.in_exec
    figures = await collect(stats, replication, chosen, Freshness(), drain=drain, node=call.node)
    figures.names_keys = names_keys
    if "replication" in chosen:
        await replication.confirmed()
    call.reply.verbatim(b"\r\n".join(render_sections(figures, chosen, components).values()), b"txt")
