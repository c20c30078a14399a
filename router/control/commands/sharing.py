"""Implements the commands that keep the servers of a sentinel group in sync.

SHARDIS SHARE exchanges ACL users, settings and scripts. SCRIPT LOAD and SCRIPT FLUSH run in the
router, so that they reach all servers.
"""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha1
from typing import TYPE_CHECKING, Final

from actors.ipc.messages import Caller, LoadScripts
from protocol.commands import Command, CommandTable, Place
from protocol.errors import CommandError
from protocol.settings.words import text_of
from router.control.admin import LIFECYCLE, Call, Handler, admin_command, is_renamed
from router.control.group.shared_config.ledger import SCRIPT

if TYPE_CHECKING:
    from router.acl.users import Acl
    from router.config import Config
    from router.control.group.shared_config.sharing import Sharing
    from router.control.supervisor.supervisor import Supervisor

IMPLIED: Final = (
    (b"ACL", b"SETUSER", b"default"),
    (b"CONFIG", b"GET", b"*"),
    (b"CONFIG", b"SET", b"requirepass", b""),
)
"""Commands whose effects SHARDIS SHARE can also have.

A user whose rules do not name +shardis|share may run it only if allowed to run all of these.
"""
DENIED: Final = b"NOPERM SHARDIS SHARE needs +shardis|share, or ACL SETUSER and CONFIG"
NO_SHARD: Final = b"TRYAGAIN No shard is available"


@admin_command("SHARDIS|SHARE", arity=4, flags=LIFECYCLE)
async def shardis_share(call: Call, config: Config, acl: Acl, sharing: Sharing | None) -> None:
    """Exchange ACL users, settings and scripts with another member of the group.

    The group consists of the servers that have the same `sentinel-group` setting.
    """
    if sharing is None or text_of(call.args[2]) != config["sentinel-group"]:
        raise CommandError(b"ERR This server is not in that group")
    user = acl.users.get(call.caller["user"])
    is_named = user is not None and any(b"+shardis|share" in one.rules for one in user.selectors)
    if not (is_named or all(_may_run(config, acl, call.caller, one) for one in IMPLIED)):
        raise CommandError(DENIED)
    call.reply.bulk(await sharing.answer(call.args[3], call.caller["id"]))


def _may_run(config: Config, acl: Acl, caller: Caller, args: tuple[bytes, ...]) -> bool:
    name = args[0].decode().lower()
    return not is_renamed(config, name) and acl.permits(caller["user"], args)


async def script_load(call: Call, supervisor: Supervisor, sharing: Sharing | None) -> None:
    """Cache a script on all servers of the sentinel group, and return its SHA1. O(its length)"""
    assert sharing is not None
    digest = sha1(call.args[2], usedforsecurity=False).hexdigest().encode()
    if sharing.has_loaded(SCRIPT + digest.decode()):
        call.reply.bulk(digest)
        return
    request: LoadScripts = {"op": "load-scripts", "flush": False, "texts": [call.args[2]]}
    answers = list(filter(None, await supervisor.ask(supervisor.shards, request)))
    if not answers:
        raise CommandError(NO_SHARD)
    digest, error = answers[0][0]
    if error:
        raise CommandError(error)
    if not sharing.has_confirmed(SCRIPT + digest.decode()):
        async with sharing.change(_without_user(call), is_script=True):
            sharing.state.record_script(digest.decode(), text_of(call.args[2]))
    call.reply.bulk(digest)


async def script_flush(call: Call, sharing: Sharing | None) -> None:
    """Empty the script cache on all servers of the sentinel group. O(scripts)"""
    assert sharing is not None
    if [word.upper() for word in call.args[2:]] not in ([], [b"SYNC"], [b"ASYNC"]):
        raise CommandError(b"ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    async with sharing.change(_without_user(call), is_script=True):
        sharing.state.record_flush()
    call.reply.ok()


def _without_user(call: Call) -> Caller:
    return {"id": call.caller["id"], "exec": call.in_exec}


def routed_to_group(table: CommandTable) -> CommandTable:
    """Return a copy of `table` in which SCRIPT LOAD and SCRIPT FLUSH run in the router.

    The router shares their effect with the other servers of the sentinel group.
    """
    handlers: dict[str, Handler] = {"SCRIPT|LOAD": script_load, "SCRIPT|FLUSH": script_flush}

    def routed(declared: Command) -> Command:
        if declared.name not in handlers:
            return declared
        return replace(declared, place=Place.ADMIN, handler=handlers[declared.name], cross=None)

    return CommandTable(map(routed, table))
