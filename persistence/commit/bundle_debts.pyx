"""Turns a bundle's part in the intent log into the debt of a shard that may have missed it."""

from persistence.commit.debts import Debt, position_line
from protocol.client.requests import encode

from libc.stdint cimport int64_t, uint16_t

from actors.ipc.timeline cimport Timeline
from protocol.bundles cimport bundle_header, first_member, is_bundle, run_after
from protocol.envelope cimport RunHeader, TransactionHeader
from protocol.native cimport CLOCK_REALTIME, clock_ns


def debt_of(int shard, int64_t position, bytes data not None, Timeline timeline not None):
    """Return the Debt for an entry of the intent log, or None if it is not a bundle. O(bytes)"""
    cdef const RunHeader *run = <const RunHeader *><const char *>data
    if not is_bundle(run):
        return None
    cdef const RunHeader *member = first_member(run)
    cdef const char *raw
    cdef uint16_t database = 0
    position += bundle_header(run).time_offset
    pieces = [position_line(position)]
    while member != run_after(run):
        if member.database != database:
            database = member.database
            pieces.append(encode([b"SELECT", b"%d" % database]))
        raw = <const char *>run_after(member) - member.bytes
        pieces.append(raw[:member.bytes - member.bulk])
        member = run_after(member)
    now_ms = clock_ns(CLOCK_REALTIME) // 1_000_000 if timeline.clock is None else timeline.clock()
    return Debt(shard, (<const TransactionHeader *>(run + 1)).number,
                timeline.time_of(position, now_ms, True), 0, b"".join(pieces))
