"""Lists the steps in which the router's components apply a CONFIG SET, and why in this order.

The steps belong to their components, and router/config/change.py describes the phases.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from actors.system.descriptors import fit_maxclients
from router.config.change import Change, Order, Stage, Step
from router.control.aof_switch import AofSwitch
from router.control.group.membership.addresses import check_addresses
from router.control.lifecycle.workers import apply_worker_count, check_worker_count
from router.control.shape.shard_count import ShardCount
from sessions.stats.slowlog import DIRECTIVES as SLOW_LOG

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues
    from router.control.components import Components


def config_set_order(parts: Components) -> Order:
    """Return the steps of CONFIG SET."""
    config, supervisor, fanout = parts.config, parts.supervisor, parts.fanout
    endpoint, bus, member, memory = parts.endpoint, parts.bus, parts.member, parts.auto_maxmemory
    aof = AofSwitch(
        config, supervisor, parts.scheduler, fanout, parts.rewriter, parts.moves.ownership.keep_map
    )
    shards = ShardCount(config, supervisor, fanout, parts.resizer, parts.reshaper)
    return Order(
        checks=(
            # These two replace a count of 0 by the default, which the memory check needs.
            lambda change: check_worker_count(
                supervisor, change.values, change.in_exec, auto=parts.reshaper.active, config=config
            ),
            shards.check,
            _with_values(memory.check),
            lambda change: check_addresses(
                config, change.values, member.roster.running if member else []
            ),
            _with_values(bus.check if bus else None),
        ),
        probes=(_with_values(endpoint.probe), _with_values(parts.settings.probe)),
        waits=(
            # Keep this last. After another await, a rewrite could be moving the AOF's files again,
            # or a crash could have left a transaction that only the AOF can resolve.
            aof.wait,
        ),
        stages=(
            Stage(aof.require_directory),
            # The other stages need a number of shards, and the maxclients that fits it.
            Stage(shards.stage),
            Stage(lambda change: fit_maxclients(change.values, config.values)),
            Stage(_with_values(endpoint.check_outgoing)),
            Stage(_with_values(endpoint.stage), endpoint.abandon),
            Stage(aof.stage, aof.release_unused),
            # Keep this last: it takes effect at once, and cannot be abandoned.
            Stage(_with_values(parts.settings.apply)),
        ),
        commits=(
            # The AOF notes where its files are, which it finds by the old values.
            aof.commit,
            # From here on, the router reads the new values, and a process that starts gets them.
            _with_values(config.commit),
            lambda _: aof.release_unused(),
            lambda _: endpoint.commit(),
            _with_values(bus.configure if bus else None),
            lambda _: parts.stats.monitor.apply(config.subset(SLOW_LOG)),
        ),
        follow_ups=(
            # A password applies before a port opens, or protected mode ends.
            partial(parts.users.apply_password, parts.acl, is_removal=False),
            shards.set_mode,
            lambda _: parts.acl.log.trim(config["acllog-max-len"]),
            # An automatic maxmemory depends on that mode, and is broadcast with the rest.
            memory.configure,
            partial(_broadcast, parts),
            # From here on, all processes have the new values.
            lambda _: endpoint.hand_over(),
            # It is removed only after whatever replaces it, such as a narrower `bind`.
            partial(parts.users.apply_password, parts.acl, is_removal=True),
            aof.sync,
            lambda _: parts.replication.reconfigure(),
            lambda _: parts.saver.reconfigure(),
            aof.drain,
            partial(apply_worker_count, config, supervisor),
            # The AOF comes last, because a shard cannot be added during its first rewrite.
            shards.resize,
            aof.begin,
        ),
    )


def certificates_order(parts: Components) -> Order:
    """Return the steps that reload the TLS files.

    They store nothing. That would mark the directive as changed at run time, and an upgrade would
    pass it on to the new version.
    """
    endpoint, bus = parts.endpoint, parts.bus
    return Order(
        checks=(_with_values(bus.check if bus else None),),
        stages=(
            Stage(_with_values(endpoint.stage), endpoint.abandon),
            Stage(_with_values(parts.settings.apply)),
        ),
        commits=(lambda _: endpoint.commit(), _with_values(bus.configure if bus else None)),
        follow_ups=(partial(_broadcast, parts),),
    )


def _with_values(step: Callable[[ConfigValues], None] | None) -> Step:
    """Adapt a step that needs only the new values. None stands for a component that is absent."""
    return lambda change: step(change.values) if step else None


async def _broadcast(parts: Components, change: Change) -> None:
    await parts.fanout.broadcast({"op": "config", "changes": change.values})
