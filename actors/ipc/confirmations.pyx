"""See confirmations.pxd."""

cimport cython
from libc.stdint cimport int64_t
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

from protocol.native cimport clock_ns, likely

cdef extern from "<time.h>":
    const int CLOCK_BOOTTIME    # unlike CLOCK_MONOTONIC, it runs while the machine is suspended


@cython.final
cdef class Confirmations:
    """Created before the first fork."""

    def __cinit__(self):
        cdef void *words = mmap(
            NULL, sizeof(Words), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if words == MAP_FAILED:
            raise MemoryError("cannot map shared memory for min-sync-replicas")
        self.words = <Words *>words

    def __dealloc__(self):
        if self.words != NULL:
            munmap(self.words, sizeof(Words))

    cpdef int64_t now_us(self) except -1:
        if likely(self.clock is None):
            return clock_ns(CLOCK_BOOTTIME) // 1000
        return self.clock()

    @property
    def written(self):
        return word_add(&self.words.written, 0)     # a fence, after a request for wake-ups

    @property
    def confirmed(self):
        return word_load(&self.words.confirmed)

    @property
    def has_lease(self):
        return self.now_us() < word_load(&self.words.lease_us)

    @property
    def replicas(self):
        return word_load(&self.words.replicas)

    @replicas.setter
    def replicas(self, int64_t count):
        word_swap(&self.words.replicas, count)

    @property
    def window(self):
        return word_load(&self.words.window)

    @window.setter
    def window(self, int64_t size):
        word_swap(&self.words.window, size)

    def start_counting(self):
        word_swap(&self.words.is_counting, True)
        self.note_uncounted()

    def note_uncounted(self):
        word_add(&self.words.written, 1)

    def confirm(self, int64_t written, int64_t lease_us):
        word_swap(&self.words.lease_us, lease_us)
        word_swap(&self.words.confirmed, written)

    def revoke_lease(self):
        word_swap(&self.words.lease_us, 0)

    def end_generation(self):
        self.revoke_lease()
        word_add(&self.words.generation, 1)

    def request_nudge(self, bint is_wanted):
        word_swap(&self.words.wants_nudge, is_wanted)

    def take_waiting(self, unsigned int worker):
        if worker >= HOLDERS_MAX:
            raise ValueError(f"invalid worker index {worker}")
        return word_swap(&self.words.is_waiting[worker], False) != 0
