"""Handles the DEBUG subcommands that drop cluster bus packets or close bus connections."""

from __future__ import annotations

from typing import Final

from cluster.bus.commands.call import Call, Handlers, integer_of, node_of
from cluster.bus.core import links
from cluster.bus.core.state import State
from protocol.errors import CommandError, bad_subcommand, quoted
from protocol.reply import Reply


def drop_packets(state: State, call: Call, reply: Reply) -> None:
    state.dropped_kind = integer_of(call.args[2])
    reply.ok()


def kill_link(state: State, call: Call, reply: Reply) -> None:
    if call.args[2].upper() != b"KILL":
        raise bad_subcommand([b"DEBUG", *call.args[1:]])
    node, direction = node_of(state, call.args[4]), call.args[3].upper()
    if direction not in (b"TO", b"FROM", b"ALL"):
        raise CommandError(b"ERR Unknown direction %b" % quoted(call.args[3]))
    if direction != b"FROM":
        links.close(state, node.link)
    if direction != b"TO":
        links.close(state, node.inbound_link)
    reply.ok()


HANDLERS: Final[Handlers] = {b"CLUSTERLINK": kill_link, b"DROP-CLUSTER-PACKET-FILTER": drop_packets}
