"""Implements SHARDIS KEY-GROUPS, SET-KEY-GROUPS and REGROUP, for `shardctl key-groups`.

Key groups are rules that give keys an implied hash tag by prefix.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

from actors.ipc.messages import Caller
from actors.system.container import spare_memory
from actors.system.disk_queue import CONFIG_DISK, DATA_DISK
from actors.system.footprint import aof_disk_bytes, upgrade_bytes
from persistence.files import group_file
from persistence.files.layout import LayoutError
from protocol.commands import F
from protocol.errors import SYNTAX, CommandError
from protocol.settings.key_groups import KeyGroups, Rule, RuleError
from protocol.settings.words import bytes_of, text_of
from protocol.slots import active_groups
from router.acl.users import Acl
from router.config import Config, ConfigError, ValueRefused
from router.config.auto_memory import lent_bytes
from router.config.key_groups import (
    DIRECTIVE,
    IN_CLUSTER_MODE,
    GroupRules,
    configured_groups,
    value_in,
)
from router.config.reader import read_text
from router.config.rewriter import rewrite_file
from router.control.admin import Call, admin_command
from router.control.commands.shardis import DATA
from router.control.durability.aof.rewriting import Rewriter
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.key_groups.regrouping import RegroupError, Regrouping

REGROUP_ARGUMENTS_MAX: Final = 4


@admin_command("SHARDIS|KEY-GROUPS", arity=2, flags=DATA)
async def shardis_key_groups(
    call: Call,
    config: Config,
    acl: Acl,
    supervisor: Supervisor,
    rewriter: Rewriter,
    regrouping: Regrouping,
) -> None:
    """Return the status of the key groups (prefix rules for slots), as JSON.

    It includes the rules in effect, the rules that the next start will use, and the disk space
    needed to convert the data files.
    """
    if active_groups().learned and not acl.shows_key_names(call.caller.get("user")):
        raise CommandError(b"NOPERM learned key groups need permission to SCAN and read all keys")
    used = supervisor.plan.page.total("used_memory")
    plain = supervisor.plan.page.total("plain_memory")  # the data files are rarely larger than this
    directory, needed = Path(config["dir"]), plain
    # Converting the AOFs needs room for both the temporary RDB files and the new base files.
    if config["appendonly"]:
        directory = rewriter.place.path
        needed = aof_disk_bytes(plain, plain, config["shards"])
    try:
        is_regrouping = regrouping.is_active  # read this first, as it may change during the awaits
        status = {
            "active": active_groups().encode(),
            "next": (await DATA_DISK.run(_next_groups, config)).encode(),
            "directory": str(directory),
            "bytes_needed": needed,
            "bytes_free": (await DATA_DISK.run(shutil.disk_usage, directory)).free,
            "memory_needed": upgrade_bytes(used, len(supervisor.shards)),
            "memory_free": max(spare_memory() + lent_bytes(config, used), 0),
            "can_restart": not _is_container_command() and "-" not in sys.argv,
            "learned": KeyGroups.of(active_groups().learned).encode(),
            "can_regroup": len(supervisor.shards) == 1,
            "can_compare": True,
            "regrouping": is_regrouping,
            "error": regrouping.error,
        }
    except (OSError, LayoutError) as error:
        raise _error(f"can't read the data directory: {error}") from None
    call.reply.bulk(json.dumps(status).encode())


@admin_command("SHARDIS|SET-KEY-GROUPS", arity=-3, flags=DATA)
async def shardis_set_key_groups(
    call: Call, config: Config, acl: Acl, regrouping: Regrouping
) -> None:
    """Save new key groups, which take effect at the server's next start.

    A key group is a rule that gives an implied hash tag to keys with a certain prefix. shardctl
    puts `IF-STORED =<encoded rules>` first, so that it cannot overwrite a concurrent change.
    """
    words, expected = [text_of(word) for word in call.args[2:]], None
    with _as_command_error():
        if words[0] == "IF-STORED" and words[1:] and words[1].startswith("="):  # never a valid rule
            words, expected = words[2:], KeyGroups.decode(words[1][1:])
        groups = KeyGroups.from_words(words)
    if groups and config["cluster-enabled"]:
        raise _error(IN_CLUSTER_MODE)
    _require_permission(config, acl, call.caller)
    with _as_command_error():
        async with regrouping.storing:
            if expected is not None and expected != await DATA_DISK.run(_next_groups, config):
                raise _error("another client has changed the key groups; check them and try again")
            if regrouping.is_active:
                raise _error(regrouping.refusal())
            groups = groups.marked(active_groups().learned)
            await _store(config, regrouping, groups, is_pending=True)
    call.reply.ok()


@admin_command("SHARDIS|REGROUP", arity=-3, flags=DATA | F.NO_MULTI)
async def shardis_regroup(call: Call, config: Config, acl: Acl, regrouping: Regrouping) -> None:
    """Start adding or removing a rule that hashes keys by their prefix. Needs a single shard.

    For example, after `SHARDIS REGROUP bull: 2`, a key that starts with `bull:` is hashed only up
    to its second colon. `SHARDIS REGROUP bull:` removes that rule.
    """
    if len(call.args) > REGROUP_ARGUMENTS_MAX:
        raise CommandError(SYNTAX)
    _require_permission(config, acl, call.caller)
    with _as_command_error():
        groups = active_groups()
        if regrouping.has_pending:
            groups = await DATA_DISK.run(_next_groups, config)
        prefix, *form = call.args[2:]
        groups = groups.with_rule(Rule.parse(prefix, *form)) if form else groups.without(prefix)
        regrouping.begin(groups, partial(_store, config, regrouping))
    call.reply.ok()


def _require_permission(config: Config, acl: Acl, caller: Caller) -> None:
    is_configured = config.requested(DIRECTIVE)
    if is_configured and not acl.permits(caller["user"], (b"CONFIG", b"REWRITE")):
        raise _error("changing the config file needs permission for CONFIG REWRITE")


async def _store(
    config: Config, regrouping: Regrouping, groups: KeyGroups, *, is_pending: bool = False
) -> None:
    """Save the key hashing rules `groups` for the server's next start. Raises RegroupError.

    They go to the config file if `key-group` is set, and otherwise to the data directory. Pass
    `is_pending` if the running server keeps its old rules until then.
    """
    had_pending = regrouping.has_pending
    # Pending rules keep the server from learning rules of its own from traffic. Set this before the
    # write, so that it learns none meanwhile.
    regrouping.has_pending = is_pending and groups != active_groups()
    try:
        if config.requested(DIRECTIVE):
            await _rewrite_directive(config, groups)
        else:
            await DATA_DISK.run(group_file.write_groups, Path(config["dir"]), groups)
    except (OSError, ConfigError, ValueRefused) as error:
        regrouping.has_pending = had_pending
        raise RegroupError(f"can't store the key groups: {error}") from None


@contextlib.contextmanager
def _as_command_error() -> Iterator[None]:
    try:
        yield
    except (RegroupError, RuleError, LayoutError, OSError) as error:
        raise _error(str(error)) from None


def _next_groups(config: Config) -> KeyGroups:
    groups = configured_groups(config.requested(DIRECTIVE))
    if groups is None and not config["cluster-enabled"]:
        groups = group_file.read_groups(Path(config["dir"]))
    return active_groups() if groups is None else groups


async def _rewrite_directive(config: Config, groups: KeyGroups) -> None:
    """Replace the `key-group` lines of the config file with `groups`.

    Raises RegroupError if `key-group` was set on the command line or in an included file, or if
    someone has edited those lines since the server read them.
    """
    in_file = value_in(await CONFIG_DISK.run(read_text, config.file)) if config.file else ""
    if DIRECTIVE in config.options or in_file != config.requested(DIRECTIVE):
        raise RegroupError(
            "key-group is set on the command line or outside the main config file, or that file "
            f"was edited. Set it to '{groups}' there and restart the server"
        )
    lines = GroupRules().rewrite(DIRECTIVE, str(groups), "")
    # Set this before the write, so that a concurrent CONFIG REWRITE stores the new rules too.
    config.derived[DIRECTIVE] = str(groups)
    try:
        await CONFIG_DISK.run(rewrite_file, config.file, [(DIRECTIVE, lines)])
    except OSError:
        config.derived[DIRECTIVE] = in_file
        raise


def _is_container_command() -> bool:
    """Whether this process is a container's main command, as PID 1 or under an init process."""
    if os.getpid() == 1:
        return True
    try:
        init = os.fsdecode(Path("/proc/1/cmdline").read_bytes()).split("\0")[:-1]
    except OSError:
        return False
    own = sys.argv[1:] or [Path(sys.argv[0]).name]
    return os.getppid() == 1 and init[-len(own) :] == own


def _error(text: str) -> CommandError:
    return CommandError(bytes_of(f"ERR {text}"))
