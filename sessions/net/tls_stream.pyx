"""The server side of one TLS connection; see tls_stream.pxd.

OpenSSL is reached only through Python's ssl module, over memory BIOs. That needs neither its
headers nor its symbols, which a statically linked Python does not export. A request costs one read
and one write, runs no bytecode and raises no exception.
"""

import os
from select import EPOLLIN, EPOLLOUT
from ssl import MemoryBIO, SSLError, SSLWantReadError, SSLZeroReturnError

cimport cython
from libc cimport errno as c
from libc.stdint cimport int64_t
from libc.string cimport memcpy

from protocol.buffer cimport buffer_append, buffer_consume, buffer_free
from protocol.native cimport likely, unlikely
from sessions.buffers.arrival cimport receive_stamped

cdef extern from "sys/socket.h" nogil:
    ssize_t c_send "send"(int, const void *, size_t, int)
    int MSG_NOSIGNAL

cdef enum:
    # The most plaintext in a record. A BIO never shrinks, so it gets only this much at a time.
    RECORD_BYTES = 16384
    CHUNK_BYTES = 4 * RECORD_BYTES          # per system call
    BACKLOG_BYTES_MAX = 4 * CHUNK_BYTES     # a chunk, and the alerts that the peer has provoked

# Scratch space of all streams. It holds nothing between calls.
cdef char ciphertext[CHUNK_BYTES]
cdef bytearray record = bytearray(RECORD_BYTES)
cdef object record_size = RECORD_BYTES


cdef inline bint is_transient(int error) noexcept:
    return error == c.EAGAIN or error == c.EINTR


