"""See hot_keys.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.math cimport exp, isfinite
from libc.stdint cimport uint32_t, uint64_t

cdef double SECONDS = 10.0              # over about which operations are averaged
cdef double SCALE_MAX = 1e100
cdef double AGE_MAX = 200.0             # in SECONDS: nothing is left of what was before


@cython.final
cdef class HotKeys:
    def __cinit__(self, uint32_t room=KEYS):
        if not 0 < room <= <uint32_t>KEYS:
            raise ValueError(f"there is room for 1 to {<int>KEYS} keys, not for {room}")
        self.room = room
        self.names = [None] * room
        self.stands_for = 1
        self.clear()

    cdef void clear(self) noexcept:
        self.count = 0
        self.scale = 1

    cdef int note(self, uint32_t database, const char *key, size_t n, uint64_t hash) except -1:
        cdef uint32_t at, place = 0
        cdef double weight = self.scale * self.stands_for
        for at in range(self.count):
            if self.hashes[at] == hash:
                self.weights[at] += weight
                return 0
        name = (database, PyBytes_FromStringAndSize(key, n))
        if self.count < self.room:
            place = self.count
            self.count += 1
            self.errors[place] = 0
        else:
            for at in range(1, self.room):
                if self.weights[at] < self.weights[place]:
                    place = at
            self.errors[place] = self.weights[place]
        self.names[place] = name
        self.hashes[place] = hash
        self.weights[place] = self.errors[place] + weight
        return 0

    cdef void age(self, double seconds, double stands_for) noexcept:
        cdef uint32_t at
        self.stands_for = stands_for
        if seconds > AGE_MAX * SECONDS:
            self.clear()
            return
        self.scale *= exp(seconds / SECONDS)
        if self.scale > SCALE_MAX:
            for at in range(self.count):
                self.weights[at] /= self.scale
                self.errors[at] /= self.scale
            self.scale = 1

    def busiest(self, int count, double least_rate):
        """(operations per second, database, key), the busiest first. O(KEYS)"""
        cdef uint32_t at
        cdef double rate
        found = []
        for at in range(self.count):
            rate = (self.weights[at] - self.errors[at]) / (self.scale * SECONDS)
            if rate >= least_rate:
                found.append((rate, *self.names[at]))
        found.sort(reverse=True)
        return found[:count]

    def check(self):
        """Raise AssertionError if an invariant is broken. O(KEYS)"""
        cdef uint32_t at
        assert self.count <= self.room == len(self.names)
        assert 1 <= self.scale <= SCALE_MAX
        assert len({self.hashes[at] for at in range(self.count)}) == self.count
        for at in range(self.count):
            assert self.names[at] is not None
            assert 0 <= self.errors[at] <= self.weights[at] and isfinite(self.weights[at])
