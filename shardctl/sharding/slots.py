"""shardctl slots: shows which shard owns which hash slots, and where a key lives."""

from __future__ import annotations

import click

from shardctl.common import render
from shardctl.common.client import Client, Target
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS, groups_in, key_slot, slot_owners
from shardctl.common.options import EXIT_NO, print_json, server_command
from shardctl.common.status import SERVING, parse_info, status_from


@click.command()
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@server_command
def slots(target: Target, as_json: bool, keys: tuple[str, ...]) -> None:
    """Show slot ownership, or the slot and shard of each KEY.

    Exits with 1 if a slot is unassigned or its shard is down.
    """
    with Client(target) as client:
        text = str(client.call("INFO", "everything"))
    status = status_from(text)
    if keys:
        groups = groups_in(parse_info(text))
        found = [(key, key_slot(key.encode("utf-8", "surrogateescape"), groups)) for key in keys]
        shards = slot_owners(status.slots)
        owners = [{"key": key, "slot": slot, "shard": shards.get(slot)} for key, slot in found]
        if as_json:
            print_json(owners)
        else:
            for key, slot in found:
                click.echo(f"{printable(key)}  slot {slot}  shard {shards.get(slot)}")
        concerned = {one["shard"] for one in owners}
    else:
        if as_json:
            print_json({"slots": status.slots, "owned": status.owned, "total": SLOTS})
        else:
            render.show(render.slot_table(status))
        concerned = {one["shard"] for one in status.slots}
        if status.owned < SLOTS:
            click.get_current_context().exit(EXIT_NO)
    up = {shard["index"] for shard in status.shards if shard["state"] in SERVING}
    click.get_current_context().exit(0 if concerned <= up else EXIT_NO)
