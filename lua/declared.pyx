"""See declared.pxd."""

from actors.ipc.pressure import PRESSURE
from lua.flags import ScriptFlags
from protocol.errors import CommandError

from libc.stdint cimport uint32_t

from lua.machine cimport SCRIPT_ALLOW_OOM, SCRIPT_CROSS_SLOT, SCRIPT_READ_ONLY

cdef uint32_t NO_WRITES = ScriptFlags.NO_WRITES
cdef uint32_t ALLOW_OOM = ScriptFlags.ALLOW_OOM
cdef uint32_t ALLOW_STALE = ScriptFlags.ALLOW_STALE
cdef uint32_t NO_CLUSTER = ScriptFlags.NO_CLUSTER
cdef uint32_t CROSS_SLOT_KEYS = ScriptFlags.CROSS_SLOT_KEYS
cdef bytes NOT_ON_CLUSTER = b"ERR Can not run script on cluster, 'no-cluster' flag is set."
cdef bytes NOT_READ_ONLY = b"ERR Can not execute a script with write flag using *_ro command."


cdef uint32_t flags_of_run(uint32_t declared, bint read_only, bint on_cluster, bint is_full,
                           bytes refused_writes, bytes refused_data) except? 0xFFFFFFFF:
    cdef uint32_t flags = SCRIPT_ALLOW_OOM      # as in Redis, memory is only checked here
    # The first three are told before anything else is looked at, as of other commands.
    if is_full and not declared & (NO_WRITES | ALLOW_OOM):
        raise CommandError(PRESSURE.oom_error)
    if refused_writes is not None and not declared & NO_WRITES:
        raise CommandError(refused_writes)
    if refused_data is not None and not declared & ALLOW_STALE:
        raise CommandError(refused_data)
    if declared & NO_CLUSTER and on_cluster:
        raise CommandError(NOT_ON_CLUSTER)
    if declared & NO_WRITES:
        flags |= SCRIPT_READ_ONLY
    elif read_only:
        raise CommandError(NOT_READ_ONLY)
    if declared & CROSS_SLOT_KEYS:
        flags |= SCRIPT_CROSS_SLOT
    return flags
