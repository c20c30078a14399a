"""A shard's side of batched cross-shard commands (router/worker/batching/commands)."""

from protocol.buffer cimport Buffer
from protocol.envelope cimport CommandHeader
from shards.execution.call.runner cimport Call, Runner
from shards.execution.call.serving cimport Serving
from shards.execution.scripts.rehearsals cimport Rehearsal

# A byte of protocol.probes flags for each key. O(keys)
cdef bytes probe_keys(Runner runner, Serving serving, list keys)
# Run a command with its ordinary handler, and note the writes that the owners of its keys must
# apply. False: its result is too large to send, so the rehearsal has to end before this command.
cdef bint rehearse_command(Rehearsal rehearsal, Call *call, const CommandHeader *header,
                           const char *raw, Buffer *out) except -1
