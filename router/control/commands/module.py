"""Implements MODULE, which lists the built-in modules and refuses to load others."""

from __future__ import annotations

from protocol.commands import F
from protocol.errors import CommandError
from protocol.introspection.help import help_reply
from protocol.modules import write_modules
from router.config import Config
from router.control.admin import Call, admin_command

LOADING = F.NO_ASYNC_LOADING | F.ADMIN | F.NOSCRIPT | F.PROTECTED
NOT_ALLOWED = (
    b'ERR MODULE command not allowed. If the enable-module-command option is set to "local", you '
    b"can run it from a local connection, otherwise you need to set this option in the "
    b"configuration file, and then restart the server."
)
NOT_LOADED = b"ERR Error loading the extension. Please check the server logs."
NOT_UNLOADED = b"ERR Error unloading module: no such module with that name"
HELP = (
    b"LIST",
    b"    List the built-in modules.",
    b"LOAD <path> [<arg> ...]",
    b"    Not supported: this server cannot load modules.",
    b"LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
    b"    Refused, too.",
    b"UNLOAD <name>",
    b"    Not supported: built-in modules cannot be unloaded.",
)


@admin_command("MODULE|HELP", arity=2, flags=F.LOADING | F.STALE)
async def module_help(call: Call) -> None:
    """List the subcommands. O(1)"""
    help_reply(call.reply, b"MODULE", HELP)


@admin_command(
    "MODULE|LIST", arity=2, flags=F.ADMIN | F.NOSCRIPT, tips=("nondeterministic_output_order",)
)
async def module_list(call: Call) -> None:
    """List the built-in modules. O(1)"""
    write_modules(call.reply)


@admin_command("MODULE|LOAD", arity=-3, flags=LOADING)
@admin_command("MODULE|LOADEX", arity=-3, flags=LOADING)
async def module_load(config: Config) -> None:
    """Refuse to load a module. O(1)"""
    refuse(config, NOT_LOADED)


@admin_command("MODULE|UNLOAD", arity=3, flags=LOADING)
async def module_unload(config: Config) -> None:
    """Refuse to unload a module. O(1)"""
    refuse(config, NOT_UNLOADED)


def refuse(config: Config, reason: bytes) -> None:
    """Reject a MODULE LOAD, LOADEX or UNLOAD by raising CommandError.

    The message is `reason` if enable-module-command is yes. Otherwise it is Redis's "MODULE command
    not allowed" error.
    """
    raise CommandError(reason if config.show("enable-module-command") == "yes" else NOT_ALLOWED)
