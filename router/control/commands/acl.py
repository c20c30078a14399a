"""The ACL subcommands, which manage users and their permissions."""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING, Final

from actors.system.disk_queue import CONFIG_DISK
from protocol.commands import F
from protocol.errors import SHOWN_BYTES_MAX, CommandError, bad_subcommand, quoted, wrong_count
from protocol.introspection.help import help_reply
from router.acl.log import AclLog
from router.acl.rules import RuleError, Selector, UnmatchedParenthesis, has_spaces
from router.acl.users import UsersError
from router.common.log import logger
from router.control.admin import ADMIN, ALL_NODES, Call, admin_command
from router.control.commands.replies import write_value
from sessions.acl.accounts import DEFAULT_USER
from sessions.acl.permissions import DENIED_CHANNEL, DENIED_COMMAND, PERMITTED
from shards.arguments.options import int64

if TYPE_CHECKING:
    from protocol.commands import CommandTable
    from protocol.reply import Reply
    from router.acl.users import Acl
    from router.config import Config
    from router.control.group.shared_config.sharing import Sharing
    from router.control.stats.server_stats import ServerStats
    from router.control.supervisor.fanout import Fanout
    from router.control.supervisor.supervisor import Supervisor
    from router.control.user_changes import UserChanges

ALWAYS = F.NOSCRIPT | F.LOADING | F.STALE
BITS_DEFAULT: Final = 256
BITS_MAX: Final = 4096
LOG_DEFAULT: Final = 10

BAD_NAME = b"ERR Usernames can't contain spaces or null characters"
BAD_RULE = b"ERR Error in ACL SETUSER modifier '%b': %b"
UNMATCHED = b"ERR Unmatched parenthesis in acl selector starting at '%b'."
KEEPS_DEFAULT = b"ERR The 'default' user cannot be removed"
NO_FILE = (
    b"ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    b"via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    b"configuration file set) in order to store users in the Redis configuration."
)
NOT_SAVED = (
    b"ERR There was an error trying to save the ACLs. Please check the server logs for more "
    b"information"
)
BAD_BITS = (
    b"ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
    b"number up to %d" % BITS_MAX
)
NO_USER = b"ERR User '%b' not found"
NO_COMMAND = b"ERR Command '%b' not found"

HELP = (
    b"CAT [<category>]",
    b"    List the command categories, or the commands in <category>.",
    b"DELUSER <username> [<username> ...]",
    b"    Delete users and disconnect their clients.",
    b"DRYRUN <username> <command> [<arg> ...]",
    b"    Check whether the user may run the command, without running it.",
    b"GENPASS [<bits>]",
    b"    Generate a random password of <bits> bits (default: 256).",
    b"GETUSER <username>",
    b"    Return the rules of a user.",
    b"LIST",
    b"    List all users in ACL file format.",
    b"LOAD",
    b"    Reload the ACL file.",
    b"LOG [<count> | RESET]",
    b"    Show recent access denials, or clear the log.",
    b"SAVE",
    b"    Save all users to the ACL file.",
    b"SETUSER <username> [<rule> ...]",
    b"    Create or modify a user.",
    b"USERS",
    b"    List all usernames.",
    b"WHOAMI",
    b"    Return the username of this connection.",
)


@admin_command("ACL|HELP", arity=2, flags=F.LOADING | F.STALE)
async def acl_help(call: Call) -> None:
    """List the subcommands. O(1)"""
    help_reply(call.reply, b"ACL", HELP)


@admin_command("ACL|LIST", arity=2, flags=ADMIN)
async def acl_list(call: Call, acl: Acl) -> None:
    """List all users in the format of an ACL file."""
    call.reply.bulks(acl.lines())


@admin_command("ACL|USERS", arity=2, flags=ADMIN)
async def acl_users(call: Call, acl: Acl) -> None:
    """Show the names of all users."""
    call.reply.bulks([user.name for user in acl.sorted()])


@admin_command("ACL|GETUSER", arity=3, flags=ADMIN)
async def acl_getuser(call: Call, acl: Acl) -> None:
    """Return a user's flags, password hashes and selectors."""
    user = acl.users.get(call.args[2])
    if user is None:
        call.reply.null()
        return
    call.reply.map(6)
    call.reply.bulk(b"flags")
    call.reply.set(len(user.flags))
    for flag in user.flags:
        call.reply.bulk(flag)
    root, *others = map(_described, user.selectors)
    for name, value in {b"passwords": [*user.passwords], **root, b"selectors": others}.items():
        call.reply.bulk(name)
        write_value(call.reply, value)


