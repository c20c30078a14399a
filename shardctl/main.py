"""The console script shardctl: looks after running servers; one file for each subcommand."""

from __future__ import annotations

import click

from protocol.version import SHARDIS_VERSION
from shardctl.accept_loss import accept_loss
from shardctl.backup import backup, restore
from shardctl.bigkeys import bigkeys
from shardctl.clients import clients
from shardctl.completion import completion
from shardctl.config import config
from shardctl.demo import demo
from shardctl.doctor import doctor
from shardctl.files import export, import_
from shardctl.key_groups import key_groups
from shardctl.latency import latency
from shardctl.migrate.command import migrate
from shardctl.move import move, moves
from shardctl.options import with_connection
from shardctl.rebalance import rebalance
from shardctl.recover import recover
from shardctl.restart import restart
from shardctl.shards import shards
from shardctl.slots import slots
from shardctl.slowlog import slowlog
from shardctl.status import status
from shardctl.top import top
from shardctl.top_keys import big, hot
from shardctl.upgrade import upgrade


@click.group(context_settings={"help_option_names": ["--help"]})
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
    *(migrate, export, import_, backup, restore, recover, demo, completion),
):
    main.add_command(subcommand)
