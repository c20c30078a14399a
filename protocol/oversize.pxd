"""Replies that exceed the hard output limit by themselves.

Their client is going to be disconnected, so a shard does not send them. It sends an error instead,
in a part with the flag PART_OVERSIZE. A handler may therefore end such a reply early.

This applies to a client's own runs. A worker may make something smaller of the replies to internal
runs, so it marks those whose keyed reads it passes on to one client.
"""

cdef enum:
    PART_OVERSIZE = 128                 # beside envelope.PartFlag
    RUN_FOR_CLIENT = 1 << 15            # beside envelope.RunFlag
    REPLY_FOR_CLIENT = 64               # the same in a Call's flags, which need no RUN_PREPARE
    OVERSIZE_BYTES_MIN = 512 << 10      # smaller replies are always sent
