"""CONFIG: reading and changing the configuration of the running server."""

from __future__ import annotations

import copy
import logging
from typing import TYPE_CHECKING, Any

from actors.system.disk_queue import CONFIG_DISK
from protocol.commands import F, Place, Request, Response, command
from protocol.errors import SYNTAX, CommandError, unknown_subcommand
from router.config import SetError
from router.config.words import text_of

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

ADMIN = F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE
ALL_NODES: dict[str, Any] = {"request": Request.ALL_NODES, "response": Response.ALL_SUCCEEDED}
SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
LOCAL_HOSTS = ("127.0.0.1", "[::1]", "[::ffff:127.0.0.1]")
NO_FILE = b"ERR The server is running without a config file"

_log = logging.getLogger("shardis")

HELP = (
    b"CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    b"GET <pattern>",
    b"    Return the directives that match <pattern>, with their values.",
    b"SET <directive> <value>",
    b"    Set <directive> to <value>. Multiple pairs are applied atomically.",
    b"RESETSTAT",
    b"    Reset the INFO statistics.",
    b"REWRITE",
    b"    Save the running configuration to the config file.",
    b"HELP",
    b"    Print this help.",
)


@command("CONFIG", arity=-2, **SERVER)
async def config(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Reject an unknown CONFIG subcommand."""
    raise unknown_subcommand(args)


@command(
    "CONFIG|GET",
    arity=-3,
    flags=ADMIN,
    **SERVER,
)
async def config_get(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return the current values of the directives that match the patterns."""
    found = admin.config.matching(args[2:])
    reply.map(len(found))
    for name, value in found.items():
        reply.bulk(name)
        reply.bulk(value)


@command(
    "CONFIG|SET",
    arity=-4,
    flags=ADMIN,
    **ALL_NODES,
    **SERVER,
)
async def config_set(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Change directives at run time. Either all changes apply, or none do."""
    if len(args) % 2:
        raise CommandError(SYNTAX)
    try:
        pairs = list(zip(args[2::2], args[3::2], strict=True))
        await admin.set_directives(caller, pairs, _is_local(caller))
    except SetError as error:
        raise CommandError(str(error).encode("utf-8", "surrogateescape")) from None
    reply.ok()


@command(
    "CONFIG|RESETSTAT",
    arity=2,
    flags=ADMIN,
    **ALL_NODES,
    **SERVER,
)
async def config_resetstat(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Reset the statistics of all processes."""
    admin.reset_stats()
    admin.replication.lost_replicas.addresses.clear()
    await admin.broadcast({"op": "resetstat"})
    reply.ok()


@command(
    "CONFIG|REWRITE",
    arity=2,
    flags=ADMIN,
    **ALL_NODES,
    **SERVER,
)
async def config_rewrite(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Write the current values to the configuration file."""
    await rewrite_config(admin)
    reply.ok()


async def rewrite_config(admin: Admin, all_values: bool = False) -> None:
    """Write the values to the file, if there is one. Raises CommandError."""
    if not admin.config.file:
        raise CommandError(NO_FILE)
    try:
        async with admin.writing_files():
            # With an ACL file, users are stored only there.
            users = [] if admin.config["aclfile"] else map(text_of, admin.acl.lines())
            # Other clients may change both while the file is written.
            config, definitions = copy.deepcopy(admin.config), admin.acl.definitions()
            await CONFIG_DISK.run(config.rewrite, all_values, list(users))
            admin.config.loaded = config.loaded
            if not admin.config["aclfile"]:
                admin.acl.loaded = definitions
        admin.rewriter.place.keep_start()
    except OSError as error:
        _log.warning("CONFIG REWRITE failed: %s", error.strerror)
        reason = (error.strerror or str(error)).encode("utf-8", "surrogateescape")
        raise CommandError(b"ERR Rewriting config file: %s" % reason) from None
    _log.info("CONFIG REWRITE executed with success.")


@command("CONFIG|HELP", arity=2, flags=F.LOADING | F.STALE, **SERVER)
async def config_help(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """List the subcommands of CONFIG."""
    reply.array(len(HELP))
    for line in HELP:
        reply.status(line)


def _is_local(caller: Caller) -> bool:
    """Whether a client is on this machine, by the address its worker has seen."""
    address: str = caller.get("address", "")
    host = address.rpartition(":")[0]
    return not caller.get("relayed") and (address.startswith("/") or host in LOCAL_HOSTS)
