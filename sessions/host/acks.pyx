"""WAIT and WAITAOF in the process that holds the client.

The process has its own link to the replicator, which counts acknowledgements
(replication/primary/waits). Timeouts run here, so they also work while the replicator does not.
A WAIT may follow every write, so this path uses callbacks and fixed-size messages, not tasks.
"""

import asyncio

from actors.ipc.control import ControlClosed, ControlFailure
from protocol.errors import UNBLOCKED
from sessions.host.direct_input import DirectInput

cimport cython
from libc.stdint cimport int64_t

from protocol.numbers cimport parse_int64
from sessions.host.wait_link cimport ENDED, HOLDER, WaitLink, WaitMessage

REPLICAS_AT = {"WAIT": 1, "WAITAOF": 2}
"""The argument that says how many replicas are wanted."""
HISTORY_ENDED = b"-UNBLOCKED the replication history ended before the replicas replied\r\n"
RETRY_SECONDS = 0.1
cdef int64_t TIMEOUT_MS_MAX = 1 << 40       # the router checks longer ones for overflow


@cython.final
@cython.internal
cdef class Wait:
    cdef object id, session, timer
    cdef int64_t wanted, count
    cdef bint fsynced
    cdef bytes prefix           # of the reply, up to the count

    cdef bytes reply(self):
        return self.prefix + b":%d\r\n" % self.count


@cython.final
cdef class Acks(WaitLink):
    """`locate` returns the replicator's socket path once it runs. `flush` sends replies."""

    cdef object _loop, _locate, _flush, _connecting
    cdef int64_t _last_id, _worker
    cdef object _on_confirmed   # see `report_confirmations`
    cdef object _direct_input   # or None
    cdef dict _waits            # by id
    cdef readonly dict blocked  # the same by session

    def __init__(self, loop, locate, flush):
        self._loop = loop
        self._locate = locate
        self._flush = flush
        self._waits = {}
        self.blocked = {}

    def bypass_router(self, session, list args not None):
        """Block a client in WAIT if the arguments are valid and the replicator is connected."""
        cdef Wait wait = Wait.__new__(Wait)
        cdef bytes wanted = args[1], timeout = args[2]
        cdef int64_t timeout_ms = 0
        if (
            self.transport is None or session.has_left
            or not parse_int64(wanted, len(wanted), &wait.wanted) or wait.wanted <= 0
            or not parse_int64(timeout, len(timeout), &timeout_ms)
            or not 0 <= timeout_ms <= TIMEOUT_MS_MAX
        ):
            return False
        wait.prefix = b""
        self._begin(wait, session, timeout_ms, 0)
        return True

    def block(self, session, name, args, reply, elapsed_seconds):
        """Block a client, unless the router's reply is final."""
        cdef Wait wait = Wait.__new__(Wait)
        if reply.startswith(b"-") or session.closed:
            return False
        wait.prefix, _, count = reply.rpartition(b":")
        wait.count, wait.fsynced = int(count), name == "WAITAOF"
        wait.wanted, timeout_ms = map(int, args[REPLICAS_AT[name]:])
        if wait.count >= wait.wanted:
            if wait.count:      # so there is a replicator, and the next WAIT can go straight to it
                self.ensure_link()
            return False
        self._begin(wait, session, timeout_ms, elapsed_seconds)
        if session.has_left:    # before it was blocked, so nothing else would end the wait
            self.end(session, b"")
            session.forget_input()
        return True

    async def block_for_fsync(self, session, request):
        """Block a client until the router's reply, and return that; b"" if it ended earlier."""
        cdef Wait wait = Wait.__new__(Wait)
        wait.prefix, wait.session = b"*2\r\n:0\r\n", session
        self.blocked[session] = wait
        session.begin_waiting()
        self._flush()
        try:
            reply = await request
            return reply if self.blocked.get(session) is wait else b""
        finally:
            if self.blocked.get(session) is wait:
                self._remove(wait)

    def end(self, session, reply=None):
        """Answer a client, by default with the count so far. Returns whether it was blocked."""
        cdef Wait wait = self.blocked.get(session)
        if wait is None:
            return False
        self._remove(wait)
        if wait.id is not None:
            self.send(wait.id, ENDED, wait.fsynced)
        # Not now: the caller may be closing the session, or parsing another one's input.
        self._loop.call_soon(self._answer, session, wait.reply() if reply is None else reply)
        return True

    def unblock(self, session, error):
        """CLIENT UNBLOCK."""
        return self.end(session, b"-%b\r\n" % UNBLOCKED if error else None)

    cdef _begin(self, Wait wait, session, int64_t timeout_ms, double elapsed_seconds):
        if self._waits and self.corked is None:     # more may follow in this turn of the loop
            self.cork()
            self._loop.call_soon(self._uncork)
        self._last_id += 1
        self.send(self._last_id, wait.wanted, wait.fsynced)
        wait.id, wait.session = self._last_id, session
        self._waits[wait.id] = self.blocked[session] = wait
        session.begin_waiting()
        if timeout_ms:
            left = max(timeout_ms / 1000.0 - elapsed_seconds, 0)
            wait.timer = self._loop.call_later(left, self.end, session)
        self.ensure_link()

    cpdef ensure_link(self):
        if self.transport is None and self._connecting is None:
            self._connecting = self._loop.create_task(self._connect())

    cdef _remove(self, Wait wait):
        self._waits.pop(wait.id, None)
        del self.blocked[wait.session]
        wait.session.waits_for_keys = False
        if wait.timer is not None:
            wait.timer.cancel()

    def _answer(self, session, reply):
        session.complete_barrier(reply)
        self._flush()

    # Held replies

    def report_confirmations(self, int64_t worker, on_confirmed):
        self._worker, self._on_confirmed = worker, on_confirmed

    def read_directly(self, poller):
        if self._direct_input is None and self.transport is not None and self._connecting is None:
            self._direct_input = DirectInput(poller, self.transport, self.data_received)

    def nudge(self):
        if self._on_confirmed is not None:
            self.send(HOLDER, self._worker, False)

    # The link

    async def _connect(self):
        while self.transport is None:
            try:
                await self._loop.create_unix_connection(lambda: self, await self._locate())
            except ControlClosed:
                break
            except (OSError, ControlFailure):
                await asyncio.sleep(RETRY_SECONDS)
            if not self._waits:
                break
        self._connecting = None

    def _uncork(self):
        self.uncork()

    def connection_made(self, transport):
        cdef Wait wait
        self.uncork()
        WaitLink.connection_made(self, transport)
        self.nudge()
        for wait in self._waits.values():
            self.send(wait.id, wait.wanted, wait.fsynced)

    cdef int received(self, const WaitMessage *messages, size_t count) except -1:
        cdef Wait wait
        cdef size_t i
        for i in range(count):
            if messages[i].id == HOLDER:
                self._on_confirmed(messages[i].replicas != 0)
                continue
            wait = self._waits.get(messages[i].id)
            if wait is None:
                continue
            wait.count = messages[i].replicas
            if wait.count >= wait.wanted or wait.count == ENDED:
                self._remove(wait)
                wait.session.complete_barrier(HISTORY_ENDED if wait.count < 0 else wait.reply())
        self._flush()
        return 0

    def connection_lost(self, exc):
        self.transport = None
        if self._direct_input is not None:
            self._direct_input.close()
            self._direct_input = None
        for wait in list(self._waits.values()):
            self.end((<Wait>wait).session, HISTORY_ENDED)
