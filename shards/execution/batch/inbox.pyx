"""See inbox.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t

from actors.ipc.mailbox cimport Link, message_release
from actors.ipc.rounds cimport NOTHING, ON_THE_LINK, Finding, Rounds, may_have_round
from protocol.envelope cimport MESSAGE_RUNS, RequestHeader
from protocol.native cimport unlikely

cdef enum:
    NONE_EARLIER = 0
    LOOK_AGAIN = 1
    MISSING = 2


@cython.final
cdef class Source:
    """One peer of the shard."""

    def __dealloc__(self):
        self.release()

    cdef bint receive(self) except -1:
        """Hold the link's next message, skipping those that were fetched from the outbox."""
        while self.link.receive(&self.message):
            self.holds = self.due = True
            self.position = 0
            if <uint8_t>self.message.data[0] == MESSAGE_RUNS:
                self.position = (<const RequestHeader *>self.message.data).position
            if self.position == 0 or self.position > self.seen:
                self.seen = max(self.seen, self.position)
                return True
            self.release()
        self.due = False
        return False

    cdef void release(self) noexcept:
        if self.holds:
            self.holds = False
            message_release(&self.message)


@cython.final
cdef class Inbox:
    def __cinit__(self):
        self.active = []
        self.by_worker = {}
        self.by_link = {}

    cdef int join(self, Rounds rounds, int shard, uint32_t epoch) except -1:
        self.rounds = rounds
        self.shard = shard
        self.epoch = epoch
        self.started = rounds.latest()
        rounds.progress[shard].epoch = epoch
        rounds.mark_admitted(shard, self.started)
        return 0

    cdef Source _of_worker(self, int worker):
        cdef Source source = self.by_worker.get(worker)
        if source is None:
            source = self.by_worker[worker] = Source()
            source.outbox = &self.rounds.outboxes[worker]
            source.worker = worker
            source.seen = self.started
            self.workers = max(self.workers, worker + 1)
        return source

    cdef int add(self, uint32_t number, Link link, worker, int64_t epoch) except -1:
        cdef Source source
        if worker is None or self.rounds is None:
            source = Source()
        else:
            source = self._of_worker(worker)
            if source.link is not None:
                raise ValueError(f"worker {worker} already has a link")
        source.link = link
        source.number = number
        source.epoch = epoch
        self.by_link[number] = source
        return 0

    cdef int remove(self, uint32_t number) except -1:
        cdef Source source = self.by_link.pop(number)
        source.release()
        source.link = None
        source.due = False
        if source.outbox != NULL:
            self.horizon = self.rounds.latest() + 1     # moves past the rounds that were lost
        return 0

    cdef int wake(self, uint32_t number) except -1:
        cdef Source source = self.by_link.get(number)
        if source is not None:
            source.due = True
            self._activate(source)
        return 0

    cdef int _activate(self, Source source) except -1:
        if not source.is_active:
            source.is_active = True
            self.active.append(source)
        return 0

    cdef Source _first(self):
        """The source of a message without a position, else of the earliest request; or None."""
        cdef Source source, first = None
        cdef Py_ssize_t i = 0
        while i < len(self.active):
            source = self.active[i]
            if not (source.holds or (source.due and source.receive())):
                source.is_active = False
                del self.active[i]
                continue
            if source.position == 0:
                return source
            if first is None or source.position < first.position:
                first = source
            i += 1
        return first

    cdef Source next(self):
        cdef Source first
        cdef int outcome = LOOK_AGAIN
        while outcome == LOOK_AGAIN:
            first = self._first()
            if self.rounds is None or (self.horizon if first is None else first.position) == 0:
                return first
            outcome = self._find_earlier(self.horizon if first is None else first.position)
        if outcome == MISSING:
            return None
        if first is None:
            self.rounds.mark_admitted(self.shard, self.horizon - 1)
            self.horizon = 0
        return first

    cdef int _find_earlier(self, int64_t before) except -1:
        """Bring in requests that are not held yet and may come before this position.

        Scans this shard's row of positions, and reads only the outboxes that have something for it.
        """
        cdef Source source
        cdef Finding finding
        cdef int64_t position = 0
        cdef int worker, outcome = NONE_EARLIER
        if unlikely(self.version != self.rounds.version()):
            self.version = self.rounds.version()
            for worker in self.rounds.workers():
                self._of_worker(worker)
        for worker in range(self.workers):
            if not may_have_round(self.rounds, self.shard, worker, self.seen[worker]):
                continue
            source = self.by_worker.get(worker)
            if source is None:
                continue                # it has just joined, so its rounds come later
            self.seen[worker] = source.seen
            if source.holds or not may_have_round(self.rounds, self.shard, worker, source.seen):
                continue
            finding = self.rounds.look(
                source.outbox, self.shard, self.epoch, source.seen, before, &position)
            if source.epoch and source.outbox.epoch > source.epoch + (source.link is None):
                # A successor has reset the outbox. The fence will bring the dead worker's rounds.
                return outcome or MISSING
            if finding == NOTHING:
                continue
            if unlikely(source.outbox.epoch > source.epoch):
                # The router's announcement of this worker is on its way.
                return outcome or MISSING
            if unlikely(source.link is None or source.outbox.epoch < source.epoch):
                continue                # it has been fenced
            self._activate(source)
            # Twice, as a link that was drained by its last read says so without reading again.
            if not source.receive() and not source.receive():
                if finding == ON_THE_LINK:
                    return outcome or MISSING
                data = self.rounds.fetch(source.outbox, self.shard, position)
                if data is not None:
                    source.link._hold(&source.message, data)
                    source.holds = True
                    source.position = source.seen = position
            outcome = LOOK_AGAIN
        return outcome
