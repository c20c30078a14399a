"""Knows which scripts are confined to their keys (protocol/confined.pxd).

A shard also returns an EVALSHA whose script it lacks, since another shard may have it. A digest
therefore counts as confined only on the shards that had the script, until any shard loses one.
"""

from libc.stdint cimport int32_t

from protocol.table cimport CommandSpec
from router.worker.dispatch.state cimport WorkerState

# Whether the scanned script command, for this shard, is confined. If that is not known yet, a
# later call may know it.
cdef bint is_confined_call(WorkerState worker, int32_t shard, const CommandSpec *spec,
                           const char *raw) except -1
