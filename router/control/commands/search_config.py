"""FT.CONFIG: the search-* directives under their older names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from protocol.commands import Place, command
from protocol.errors import CommandError, wrong_count
from router.config import SetError
from router.config.module_options import SEARCH_OPTIONS, directive_value, search_directive
from router.config.words import bytes_of, text_of
from router.control.commands.config import ADMIN

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller


@command("FT.CONFIG", arity=-3, flags=ADMIN, place=Place.ADMIN)
async def ft_config(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Read or change a search option."""
    action, option = args[1].upper(), text_of(args[2]).upper()
    if action not in (b"GET", b"HELP", b"SET"):
        raise CommandError(b"No such configuration action")
    if len(args) != (4 if action == b"SET" else 3):
        raise wrong_count(b"ft.config")
    if action == b"SET":
        await _set(admin, caller, option, text_of(args[3]))
        reply.ok()
        return
    names = [name for name in SEARCH_OPTIONS if option in (name, "*")]
    (reply.map if reply.resp == 3 else reply.array)(len(names))
    for name in names:
        if reply.resp == 2:
            reply.array(5 if action == b"HELP" else 2)
        reply.status(name.encode())
        if action == b"HELP":
            if reply.resp == 3:
                reply.map(2)
            for text in ("Description", f"The directive {SEARCH_OPTIONS[name]}", "Value"):
                reply.status(text.encode())
        reply.bulk(bytes_of(admin.config.show(SEARCH_OPTIONS[name])))


async def _set(admin: Admin, caller: Caller, option: str, value: str) -> None:
    name = search_directive(option)
    if name is None:
        raise CommandError(b"Invalid option")
    pair = name.encode(), bytes_of(directive_value(name, value))
    try:
        await admin.set_directives(caller, [pair])
    except SetError as error:
        raise CommandError(bytes_of(str(error))) from None
