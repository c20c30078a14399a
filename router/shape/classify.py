"""Classifies a request by how it would run across shards, using its commands' declarations."""

from __future__ import annotations

from collections.abc import Collection

from protocol.commands import F
from protocol.declaration import Command
from protocol.strategies import FanOut
from router.shape.traffic import Kind


def kind_of(commands: Collection[Command], wide: Collection[Command], *, is_exec: bool) -> Kind:
    """Classify a request by how much its shards would have to coordinate to run it.

    `commands` has the request's commands, including those that its scripts call, and `wide` those
    that were given several keys. `is_exec` means that the request is a MULTI/EXEC block.
    """
    has_script = any(F.NO_MANDATORY_KEYS in command.flags for command in commands)
    if has_script or not all(command.is_independent for command in wide):
        return Kind.DEPENDENT
    return Kind.EXEC if is_exec else Kind.SPLIT


def needs_every_shard(commands: Collection[Command]) -> bool:
    return any(isinstance(command.cross, FanOut) for command in commands)
