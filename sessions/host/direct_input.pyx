"""Reads an asyncio connection from the reactor's epoll set, where the process sleeps.

Input for uvloop first has to wake the reactor (sessions/net/fused_loop), and then takes a second
poll and a turn of the loop. With min-sync-replicas, each write would pay for that three times.
"""

import os
import select

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport EAGAIN, EINTR, errno

cdef extern from "<sys/socket.h>" nogil:
    ssize_t recv(int, void *, size_t, int)
    const int MSG_DONTWAIT

cdef enum:
    READ_BYTES = 256_000        # as in uvloop

cdef char buffer[READ_BYTES]


@cython.final
cdef class DirectInput:
    cdef object poller, transport, on_data
    cdef int fd                 # our own, since the transport may close its at any time; or -1

    def __init__(self, poller, transport, on_data):
        self.poller, self.transport, self.on_data, self.fd = poller, transport, on_data, -1
        connection = transport.get_extra_info("socket")
        if connection is None or transport.get_extra_info("sslcontext") or transport.is_closing():
            return
        try:
            self.fd = os.dup(connection.fileno())
            poller.watch(self.fd, select.EPOLLIN, self._read)
        except OSError:         # the transport keeps reading
            if self.fd >= 0:
                os.close(self.fd)
            self.fd = -1
        else:
            transport.pause_reading()

    cpdef close(self):
        if self.fd >= 0:
            self.poller.unwatch(self.fd)
            os.close(self.fd)
            self.fd = -1
            if not self.transport.is_closing():
                self.transport.resume_reading()
        self.on_data = None

    def _read(self):
        if self.transport.is_closing():
            self.close()
            return
        cdef ssize_t n = recv(self.fd, buffer, READ_BYTES, MSG_DONTWAIT)
        if n > 0:
            self.on_data(PyBytes_FromStringAndSize(buffer, n))
        elif n == 0 or (errno != EAGAIN and errno != EINTR):
            self.close()        # the transport finds the end too, and tells its protocol
