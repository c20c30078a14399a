"""Tells a worker that is about to sleep whether input is due soon enough to poll for it."""

cimport cython
from libc.stdint cimport int32_t, uint32_t

from router.worker.dispatch.state cimport WorkerState

cdef enum:
    NOTHING = 0
    REPLY = 1                   # a shard's, which then need not wake this worker
    REQUEST = 2                 # the next one of a lone client, whose throughput is its latency
    LONE_ANSWERS_MIN = 8


@cython.final
cdef class Expectation:
    """The `expects_input` of a worker's FusedLoop."""

    cdef WorkerState worker
    cdef bint was_awaiting
    cdef uint32_t client
    cdef int answers            # in a row to that client, up to LONE_ANSWERS_MIN

    def __init__(self, WorkerState worker not None):
        self.worker = worker

    def __call__(self):
        cdef int32_t shard
        if self.worker.last_client != self.client:
            self.client, self.answers = self.worker.last_client, 0
        for shard in range(self.worker.shard_count):
            if self.worker.shards[shard].messages_in_flight and self.worker.shards[shard].up:
                self.was_awaiting = True
                return REPLY
        if not self.was_awaiting:
            return NOTHING
        self.was_awaiting = False
        self.answers = min(self.answers + 1, <int>LONE_ANSWERS_MIN)
        return REQUEST if self.answers == LONE_ANSWERS_MIN else NOTHING