def _described(selector: Selector) -> dict[bytes, object]:
    return {
        b"commands": selector.describe_commands(),
        b"keys": selector.describe_keys(),
        b"channels": selector.describe_channels(),
    }


@admin_command("ACL|SETUSER", arity=-3, flags=ADMIN, **ALL_NODES)
async def acl_setuser(call: Call, acl: Acl, users: UserChanges) -> None:
    """Create or modify a user. The reply is sent once all processes have applied the change."""
    if has_spaces(call.args[2]):
        raise CommandError(BAD_NAME)
    passwords = [rule[1:] for rule in call.args[3:] if rule.startswith(b">")]
    async with users.group_change(call.caller, passwords=passwords):
        users.require_known_commands(b" ".join(call.args[3:]).split())
        try:
            rules = [*users.shared_rules(call.args[2], call.args[3:]), *call.args[3:]]
            message = acl.set_user(call.args[2], rules)
        except UnmatchedParenthesis as error:
            raise CommandError(UNMATCHED % quoted(error.rule)) from None
        except RuleError as error:
            raise CommandError(BAD_RULE % (quoted(error.rule), error.reason)) from None
        await users.publish_users({**message, "caller": call.caller["id"]})
    call.reply.ok()


@admin_command("ACL|DELUSER", arity=-3, flags=ADMIN, **ALL_NODES)
async def acl_deluser(call: Call, acl: Acl, users: UserChanges) -> None:
    """Delete users, and disconnect their clients."""
    if DEFAULT_USER in call.args[2:]:
        raise CommandError(KEEPS_DEFAULT)
    names = [name for name in call.args[2:] if not has_spaces(name)]
    async with users.group_change(call.caller):
        message = acl.delete(names)
        await users.publish_users({**message, "caller": call.caller["id"]}, names)
    call.reply.integer(len(message["removed"]))


@admin_command("ACL|LOAD", arity=2, flags=ADMIN)
async def acl_load(
    call: Call, config: Config, acl: Acl, users: UserChanges, sharing: Sharing | None
) -> None:
    """Reload the ACL file atomically: any error leaves the users unchanged.

    Clients of removed users are disconnected. If the server reports a Redis version before 7.4, the
    clients of all users but "default" are disconnected.
    """
    if not config["aclfile"]:
        raise CommandError(NO_FILE)
    try:
        content = await CONFIG_DISK.run(acl.read_file)
        passwords = [word[1:] for word in content.split() if word.startswith(b">")]
        async with users.group_change(call.caller, passwords=passwords):
            users.require_known_commands(content.split())
            message = acl.load_file(content)
            if sharing is not None:
                sharing.state.record_load()
            await users.send_users({**message, "caller": call.caller["id"]})
    except UsersError as error:
        raise CommandError(b"ERR " + str(error).encode(errors="surrogateescape")) from None
    call.reply.ok()


@admin_command("ACL|SAVE", arity=2, flags=ADMIN, **ALL_NODES)
async def acl_save(call: Call, config: Config, acl: Acl, users: UserChanges) -> None:
    """Write all users into the ACL file."""
    if not config["aclfile"]:
        raise CommandError(NO_FILE)
    try:
        async with users.writing_files():
            await acl.save_file()
    except OSError as error:
        logger.warning("Saving the ACL file failed: %s", error.strerror)
        raise CommandError(NOT_SAVED) from None
    call.reply.ok()


@admin_command("ACL|CAT", arity=-2, flags=ALWAYS)
async def acl_cat(call: Call, acl: Acl) -> None:
    """List the ACL categories, or the commands in the given category."""
    categories = acl.catalog.categories
    if len(call.args) == 2:
        call.reply.bulks([name.encode() for name in categories])
    elif len(call.args) == 3:
        entries = categories.get(call.args[2].decode("latin-1").lower())
        if entries is None:
            raise CommandError(b"ERR Unknown category '%b'" % quoted(call.args[2], SHOWN_BYTES_MAX))
        call.reply.bulks([entry.name.encode() for entry in entries])
    else:
        raise bad_subcommand(call.args)


