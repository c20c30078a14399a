"""Finds the keys whose copies a shard may combine (shards/execution/speculation/folding)."""

from collections import Counter

from protocol.probes import FOLD_KINDS

from protocol.cross cimport CROSS_COMPUTE
from protocol.table cimport CommandSpec
from router.worker.batching.members cimport Command, Member
from sessions.buffers.queue cimport split_command
from shards.lane.records cimport read_length

cdef enum:
    SOURCES_MIN = 5             # fewer are rarely on one shard
    GROUPS_MAX = 63             # their numbers must fit a byte


def fold_groups(list members not None):
    """The group of each key that only one command uses, or repetitions of it, and only to fold."""
    cdef dict calls = None, specs = None
    cdef const CommandSpec *spec
    cdef const char *raw
    cdef Member member
    cdef Command command
    for member in members:
        for command in member.commands:
            spec = &member.dispatcher.table.specs[command.header.id]
            if command.script is not None or spec.incomplete:   # it may read any key
                return None
            raw = command.raw
            if spec.strategy == CROSS_COMPUTE and read_length(&raw) > SOURCES_MIN:
                if calls is None:
                    calls, specs = {}, {}
                calls[command.raw] = calls.get(command.raw, 0) + 1
                specs[command.raw] = member.dispatcher.table.table.by_id[spec.id]
    return None if calls is None else groups_of(members, calls, specs)


cdef dict groups_of(list members, dict calls, dict specs):
    """calls: how often each encoded command occurs. specs: its declaration."""
    cdef dict groups = {}
    cdef object uses = None, reduction, declared
    cdef int number = 0
    cdef bytes raw
    for raw, declared in specs.items():
        if declared.cross.reduce is None or number == GROUPS_MAX:
            continue
        reduction = declared.cross.reduce(
            split_command(raw), declared.keys[len(declared.keys) - 1].first)
        if reduction is None or not reduction.fold:
            continue
        if uses is None:
            uses = Counter([key for member in members for key in (<Member>member).keys])
        number += 1
        for key in reduction.sources[reduction.keeps_first:]:
            if uses[key] == calls[raw]:
                groups[key] = number * FOLD_KINDS + reduction.fold
    return groups
