"""See wait_link.pxd."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize


cdef class WaitLink:
    """Either end, as an asyncio protocol. Subclasses implement `received`."""

    cdef int send(self, int64_t id, int64_t replicas, bint fsynced) except -1:
        cdef WaitMessage message = WaitMessage(id, replicas, fsynced)
        data = PyBytes_FromStringAndSize(<const char *>&message, sizeof(message))
        if self.corked is not None:
            self.corked.append(data)
            return 0
        return write(self.transport, data)

    cdef int cork(self) except -1:
        if self.corked is None:
            self.corked = []
        return 0

    cdef int uncork(self) except -1:
        corked, self.corked = self.corked, None
        return write(self.transport, b"".join(corked)) if corked else 0

    cdef int received(self, const WaitMessage *messages, size_t count) except -1:
        raise NotImplementedError

    def connection_made(self, transport):
        self.transport, self.partial = transport, b""

    def data_received(self, bytes data not None):
        if self.partial:
            data = self.partial + data
        cdef size_t count = <size_t>len(data) // sizeof(WaitMessage)
        self.partial = data[count * sizeof(WaitMessage):]
        self.received(<const WaitMessage *>PyBytes_AS_STRING(data), count)

    def eof_received(self):
        return False

    def pause_writing(self):
        pass

    def resume_writing(self):
        pass


cdef int write(transport, bytes data) except -1:
    if transport is not None and not transport.is_closing():
        transport.write(data)
    return 0
