"""The encoding of SHARDIS.CALLS, which carries many calls of a script or EXEC to one shard.

Request: for each call a CallHeader, then its RESP.
Reply:   a bulk string with, for each call, a ResultHeader, its reply and its keyspace events.
         If the position is CALLS_WITH_LOCKS, a last byte is 1 if no call depended on the time.
         Instead, an integer is a CallsFailure.

A request can reach the AOF as a dead shard's debt, so its layout is part of the data format.
"""

from libc.stdint cimport int64_t, uint8_t, uint16_t, uint32_t, uint64_t

cdef enum:
    CALLS_WITH_LOCKS = -1       # as the position: the transaction's time is not known yet

cdef enum CallMode:
    CALL_QUIET = 1              # a read without side effects
    CALL_CAPTURES = 2           # return its keyspace events instead of publishing them
    CALL_REPLICATES_ONLY = 4    # do not execute it, but pass it to the replicas in its mark
    CALL_FOR_CLIENT = 8         # a read of an EXEC, whose reply may be dropped (protocol/oversize)

cdef enum CallsFailure:
    CALLS_CONFLICT = 1          # a late lock failed, and nothing was executed
    CALLS_TOO_LARGE = 2         # they exceeded their memory limit, and must be rolled back

cdef packed struct CallHeader:
    uint64_t length
    uint32_t sequence           # of the mark that precedes it (protocol/marks); 0: none
    uint16_t database
    uint8_t resp
    uint8_t audience            # redis.set_repl
    uint8_t mode                # CallMode

cdef packed struct ResultHeader:
    uint64_t reply_length
    uint64_t events_length      # of a SHARDIS.ANNOUNCE in RESP; 0: there were none
    uint64_t nanoseconds
    int64_t growth              # of the shard's memory, including undo records
    uint8_t wakes               # a call so far has changed a key with blocked clients
