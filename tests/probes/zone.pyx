"""Blocks of the malloc heap that Python can move out of a Zone."""

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint64_t, uintptr_t
from libc.string cimport memcpy

from shards.keyspace.zone cimport Zone
from shards.memory.allocation cimport Pool, malloc_usable_size, pool_alloc, pool_free


cdef class Blocks:
    """A pool whose blocks are known by their addresses. The caller frees them all."""

    cdef Pool pool
    cdef readonly uint64_t used_memory

    def __cinit__(self):
        self.pool.total = &self.used_memory

    def add(self, bytes data not None):
        return <uintptr_t>memcpy(pool_alloc(&self.pool, len(data)), <char *>data, len(data))

    def free(self, uintptr_t block):
        pool_free(&self.pool, <void *>block)

    def read(self, uintptr_t block, size_t size):
        return PyBytes_FromStringAndSize(<char *>block, size)

    def usable(self, uintptr_t block):
        return malloc_usable_size(<void *>block)

    def is_in(self, Zone zone not None, uintptr_t block):
        return zone.contains(<void *>block)

    def move(self, Zone zone not None, uintptr_t block, size_t size):
        return <uintptr_t>zone.move(&self.pool, <void *>block, size)

    def held_bytes(self, Zone zone not None):
        return zone.pool.bytes
