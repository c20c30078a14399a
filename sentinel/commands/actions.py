"""Implements the sentinel commands that change state, such as MONITOR, RESET and FAILOVER.

It also handles the vote requests and hello messages of other sentinels.
"""

from __future__ import annotations

from protocol.commands import F, Place, command
from protocol.errors import CommandError
from protocol.glob import match
from protocol.reply import Reply
from protocol.settings.words import bytes_of, text_of
from router.common.log import logger
from sentinel.commands.common import (
    NOT_SAVED,
    Caller,
    error,
    group_named,
    number,
    save_and_confirm,
    subcommand,
)
from sentinel.config.options import BAD_PORT, BAD_QUORUM, DUPLICATE_NAME
from sentinel.core import election, failover, fencing, gossip, membership
from sentinel.core.address import PORT_MAX, literal_ip
from sentinel.core.events import notify
from sentinel.core.messages import HELLO_CHANNEL
from sentinel.core.model import Vote
from sentinel.core.selection import best_replica
from sentinel.runtime.service import Service


@subcommand("MONITOR", 6)
async def monitor(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Start monitoring a primary."""
    state, name, host = service.state, text_of(args[2]), text_of(args[3])
    quorum, port = number(args[5], b"ERR Invalid quorum"), number(args[4], b"ERR Invalid port")
    if quorum < 1:
        raise error(BAD_QUORUM)
    if state.settings.resolve_hostnames and not literal_ip(host):
        await service.system.resolver.resolve(host)
    address = state.address(host, port)
    if address is None or not address.ip:
        raise error("Invalid IP address or hostname specified")
    if not 0 <= port <= PORT_MAX:
        raise error(BAD_PORT)
    if name in state.groups:
        raise error(DUPLICATE_NAME)
    group = membership.add_group(state, name, address, quorum)
    notify(state, group, "+monitor", detail=f"quorum {quorum}")
    save_and_confirm(state, reply)


@subcommand("REMOVE", 3)
async def remove(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Stop monitoring a primary."""
    group = group_named(service.state, args[2])
    notify(service.state, group, "-monitor")
    membership.remove_group(service.state, group)
    save_and_confirm(service.state, reply)


@subcommand("RESET", 3)
async def reset(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Forget the replicas and sentinels of the matching primaries."""
    state = service.state
    groups = [group for name, group in state.groups.items() if match(args[2], bytes_of(name))]
    for group in groups:
        membership.reset_group(state, group)
        notify(state, group, "+reset-master")
        state.dirty = True
    reply.integer(len(groups))


@subcommand("FAILOVER", -3)
async def force_failover(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Start a failover now, without an election; with COORDINATED, one that loses no writes."""
    if len(args) > 4:
        raise error("wrong number of arguments for 'sentinel|failover' command")
    group, coordinated = group_named(service.state, args[2]), len(args) == 4
    if coordinated and args[3].lower() != b"coordinated":
        raise error("Unknown failover option specified")
    if coordinated and not group.primary.failover_state:
        raise CommandError(b"NOGOODPRIMARY Primary does not support FAILOVER command")
    if group.failover:
        raise CommandError(b"INPROG Failover already in progress")
    if coordinated and group.primary.is_down:  # the attempt would only delay the real failover
        raise CommandError(b"NOGOODPRIMARY Primary is down")
    is_fenced = fencing.applies(service.state, group)
    if (coordinated or is_fenced) and service.state.is_tilted:
        raise error("This sentinel is in TILT mode. Ask another one")
    if is_fenced and not fencing.can_succeed(service.state, group):
        raise CommandError(b"NOGOODSLAVE Too few members are up to date for min-sync-replicas")
    if not (is_fenced and group.primary.is_down) and best_replica(service.state, group) is None:
        raise CommandError(b"NOGOODSLAVE No suitable replica to promote")
    logger.info("Manual failover of '%s' requested", group.name)
    if not failover.start(service.state, group, forced=not coordinated, coordinated=coordinated):
        raise CommandError(NOT_SAVED)
    reply.ok()


@subcommand("APPOINT", 5)
async def appoint(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Name the server with a run ID as the primary of an epoch, for `shardctl accept-loss`."""
    group, run_id, epoch = group_named(service.state, args[2]), text_of(args[3]), number(args[4])
    servers = (one for one in group.servers if not one.is_foreign and one.role == "master")
    server = next((one for one in servers if run_id and one.endpoint.run_id == run_id), None)
    if server is None:
        raise error("No such primary")
    membership.appoint(service.state, group, server, epoch)
    save_and_confirm(service.state, reply)


@subcommand("IS-MASTER-DOWN-BY-ADDR", 6)
async def is_master_down(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Tell a peer whether a primary is down, and vote if it requests a vote."""
    port, wanted = number(args[3]), Vote(text_of(args[5]), number(args[4]))
    down, leader, epoch = election.answer(service.state, text_of(args[2]), port, wanted)
    reply.array(3)
    reply.integer(down)
    reply.bulk(bytes_of(leader))
    reply.integer(epoch)


@subcommand("SIMULATE-FAILURE", -3)
async def simulate_failure(
    service: Service, caller: Caller, args: list[bytes], reply: Reply
) -> None:
    """Make this sentinel crash in the next failover, after the election or after the promotion."""
    service.state.crash_points.clear()
    for word in args[2:]:
        point = text_of(word.lower())
        if point == "help":
            reply.bulks(list(map(bytes_of, failover.CRASH_POINTS)))
            return
        if point not in failover.CRASH_POINTS:
            raise error("Unknown failure simulation specified")
        service.state.crash_points.add(point)
        logger.warning("Failure simulation enabled: %s", point)
    reply.ok()


@command(
    "PUBLISH",
    arity=3,
    flags=F.PUBSUB | F.LOADING | F.STALE | F.FAST,
    place=Place.ADMIN,
    group="pubsub",
)
async def publish(service: Service, caller: Caller, args: list[bytes], reply: Reply) -> None:
    """Accept a hello message that another sentinel has sent directly with PUBLISH.

    Reply with 1, as Redis does, or with 0 if this sentinel cannot vote. Redis ignores the number.
    """
    if text_of(args[1]) != HELLO_CHANNEL:
        raise error("Only HELLO messages are accepted by Sentinel instances.")
    gossip.receive(service.state, text_of(args[2]))
    reply.integer(int(service.state.can_vote))
