"""While memory is short, a shard executes a pipeline only as fast as its client reads the replies.

When a client's reply fills a reply message, the shard *holds* that client, and says so with the
flag PART_HELD. It executes none of the client's further runs until the worker releases it with a
cancel message. The worker owes one for every such flag, also if the client has gone.

Only runs whose position may change are held (envelope.may_defer). They have no locks meanwhile, and
continue at a new position.
"""

cdef enum:
    PART_HELD = 16              # beside envelope.PartFlag
    CANCEL_HOLD = 5             # beside envelope.CancelAction
