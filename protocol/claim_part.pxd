"""A claim message (envelope.pxd) that travels inside a reply message."""

cdef enum:
    CLAIMS = 0xFFFFFFFD         # in place of a part's client: the part is one ClaimHeader
