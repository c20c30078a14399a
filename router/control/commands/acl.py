"""The ACL subcommands, which manage users and their permissions."""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING, Any, Final

from actors.system.disk_queue import CONFIG_DISK
from protocol.commands import F, Place, Request, Response, command
from protocol.errors import (
    NOT_INTEGER,
    SHOWN_BYTES_MAX,
    CommandError,
    bad_subcommand,
    quoted,
    wrong_count,
)
from protocol.help import help_reply
from protocol.numbers import parse_int64
from protocol.table import NativeTable
from protocol.words import bytes_of
from router.acl.log import AclLog
from router.acl.rules import RuleError, Selector, UnmatchedParenthesis, has_spaces
from router.acl.users import UsersError
from router.common.log import logger
from sessions.acl.accounts import DEFAULT_USER
from sessions.acl.denials import OPERATION as TAKE_DENIALS
from sessions.acl.permissions import DENIED_CHANNEL, DENIED_COMMAND, PERMITTED

if TYPE_CHECKING:
    from protocol.reply import Reply
    from router.control.admin import Admin, Caller

SERVER: dict[str, Any] = {"group": "server", "place": Place.ADMIN}
ALWAYS = F.NOSCRIPT | F.LOADING | F.STALE
ADMIN = F.ADMIN | ALWAYS
ALL_NODES: dict[str, Any] = {"request": Request.ALL_NODES, "response": Response.ALL_SUCCEEDED}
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
REVOKED = (
    b"ERR The ACL file gives user '%b' a password or nopass that the group has revoked. Update the "
    b"file, for example with ACL SAVE, or restore that access with ACL SETUSER"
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


@command("ACL", arity=-2, **SERVER)
async def acl(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Declare the ACL container. Only its subcommands are ever called."""
    raise AssertionError("only its subcommands are called")


@command("ACL|HELP", arity=2, flags=F.LOADING | F.STALE, **SERVER)
async def acl_help(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """List the subcommands. O(1)"""
    help_reply(reply, b"ACL", HELP)


@command("ACL|LIST", arity=2, flags=ADMIN, **SERVER)
async def acl_list(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """List all users in the format of an ACL file."""
    reply.bulks(admin.acl.lines())


@command("ACL|USERS", arity=2, flags=ADMIN, **SERVER)
async def acl_users(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Show the names of all users."""
    reply.bulks([user.name for user in admin.acl.sorted()])


@command("ACL|GETUSER", arity=3, flags=ADMIN, **SERVER)
async def acl_getuser(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Return a user's flags, password hashes and selectors."""
    user = admin.acl.users.get(args[2])
    if user is None:
        reply.null()
        return
    reply.map(6)
    reply.bulk(b"flags")
    reply.set(len(user.flags))
    for flag in user.flags:
        reply.bulk(flag)
    reply.bulk(b"passwords")
    reply.bulks(list(user.passwords))
    root, *others = user.selectors
    _describe(reply, root)
    reply.bulk(b"selectors")
    reply.array(len(others))
    for selector in others:
        reply.map(3)
        _describe(reply, selector)


def _describe(reply: Reply, selector: Selector) -> None:
    for name, value in (
        (b"commands", selector.describe_commands()),
        (b"keys", selector.describe_keys()),
        (b"channels", selector.describe_channels()),
    ):
        reply.bulk(name)
        reply.bulk(value)


@command("ACL|SETUSER", arity=-3, flags=ADMIN, **ALL_NODES, **SERVER)
async def acl_setuser(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Create or modify a user. The reply is sent once all processes have applied the change."""
    if has_spaces(args[2]):
        raise CommandError(BAD_NAME)
    passwords = [rule[1:] for rule in args[3:] if rule.startswith(b">")]
    async with admin.group_change(caller, passwords=passwords):
        try:
            message = admin.acl.set_user(args[2], args[3:])
        except UnmatchedParenthesis as error:
            raise CommandError(UNMATCHED % quoted(error.rule)) from None
        except RuleError as error:
            raise CommandError(BAD_RULE % (quoted(error.rule), error.reason)) from None
        await admin.tell_users({**message, "caller": caller["id"]})
    reply.ok()


@command("ACL|DELUSER", arity=-3, flags=ADMIN, **ALL_NODES, **SERVER)
async def acl_deluser(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Delete users, and disconnect their clients."""
    if DEFAULT_USER in args[2:]:
        raise CommandError(KEEPS_DEFAULT)
    names = [name for name in args[2:] if not has_spaces(name)]
    async with admin.group_change(caller):
        message = admin.acl.delete(names)
        await admin.tell_users({**message, "caller": caller["id"]}, names)
    reply.integer(len(message["removed"]))


@command("ACL|LOAD", arity=2, flags=ADMIN, **SERVER)
async def acl_load(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Reload the ACL file atomically: any error leaves the users unchanged.

    Clients of removed users are disconnected; before Redis 7.4, all but the default user's.
    """
    if not admin.config["aclfile"]:
        raise CommandError(NO_FILE)
    try:
        content = await CONFIG_DISK.run(admin.acl.read_file)
        async with admin.group_change(caller):
            state = None if admin.sharing is None else admin.sharing.state
            if state and (names := state.revoked_in(admin.acl.definitions_in(content))):
                raise CommandError(REVOKED % quoted(bytes_of(names[0]), SHOWN_BYTES_MAX))
            message = admin.acl.load_file(content)
            if state:
                state.note_files()
            await admin.tell_users({**message, "caller": caller["id"]})
    except UsersError as error:
        raise CommandError(b"ERR " + str(error).encode(errors="surrogateescape")) from None
    reply.ok()


@command("ACL|SAVE", arity=2, flags=ADMIN, **ALL_NODES, **SERVER)
async def acl_save(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Write all users into the ACL file."""
    if not admin.config["aclfile"]:
        raise CommandError(NO_FILE)
    try:
        async with admin.writing_files():
            await admin.acl.save_file()
    except OSError as error:
        logger.warning("Saving the ACL file failed: %s", error.strerror)
        raise CommandError(NOT_SAVED) from None
    reply.ok()


@command("ACL|CAT", arity=-2, flags=ALWAYS, **SERVER)
async def acl_cat(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Show the categories of commands, or the commands of one."""
    categories = admin.acl.catalog.categories
    if len(args) == 2:
        reply.bulks([name.encode() for name in categories])
    elif len(args) == 3:
        entries = categories.get(args[2].decode("latin-1").lower())
        if entries is None:
            raise CommandError(b"ERR Unknown category '%b'" % quoted(args[2], SHOWN_BYTES_MAX))
        reply.bulks([entry.name.encode() for entry in entries])
    else:
        raise bad_subcommand(args)


@command("ACL|GENPASS", arity=-2, flags=ALWAYS, **SERVER)
async def acl_genpass(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Generate a random password, in hexadecimal."""
    if len(args) > 3:
        raise bad_subcommand(args)
    bits = parse_int64(args[2]) if len(args) == 3 else BITS_DEFAULT
    if bits is None:
        raise CommandError(NOT_INTEGER)
    if not 0 < bits <= BITS_MAX:
        raise CommandError(BAD_BITS)
    characters = (bits + 3) // 4
    reply.bulk(secrets.token_hex((characters + 1) // 2)[:characters].encode())


async def _describe_clients(admin: Admin, log: AclLog) -> None:
    """Fill in the client details of log entries for which a shard knew only the client ID."""
    unknown = [entry for entry in log.entries if b" addr=" not in entry.client]
    if not unknown:
        return
    ids = {entry.client: int(entry.client.split(b" ")[0][3:]) for entry in unknown}
    request = {"op": "clients", "kind": None, "ids": list(ids.values())}
    answers = await admin.ask_client_holders(request)
    lines = {number: line for answer in answers for number, line in answer}
    for entry in unknown:
        line = lines.get(ids[entry.client])
        if line is not None:  # the client may have switched users since
            before, _, rest = line.partition(b" cmd=")
            after = rest.partition(b" user=")[2].partition(b" ")[2]
            entry.client = b"%b %b %b" % (before, entry.client.partition(b" ")[2], after)


@command("ACL|LOG", arity=-2, flags=ADMIN, **SERVER)
async def acl_log(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """List recent ACL denials, newest first, or reset the log."""
    if len(args) > 3:
        raise bad_subcommand(args)
    log = admin.acl.log
    everyone = [*admin.supervisor.workers, *admin.supervisor.shards]
    length = admin.config["acllog-max-len"]
    answers = await admin.supervisor.ask(
        everyone,
        {"op": TAKE_DENIALS},
        patient=False,
        late=lambda _, answer: log.gather([answer], length),
    )
    log.gather([*answers, admin.denials.take()], length)
    await _describe_clients(admin, log)
    reply_with_log(log, args, reply)


def reply_with_log(log: AclLog, args: list[bytes], reply: Reply) -> None:
    """Answer ACL LOG from a log that is up to date."""
    if len(args) == 3 and args[2].lower() == b"reset":
        log.entries.clear()
        reply.ok()
        return
    count = parse_int64(args[2]) if len(args) == 3 else LOG_DEFAULT
    if count is None:
        raise CommandError(NOT_INTEGER)
    now_ms = time.time_ns() // 1_000_000
    shown = log.entries[::-1][: max(0, count)]
    reply.array(len(shown))
    for entry in shown:
        last_ms = entry.last_ns // 1_000_000
        reply.map(10)
        reply.bulk(b"count")
        reply.integer(entry.count)
        for name, text in (
            (b"reason", entry.reason.encode()),
            (b"context", entry.context.encode()),
            (b"object", entry.subject),
            (b"username", entry.user),
        ):
            reply.bulk(name)
            reply.bulk(text)
        reply.bulk(b"age-seconds")
        reply.double((now_ms - last_ms) / 1000)
        reply.bulk(b"client-info")
        reply.bulk(entry.client)
        for name, number in (
            (b"entry-id", entry.number),
            (b"timestamp-created", entry.first_ns // 1_000_000),
            (b"timestamp-last-updated", last_ms),
        ):
            reply.bulk(name)
            reply.integer(number)


@command("ACL|DRYRUN", arity=-4, flags=ADMIN, **SERVER)
async def acl_dryrun(admin: Admin, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Tell whether a user may run a command, without running it."""
    user = admin.acl.users.get(args[2])
    if user is None:
        raise CommandError(NO_USER % quoted(args[2]))
    call = args[3:]
    native: NativeTable = admin.acl.native_table
    id = native.lookup(call)
    called = admin.table.by_id[id] if id >= 0 else None
    if called is None or F.INTERNAL in called.flags:
        raise CommandError(NO_COMMAND % quoted(call[0]))
    name = called.name.lower().encode()
    if len(call) != called.arity if called.arity > 0 else len(call) < -called.arity:
        raise wrong_count(name)
    verdict, at = admin.acl.verdict(user, call)
    if verdict == PERMITTED and (aliased := admin.aliased(call)):
        name = b"|".join(aliased[:2]).lower()
        verdict, at = admin.acl.verdict(user, aliased)
    if verdict == PERMITTED:
        reply.ok()
    elif verdict == DENIED_COMMAND:
        reply.bulk(b"User %b has no permissions to run the '%b' command" % (user.name, name))
    else:
        kind = b"channel" if verdict == DENIED_CHANNEL else b"key"
        reply.bulk(
            b"User %b has no permissions to access the '%b' %b" % (user.name, call[at], kind)
        )
