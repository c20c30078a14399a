"""Reports the parked writes that their client's later writes, on other shards, may overtake.

A worker sends a pipeline's writes to several shards at once, and they enter the replication stream
by position. A write that is parked enters it later. So while a shard has such a run
(`RunHeader.overtakable`), its stream has a *gap*:

- The merger turns everything from the start of a gap to its end into one transaction, so a replica
  never shows the later write without the earlier one (replication/stream/merger).
- Workers send no further overtakable runs, so that the gap ends (dispatch/stream_order).
"""

from libc.string cimport memset

from protocol.marks cimport GAP_BEGINS, GAP_ENDS
from shards.execution.batch.parked cimport ParkedRuns
from shards.lane.effects cimport LISTEN_REPLICAS, Consumer, EffectsState, Record


cdef inline void count_overtakable(ParkedRuns parks, int change) noexcept:
    """Call this with 1 when an overtakable run is parked, and with -1 when it has ended."""
    cdef bint had_gap = parks.overtakable != 0
    cdef Consumer *consumer
    cdef Record record
    parks.overtakable += change
    if had_gap == (parks.overtakable != 0):
        return
    if parks.contention != NULL:
        parks.contention.has_gap = not had_gap
    if not parks.store.listening & LISTEN_REPLICAS:
        return
    memset(&record, 0, sizeof(record))
    record.database = GAP_ENDS if had_gap else GAP_BEGINS
    consumer = (<EffectsState *>parks.store.hooks.effects).consumers
    while consumer != NULL:
        if consumer.wants & LISTEN_REPLICAS:
            consumer.record(consumer.owner, &record)
        consumer = consumer.next
