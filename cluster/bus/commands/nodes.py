"""Handles the CLUSTER subcommands that change membership, roles and epochs."""

from __future__ import annotations

import ipaddress
from typing import Final

from cluster.bus.commands.call import Call, Handlers, integer_of, node_of
from cluster.bus.core import machine, manual, membership, ownership
from cluster.bus.core.packets import FAIL, MEET, Address
from cluster.bus.core.state import State
from protocol.errors import SYNTAX, CommandError, bad_subcommand, quoted
from protocol.reply import Reply
from sessions.cluster.cluster import BUS_PORT_DISTANCE, PORT_MAX


def meet(state: State, call: Call, reply: Reply) -> None:
    args = call.args
    if len(args) > 5:
        raise bad_subcommand(args)
    port = integer_of(args[3], b"ERR Invalid base port specified: %b" % quoted(args[3]))
    bus_port = port + BUS_PORT_DISTANCE
    if len(args) == 5:
        bus_port = integer_of(args[4], b"ERR Invalid bus port specified: %b" % quoted(args[4]))
    try:
        ip = str(ipaddress.ip_address(args[2].decode()))
    except ValueError:
        ip = ""
    if not ip or "%" in ip or not (0 < port <= PORT_MAX and 0 < bus_port <= PORT_MAX):
        raise CommandError(b"ERR Invalid node address specified: %b:%d" % (quoted(args[2]), port))
    membership.start_handshake(state, Address(ip, port, 0, bus_port), MEET)
    reply.ok()


def forget(state: State, call: Call, reply: Reply) -> None:
    name = call.args[2].decode("latin-1")
    if name in state.nodes or name not in state.blacklist:
        node = state.nodes.get(name) or node_of(state, call.args[2])
        if node is state.myself:
            raise CommandError(b"ERR I tried hard but I can't forget myself...")
        if node is state.myself.primary:
            raise CommandError(b"ERR Can't forget my master!")
        membership.forget(state, node)
    reply.ok()


def replicate(state: State, call: Call, reply: Reply) -> None:
    node, myself = node_of(state, call.args[2]), state.myself
    if node is myself:
        raise CommandError(b"ERR Can't replicate myself")
    if node.is_replica:
        raise CommandError(b"ERR I can only replicate a master, not a replica.")
    if myself.is_primary and (myself.slots or call.has_keys):
        raise CommandError(
            b"ERR To set a master the node must be empty and without assigned slots."
        )
    ownership.follow(state, node)
    reply.ok()


def failover(state: State, call: Call, reply: Reply) -> None:
    option, primary = _option(call, b"FORCE", b"TAKEOVER"), state.myself.primary
    if state.myself.is_primary:
        raise CommandError(b"ERR You should send CLUSTER FAILOVER to a replica")
    if primary is None:
        raise CommandError(b"ERR I'm a replica but my master is unknown to me")
    if not option and (primary.flags & FAIL or primary.link is None):
        raise CommandError(b"ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")
    if not state.server.healthy:
        raise CommandError(b"ERR This replica can't be promoted: a shard is down or has lost data")
    if not state.server.electable and option != b"TAKEOVER":
        raise CommandError(
            b"ERR This replica has stopped applying the replication stream. Run CLUSTER REPLICATE "
            b"to sync it, or CLUSTER FAILOVER TAKEOVER to promote it without the missing writes"
        )
    if state.server.is_blank and option == b"FORCE":
        raise CommandError(
            b"ERR This replica is empty and has not synced with its primary. CLUSTER FAILOVER "
            b"TAKEOVER promotes it anyway, which discards all of the primary's keys"
        )
    if option == b"TAKEOVER":
        state.log("Taking over the master (user request).")
        state.myself.config_epoch = state.next_epoch()
        ownership.replace_primary(state)
    else:
        manual.start(state, primary, force=bool(option))
    reply.ok()


def reset(state: State, call: Call, reply: Reply) -> None:
    option = _option(call, b"HARD", b"SOFT")
    if state.myself.is_primary and call.has_keys:
        raise CommandError(b"ERR CLUSTER RESET can't be called with master nodes containing keys")
    membership.reset(state, hard=option == b"HARD")
    reply.ok()


def set_config_epoch(state: State, call: Call, reply: Reply) -> None:
    epoch = integer_of(call.args[2])
    if epoch < 0:
        raise CommandError(b"ERR Invalid config epoch specified: %d" % epoch)
    if len(state.nodes) > 1:
        raise CommandError(
            b"ERR The user can assign a config epoch only when the node does not know any other "
            b"node."
        )
    if state.myself.config_epoch:
        raise CommandError(b"ERR Node config epoch is already non-zero")
    ownership.raise_epoch(state, state.myself, epoch)
    reply.ok()


def bumpepoch(state: State, call: Call, reply: Reply) -> None:
    outcome = b"BUMPED" if ownership.bump_epoch(state) else b"STILL"
    reply.status(b"%b %d" % (outcome, state.myself.config_epoch))


def saveconfig(state: State, call: Call, reply: Reply) -> None:
    machine.request_save(state)
    reply.ok()


def require_saved(state: State) -> None:
    if reason := state.save_error.encode():
        raise CommandError(b"ERR error saving the cluster node config: %b" % reason)


def _option(call: Call, *choices: bytes) -> bytes:
    if len(call.args) > 3:
        raise bad_subcommand(call.args)
    if len(call.args) == 2:
        return b""
    if call.args[2].upper() not in choices:
        raise CommandError(SYNTAX)
    return call.args[2].upper()


HANDLERS: Final[Handlers] = {
    b"BUMPEPOCH": bumpepoch,
    b"FAILOVER": failover,
    b"FORGET": forget,
    b"MEET": meet,
    b"REPLICATE": replicate,
    b"RESET": reset,
    b"SAVECONFIG": saveconfig,
    b"SET-CONFIG-EPOCH": set_config_epoch,
}