@cython.final
cdef class TlsStream:
    def __cinit__(self, context, int fd):
        self.fd = fd
        self.incoming, self.outgoing = MemoryBIO(), MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_side=True)
        self.put_ciphertext, self.take_ciphertext = self.incoming.write, self.outgoing.read
        # SSLObject's methods only forward to this C object.
        native = getattr(self.tls, "_sslobj", self.tls)
        self.decrypt, self.encrypt = native.read, native.write

    def __dealloc__(self):
        buffer_free(&self.backlog)

    def handshake(self):
        """Advance the handshake. Return the epoll events to wait for, or 0 when it is complete.

        Raises OSError.
        """
        cdef ssize_t n = -1
        if self._flush():
            n = receive_stamped(self.fd, ciphertext, RECORD_BYTES, &self.handshake_ns)
        cdef int error = c.errno
        if n == 0:
            raise ConnectionError("connection closed during the TLS handshake")
        if n > 0:
            self.put_ciphertext(ciphertext[:n])
        elif not is_transient(error):
            raise OSError(error, os.strerror(error))
        try:
            self.tls.do_handshake()
        except SSLWantReadError:
            self._send_records()
            return EPOLLOUT if self.backlog.used else EPOLLIN
        except SSLError:
            self._send_records()    # the alert
            raise
        self._send_records()
        return 0

    def peer_certificate(self):
        """The client's verified certificate, as from `getpeercert`; empty if there is none."""
        try:
            return self.tls.getpeercert() or {}
        except (SSLError, ValueError):  # it has a field that Python cannot decode
            return {}

    def close(self, bytes message not None=b""):
        """Send a last message and close_notify if the socket has room. The socket stays open."""
        if self.state == TLS_FAILED or self.unreported:
            return
        try:
            if message:
                self.encrypt(message)
            self.tls.unwrap()
        except SSLError:
            pass                    # usually it wants the peer's close_notify, which we do not
        self._send_records()

    def check(self):
        """Assert the invariants of an established stream. O(1)"""
        assert self.unreported <= CHUNK_BYTES
        if self.state == TLS_OPEN:
            assert self.backlog.used <= BACKLOG_BYTES_MAX
            assert self.backlog.used or self.backlog.data == NULL
            assert not (self.incoming.pending or self.outgoing.pending or self.tls.pending())

    cdef ssize_t receive(self, char *target, size_t size, int64_t *arrived_ns) except -1:
        # Leave room for a record that began in an earlier read.
        cdef size_t wanted = min(size - RECORD_BYTES, <size_t>CHUNK_BYTES)
        cdef ssize_t n = receive_stamped(self.fd, ciphertext, wanted, arrived_ns)
        cdef bint is_lost = n < 0 and not is_transient(c.errno)
        cdef ssize_t start = 0, total = 0
        if unlikely(n <= 0):
            total = self._decrypt_pending(target, size)
            if total:           # it came with the end of the handshake
                arrived_ns[0] = self.handshake_ns
            # The BIO never sees the EOF, after which OpenSSL would refuse to send the replies.
            if is_lost:
                self.state = TLS_FAILED
            elif n == 0 and self.state == TLS_OPEN:
                self.state = TLS_ENDED
        while start < n:
            self.put_ciphertext(ciphertext[start:min(n, start + <ssize_t>RECORD_BYTES)])
            total += self._decrypt_pending(target + total, size - total)
            start += RECORD_BYTES
            if unlikely(self.state != TLS_OPEN):
                break
        if self.outgoing.pending:   # an alert or a key update
            self._send_records()
        return total

    cdef ssize_t _decrypt_pending(self, char *target, size_t size) except -1:
        """Empty the incoming BIO. OpenSSL takes one record per call, and keeps a partial one."""
        cdef size_t n, total = 0
        try:
            while True:
                n = self.decrypt(record_size, record)
                if unlikely(n == 0 or n > size - total):
                    self.state = TLS_FAILED if n else TLS_ENDED
                    break
                memcpy(target + total, <char *>record, n)
                total += n
                if not self.incoming.pending:
                    break
        except SSLWantReadError:
            pass
        except SSLZeroReturnError:
            self.state = TLS_ENDED
        except SSLError:
            self.state = TLS_FAILED
        return total

    cdef ssize_t send(self, const char *data, size_t size) except -2:
        cdef size_t n, total = 0
        self._flush()
        while total < size and not self.backlog.used and self.state != TLS_FAILED:
            if self.unreported:
                n = min(self.unreported, size - total)
                self.unreported -= n
                total += n
            else:
                self.unreported = min(size - total, <size_t>CHUNK_BYTES)
                self._send_chunk(data + total, self.unreported)
        if likely(total or not size):
            return total
        c.errno = c.EPIPE if self.state == TLS_FAILED else c.EAGAIN
        return -1

    cdef int _send_chunk(self, const char *data, size_t size) except -1:
        cdef bytes records
        cdef size_t start = 0
        try:
            while True:
                start += <size_t>self.encrypt(data[start:min(size, start + <size_t>RECORD_BYTES)])
                if likely(start == size):
                    break
                records = self.take_ciphertext()
                buffer_append(&self.backlog, <const char *>records, len(records))
        except SSLError:
            self.state = TLS_FAILED
        return self._send_records()

    cdef int _send_records(self) except -1:
        """Empty the outgoing BIO into the socket. The backlog gets what does not fit."""
        cdef bytes records = self.take_ciphertext()
        cdef const char *data = records
        cdef size_t sent, size = len(records)
        if unlikely(self.backlog.used):
            buffer_append(&self.backlog, data, size)
            if not self._flush() and self.backlog.used > BACKLOG_BYTES_MAX:
                self.state = TLS_FAILED
        elif size:
            sent = self._write(data, size)
            buffer_append(&self.backlog, data + sent, size - sent)
        return 0

    cdef size_t _write(self, const char *data, size_t size) noexcept:
        """The number of bytes that the kernel took. If that is not all, errno says why."""
        cdef ssize_t n = c_send(self.fd, data, size, MSG_NOSIGNAL)
        if likely(n >= 0):
            c.errno = c.EAGAIN
            return n
        if not is_transient(c.errno):
            self.state = TLS_FAILED
        return 0

    cdef bint _flush(self) noexcept:
        """Send the backlog. Return whether it is empty now; if not, errno says why."""
        if unlikely(self.backlog.used):
            buffer_consume(&self.backlog, self._write(self.backlog.data, self.backlog.used))
            if self.backlog.used:
                return False
            buffer_free(&self.backlog)
        return True
