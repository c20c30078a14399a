"""Settings and state that all sessions of a process share."""

import logging

from actors.ipc.pressure import PRESSURE, STEP_BYTES, Level
from protocol.commands import F
from sessions.acl.accounts import Accounts

from libc.stdint cimport int32_t, int64_t, uint64_t

from actors.ipc.page cimport PROCESS_CLIENT_BYTES, SharedPage, atomic_store, page_memory_full
from actors.ipc.pressure_level cimport LEVEL_HOLD_BACK, level_in
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.resp cimport scan_free, scan_init
from protocol.table cimport NativeTable
from sessions.buffers.output cimport output_allocated
from sessions.stats.counts cimport CommandCounts
from sessions.stats.feed cimport Feed

cdef enum:
    HTTP_WARNING_MS = 60000
    INTERNAL_BULK_BYTES_MAX = 0x7FFFFFFF    # an envelope's lengths are 32 bits

assert Level.HOLD_BACK == LEVEL_HOLD_BACK

logger = logging.getLogger("shardis")


cdef class ClientRules:
    """The part of a dispatcher that does not refer to sessions."""

    def __cinit__(self, NativeTable table, *args, **kwargs):
        self.table = table
        scan_init(&self.scan)
        self.limits.bulk_bytes_max = 512 << 20
        self.limits.inline_bytes_max = 64 << 10
        self.limits.unauthenticated = 0
        self.no_limits = self.limits
        self.no_limits.bulk_bytes_max = INTERNAL_BULK_BYTES_MAX
        self.query_buffer_max = 1 << 30
        self.counts = CommandCounts(table)
        self.feed = Feed(table)
        self.accounts = Accounts(table)
        self.pressure = PRESSURE.state
        self.level = level_in(self.pressure)
        self.dirty = []
        self.paused = []
        self.refused_writes = b""
        self.now_ms = clock_ns(CLOCK_MONOTONIC) // 1_000_000
        self.slow_us = 1 << 62
        self.import_ids = {one.id for one in table.table if one.container == "HIMPORT"}
        self.ping_id = table.table["PING"].id if "PING" in table.table else -1
        self.multi_id = table.table["MULTI"].id if "MULTI" in table.table else -1
        self.exec_id = table.table["EXEC"].id if "EXEC" in table.table else -1
        self.watch_id = table.table["WATCH"].id if "WATCH" in table.table else -1
        self.passes_queue = {
            table.table[name].id
            for name in ("MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET")
            if name in table.table
        }

        self.subscriber_ids = {
            table.table[name].id for name in (
                "SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE", "SSUBSCRIBE",
                "SUNSUBSCRIBE", "PING", "QUIT", "RESET",
            ) if name in table.table
        }

    def __dealloc__(self):
        scan_free(&self.scan)

    def set_memory_limit(self, SharedPage page not None, uint64_t maximum):
        """Apply maxmemory, which the shards keep; 0: none."""
        self.page = page
        self.memory_maximum = maximum

    cdef bint memory_full(self) except -1:
        if self.level[1] and self.page is not None:     # the replicator never refuses its stream
            return True
        return self.memory_maximum != 0 and page_memory_full(self.page, self.memory_maximum)

    cdef int note_client_bytes(self, int64_t more) noexcept:
        self.client_bytes += more
        atomic_store(self.figures + <int>PROCESS_CLIENT_BYTES, self.client_bytes)
        return 0

    cdef int report_growth(self) except -1:
        self.growth_due = self.traffic + output_allocated + <uint64_t>STEP_BYTES
        if self.on_growth is not None:
            self.on_growth()
        return 0

    cdef int note_slow(self, session, int32_t id, list args, int64_t microseconds) except -1:
        """Add a command that ran in this process to the slow log."""
        self.monitor.note(
            args, microseconds, session.id, session.address, session.name,
            fast=F.FAST in self.table.table.by_id[id].flags,
        )
        return 0

    cdef int warn_of_http(self, str address) except -1:
        """Log a client that speaks HTTP, at most once a minute."""
        if self.http_seen_ms == 0 or self.now_ms - self.http_seen_ms > HTTP_WARNING_MS:
            self.http_seen_ms = self.now_ms
            logger.warning(
                "Possible SECURITY ATTACK detected: %s sent an HTTP request (POST or Host:). A "
                "web page may be attacking this server through a browser. Connection closed.",
                address,
            )
        return 0