@admin_command("ACL|GENPASS", arity=-2, flags=ALWAYS)
async def acl_genpass(call: Call) -> None:
    """Generate a random password, in hexadecimal."""
    if len(call.args) > 3:
        raise bad_subcommand(call.args)
    bits = int64(call.args[2]) if len(call.args) == 3 else BITS_DEFAULT
    if not 0 < bits <= BITS_MAX:
        raise CommandError(BAD_BITS)
    characters = (bits + 3) // 4
    call.reply.bulk(secrets.token_hex((characters + 1) // 2)[:characters].encode())


async def _describe_clients(fanout: Fanout, log: AclLog) -> None:
    """Fill in the client details of ACL LOG entries for which a shard knew only the client ID."""
    unknown = [entry for entry in log.entries if b" addr=" not in entry.client]
    if not unknown:
        return
    ids = {entry.client: int(entry.client.split(b" ")[0][3:]) for entry in unknown}
    answers = await fanout.ask_client_holders(
        {"op": "clients", "kind": None, "ids": [*ids.values()]}
    )
    lines = {number: line for answer in answers for number, line in answer}
    for entry in unknown:
        line = lines.get(ids[entry.client])
        if line is not None:  # the client may have switched users since
            before, _, rest = line.partition(b" cmd=")
            after = rest.partition(b" user=")[2].partition(b" ")[2]
            entry.client = b"%b %b %b" % (before, entry.client.partition(b" ")[2], after)


@admin_command("ACL|LOG", arity=-2, flags=ADMIN)
async def acl_log(
    call: Call, config: Config, supervisor: Supervisor, fanout: Fanout, stats: ServerStats, acl: Acl
) -> None:
    """List recent ACL denials, newest first, or reset the log."""
    if len(call.args) > 3:
        raise bad_subcommand(call.args)
    log, length = acl.log, config["acllog-max-len"]
    answers = await supervisor.ask(
        [*supervisor.workers, *supervisor.shards],
        {"op": "denials"},
        patient=False,
        late=lambda _, answer: log.gather([answer], length),
    )
    log.gather([*answers, stats.denials.take()], length)
    await _describe_clients(fanout, log)
    reply_with_log(log, call.args, call.reply)


def reply_with_log(log: AclLog, args: list[bytes], reply: Reply) -> None:
    """Write the reply to ACL LOG. `log` must already include the denials of all processes."""
    if len(args) == 3 and args[2].lower() == b"reset":
        log.entries.clear()
        reply.ok()
        return
    count = int64(args[2]) if len(args) == 3 else LOG_DEFAULT
    now_ms = time.time_ns() // 1_000_000
    shown = [
        {
            "count": entry.count,
            "reason": entry.reason,
            "context": entry.context,
            "object": entry.subject,
            "username": entry.user,
            "age-seconds": (now_ms - entry.last_ns // 1_000_000) / 1000,
            "client-info": entry.client,
            "entry-id": entry.number,
            "timestamp-created": entry.first_ns // 1_000_000,
            "timestamp-last-updated": entry.last_ns // 1_000_000,
        }
        for entry in log.entries[::-1][: max(0, count)]
    ]
    write_value(reply, shown)


@admin_command("ACL|DRYRUN", arity=-4, flags=ADMIN)
async def acl_dryrun(call: Call, table: CommandTable, acl: Acl) -> None:
    """Tell whether a user may run a command, without running it."""
    user = acl.users.get(call.args[2])
    if user is None:
        raise CommandError(NO_USER % quoted(call.args[2]))
    tried = call.args[3:]
    id = acl.native_table.lookup(tried)
    called = table.by_id[id] if id >= 0 else None
    if called is None or F.INTERNAL in called.flags:
        raise CommandError(NO_COMMAND % quoted(tried[0]))
    name = called.name.lower().encode()
    if len(tried) != called.arity if called.arity > 0 else len(tried) < -called.arity:
        raise wrong_count(name)
    verdict, at = acl.verdict(user, tried)
    if verdict == PERMITTED:
        call.reply.ok()
    elif verdict == DENIED_COMMAND:
        call.reply.bulk(b"User %b has no permissions to run the '%b' command" % (user.name, name))
    else:
        kind = b"channel" if verdict == DENIED_CHANNEL else b"key"
        call.reply.bulk(
            b"User %b has no permissions to access the '%b' %b" % (user.name, tried[at], kind)
        )
