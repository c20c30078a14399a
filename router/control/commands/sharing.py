"""SHARDIS SHARE, and the SCRIPT subcommands that the router runs in a group."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from protocol.commands import Command, CommandTable, F, Place, command
from protocol.errors import CommandError
from protocol.words import text_of
from router.control.group.ledger import SCRIPT

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

FLAGS: Final = F.ADMIN | F.NOSCRIPT | F.LOADING | F.STALE | F.NO_MULTI | F.ALLOW_BUSY
IMPLIED: Final = (
    (b"ACL", b"SETUSER", b"default"),
    (b"CONFIG", b"GET", b"*"),
    (b"CONFIG", b"SET", b"requirepass", b""),
)
"""SHARE can do what these do, so a category grants it only to a user who may run them all."""
DENIED: Final = b"NOPERM SHARDIS SHARE needs +shardis|share, or ACL SETUSER and CONFIG"
NO_SHARD: Final = b"TRYAGAIN No shard is available"


@command("SHARDIS|SHARE", arity=4, flags=FLAGS, group="server", place=Place.ADMIN)
async def shardis_share(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Exchange ACL users, settings and scripts with another member of the group."""
    if admin.sharing is None or text_of(args[2]) != admin.config["sentinel-group"]:
        raise CommandError(b"ERR This server is not in that group")
    user = admin.acl.users.get(caller["user"])
    is_named = user is not None and any(b"+shardis|share" in one.rules for one in user.selectors)
    if not (is_named or all(_may_run(admin, caller, call) for call in IMPLIED)):
        raise CommandError(DENIED)
    reply.bulk(await admin.sharing.answer(args[3], caller["id"]))


def _may_run(admin: Admin, caller: Caller, call: tuple[bytes, ...]) -> bool:
    is_renamed = admin.is_renamed(call[0].decode().lower())
    return not is_renamed and admin.acl.permits(caller["user"], call)


async def script_load(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Compile and cache a script on all members, and return its SHA1. O(its length)"""
    assert admin.sharing is not None
    request = {"op": "load-scripts", "flush": False, "texts": [args[2]]}
    answers = list(filter(None, await admin.supervisor.ask(admin.supervisor.shards, request)))
    if not answers:
        raise CommandError(NO_SHARD)
    digest, error = answers[0][0]
    if error:
        raise CommandError(error)
    if not admin.sharing.has_confirmed(SCRIPT + digest.decode()):
        async with admin.sharing.change({"id": caller["id"]}):
            admin.sharing.state.record_script(digest.decode(), text_of(args[2]))
    reply.bulk(digest)


async def script_flush(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Empty the script cache on all members. O(scripts)"""
    assert admin.sharing is not None
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC")):
        raise CommandError(b"ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    async with admin.sharing.change({"id": caller["id"]}):
        admin.sharing.state.record_flush()
    reply.ok()


def routed_to_group(table: CommandTable) -> CommandTable:
    """Return the command table for a member's clients."""
    handlers = {"SCRIPT|LOAD": script_load, "SCRIPT|FLUSH": script_flush}

    def routed(declared: Command) -> Command:
        if declared.name not in handlers:
            return declared
        return replace(declared, place=Place.ADMIN, handler=handlers[declared.name], cross=None)

    return CommandTable(map(routed, table))
