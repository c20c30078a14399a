"""Handles the CLUSTER and DEBUG subcommands that run in the cluster bus process.

The router forwards them, and has already checked their arity.
"""

from __future__ import annotations

from typing import Final

from cluster.bus.commands import debug, nodes, queries, slots
from cluster.bus.commands.call import Call
from cluster.bus.core.state import State
from protocol.reply import Reply

HANDLERS: Final = queries.HANDLERS | nodes.HANDLERS | slots.HANDLERS | debug.HANDLERS


def execute(state: State, call: Call) -> bytes:
    """Run a CLUSTER subcommand and return its RESP-encoded reply. Raises CommandError."""
    reply = Reply(call.resp)
    HANDLERS[call.name](state, call, reply)
    return reply.take()
