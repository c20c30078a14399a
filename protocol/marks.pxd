"""Marks, with which a shard's records tell the merger of the replication stream about order.

A mark is `SHARDIS.PART sequence payload`, and only replicas' records have it. The merger takes the
marks of a transaction in the order of their sequence numbers, and replaces them by their payload:

    nothing     It only orders the commands that follow it in its record.
    a command   A cross-shard command as a whole. The marks of its other shards have nothing.
    a share     A Share, the indexes of its keys, and a command for some of the keys of a PerKey
                command. All shares with one number go out as one command, with the keys in order.
"""

from libc.stdint cimport uint32_t

cdef packed struct Share:       # followed by `count` indexes, each a uint32_t
    char tag                    # SHARE_TAG
    uint32_t total              # of the keys of the whole command
    uint32_t count

cdef enum:
    SHARE_TAG = 64              # unlike a command, it does not start with "*"
    # In place of the database of an empty record: see shards/execution/batch/overtaking.
    GAP_BEGINS = 0x7FFFFFFF
    GAP_ENDS = 0x7FFFFFFE
