"""Reports the parked writes that their client's later writes, on other shards, may overtake.

A worker sends a pipeline's writes to several shards at once, and they enter the replication stream
by position. A write that is parked enters it later. So while a shard has such a run
(`RunHeader.overtakable`), its stream has a *gap*:

- The merger turns everything from the start of a gap to its end into one transaction, so a replica
  never shows the later write without the earlier one (replication/stream/merger).
- Workers send no further overtakable runs, so that the gap ends (dispatch/stream_order).
- No write is acknowledged meanwhile, since replicas cannot get it yet (`Rounds.ordered`).
"""

from libc.string cimport memset

from protocol.marks cimport GAP_BEGINS, GAP_ENDS
from shards.keyspace.store cimport Store
from shards.lane.effects cimport LISTEN_REPLICAS, Consumer, EffectsState, Record


cdef inline void log_gap(Store *store, bint begins) noexcept:
    cdef Consumer *consumer
    cdef Record record
    if not store.listening & LISTEN_REPLICAS:
        return
    memset(&record, 0, sizeof(record))
    record.database = GAP_BEGINS if begins else GAP_ENDS
    consumer = (<EffectsState *>store.hooks.effects).consumers
    while consumer != NULL:
        if consumer.wants & LISTEN_REPLICAS:
            consumer.record(consumer.owner, &record)
        consumer = consumer.next
