"""TLS on a non-blocking socket, behind the interface of recv(2) and send(2).

Contract
1. `receive` decrypts every complete record that it reads. No plaintext stays behind, so the
   socket's readiness is all that a poller needs. The exception is input that arrived with the end
   of the handshake: call `receive` once after that.
2. `send` counts plaintext as sent only when the kernel has all of its ciphertext. The caller must
   offer the rest again, unchanged. Unsent replies thus stay under the session's output limits.
3. One read may hold both data and the end of the stream, so check `state` after each `receive`.
"""

cimport cython
from libc.stdint cimport int64_t

from protocol.buffer cimport Buffer

cdef enum TlsState:
    TLS_OPEN
    TLS_ENDED       # the peer has sent close_notify or FIN; it may still read
    TLS_FAILED


@cython.final
cdef class TlsStream:
    cdef int fd                 # borrowed
    cdef TlsState state
    cdef object tls             # ssl.SSLObject
    cdef object incoming        # ssl.MemoryBIO
    cdef object outgoing
    cdef object put_ciphertext  # bound methods of these three
    cdef object take_ciphertext
    cdef object decrypt
    cdef object encrypt
    cdef Buffer backlog         # ciphertext that the kernel has not taken
    cdef size_t unreported      # bytes that are encrypted, but not yet counted as sent
    cdef int64_t handshake_ns   # the arrival time of the handshake's last read

    # The number of bytes decrypted, which may be 0. `size` must exceed one record, 16 KiB.
    cdef ssize_t receive(self, char *target, size_t size, int64_t *arrived_ns) except -1
    # The number of bytes sent, or -1 with errno.
    cdef ssize_t send(self, const char *data, size_t size) except -2
    cdef ssize_t _decrypt_pending(self, char *target, size_t size) except -1
    cdef int _send_chunk(self, const char *data, size_t size) except -1
    cdef int _send_records(self) except -1
    cdef size_t _write(self, const char *data, size_t size) noexcept
    cdef bint _flush(self) noexcept
