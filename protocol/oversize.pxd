"""Replies that exceed the hard output limit by themselves.

Their client is going to be disconnected, so a shard does not send them. It sends an error instead,
in a part with the flag PART_OVERSIZE. A handler may therefore end such a reply early.
"""

cdef enum:
    PART_OVERSIZE = 128                 # beside envelope.PartFlag
    OVERSIZE_BYTES_MIN = 512 << 10      # smaller replies are always sent
