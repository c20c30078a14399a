"""Implements FT.CONFIG, which exposes the search-* directives under their older names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.errors import CommandError, wrong_count
from protocol.settings.words import bytes_of, text_of
from router.config.module_options import SEARCH_OPTIONS, directive_value, search_directive
from router.control.admin import ADMIN, Call, admin_command

if TYPE_CHECKING:
    from router.config import Config
    from router.control.configurator import Configurator


@admin_command("FT.CONFIG", arity=-3, flags=ADMIN)
async def ft_config(call: Call, config: Config, configurator: Configurator) -> None:
    """Read or change a search option."""
    action, option = call.args[1].upper(), text_of(call.args[2]).upper()
    if action not in (b"GET", b"HELP", b"SET"):
        raise CommandError(b"No such configuration action")
    if len(call.args) != (4 if action == b"SET" else 3):
        raise wrong_count(b"ft.config")
    if action == b"SET":
        if (directive := search_directive(option)) is None:
            raise CommandError(b"Invalid option")
        value = directive_value(directive, text_of(call.args[3]))
        await configurator.set_directives(call.caller, [(directive.encode(), bytes_of(value))])
        call.reply.ok()
        return
    names = [name for name in SEARCH_OPTIONS if option in (name, "*")]
    (call.reply.map if call.reply.resp == 3 else call.reply.array)(len(names))
    for name in names:
        if call.reply.resp == 2:
            call.reply.array(5 if action == b"HELP" else 2)
        call.reply.status(name.encode())
        if action == b"HELP":
            if call.reply.resp == 3:
                call.reply.map(2)
            for text in ("Description", f"The directive {SEARCH_OPTIONS[name]}", "Value"):
                call.reply.status(text.encode())
        call.reply.bulk(bytes_of(config.show(SEARCH_OPTIONS[name])))
