"""The entry point of shardctl, the administration tool. Subcommands live in their own modules."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from typing import Any

import click

from actors.system.umask import set_private_umask
from protocol.client.redaction import without_user_info
from protocol.version import SHARDIS_VERSION
from shardctl.assess.command import assess
from shardctl.backup.command import backup, restore
from shardctl.common.completion import completion
from shardctl.common.options import with_connection
from shardctl.diagnosis.doctor import doctor
from shardctl.lifecycle.accept_loss import accept_loss
from shardctl.lifecycle.config import config
from shardctl.lifecycle.demo import demo
from shardctl.lifecycle.failover import failover
from shardctl.lifecycle.restart import restart
from shardctl.lifecycle.upgrade import upgrade
from shardctl.migrate.command import migrate
from shardctl.monitoring.bigkeys import bigkeys
from shardctl.monitoring.clients import clients
from shardctl.monitoring.latency import latency
from shardctl.monitoring.slowlog import slowlog
from shardctl.monitoring.status import status
from shardctl.monitoring.top import top
from shardctl.monitoring.top_keys import big, hot
from shardctl.sharding.key_groups import key_groups
from shardctl.sharding.move import move, moves
from shardctl.sharding.rebalance import rebalance
from shardctl.sharding.shards import shards
from shardctl.sharding.slots import slots
from shardctl.storage.files import export, import_
from shardctl.storage.recover import recover
from shardctl.undo.command import undo


@contextlib.contextmanager
def _redacting() -> Iterator[None]:
    try:
        yield
    except click.ClickException as error:
        vars(error)["message"] = without_user_info(error.message)  # Click declares it final
        raise


class Commands(click.Group):
    """Keeps files private, and a misplaced URL's password out of all errors, even Click's own."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        with _redacting():
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        umask = set_private_umask()
        ctx.call_on_close(lambda: os.umask(umask))
        with _redacting():
            return super().invoke(ctx)


@click.group(cls=Commands, context_settings={"help_option_names": ["--help"]})
@click.version_option(SHARDIS_VERSION, prog_name="shardctl")
@with_connection
def main() -> None:
    """Monitor and administer shardis servers.

    Exit codes: 0 success, 1 failed check or operation (e.g. a process is down, or nothing
    matches), 2 usage error, 3 server unreachable, 4 error reply from the server.
    """


for subcommand in (
    *(status, doctor, top, slowlog, latency, clients, hot, big, bigkeys),
    *(config, slots, move, moves, rebalance, shards, key_groups, restart, upgrade, accept_loss),
    *(assess, migrate, export, import_, backup, restore, undo, recover, failover, demo, completion),
):
    main.add_command(subcommand)
