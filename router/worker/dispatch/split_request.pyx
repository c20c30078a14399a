"""See split_request.pxd."""

from router.worker.dispatch.bundler cimport Member


cdef class SplitRequest(Member):
    pass
