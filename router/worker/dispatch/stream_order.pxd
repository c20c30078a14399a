"""Keeps a client's pipelined writes in order in the replication stream.

The stream is ordered by when shards execute. A plain run normally executes at its position, so the
next write may go to another shard at once. Such a run is *overtakable*, and its shard repairs the
order if it has to park it (shards/execution/batch/overtaking).

Any other write pins its session to its *place* until everything is answered: a cross-shard write,
which commits after its position, and a run that is likely to wait. So does every run if the shards
have ports of their own, whose commands push the runs in flight to a later position. Later requests
follow it only to the same shard, or into the same open bundle.
"""

from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint32_t

from actors.ipc.contention cimport Contention
from protocol.native cimport likely
from router.worker.dispatch.bundler cimport Bundler
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.session cimport Session

cdef enum:                      # places, besides those of shards and bundles
    ANYWHERE = 0
    ALONE = -1                  # nothing may follow


cdef inline int64_t shard_place(int32_t shard) noexcept:
    return shard + 1


cdef inline int64_t bundle_place(uint32_t serial) noexcept:
    return <int64_t>1 << 32 | serial


cdef inline bint would_overtake(Session session, int64_t place) noexcept:
    """Whether a request for this place has to wait for the client's replies."""
    if likely(session.write_place == ANYWHERE):
        return False
    if ring_is_empty(&session.ring):
        session.write_place = ANYWHERE
        return False
    if session.write_place == place != ALONE:
        return False
    session.spans_shards |= 0 < session.write_place < bundle_place(0)
    return True


cdef inline bint some_have_gaps(Bundler bundler) noexcept:
    """O(shards)"""
    cdef const Contention *row
    for row in bundler.contention[:bundler.batches.shard_count]:
        if row.gap_end == INT64_MAX:
            return True
    return False
