"""Hooks for a type whose values know their key's name, and may be linked to other keys."""

from libc.stdint cimport uint32_t

from shards.memory.allocation cimport Pool

cdef struct NamingHooks:
    # The value has been stored under this key, in any way: loaded, renamed, copied or rolled back.
    void (*stored)(Pool *pool, void *value, const char *key, size_t n) noexcept
    # Given the Context, the value, and the old and new name, before RENAME changes anything.
    # Returns None, or a function to call afterwards.
    object (*renaming)(object ctx, void *value, bytes old, bytes new)
    # The key whose writes also update this value, or NULL. Eviction counts them as uses of both.
    const char *(*source)(const void *value, size_t *n) noexcept nogil
    # The RDB encoding version that the value's links need.
    uint32_t (*version)(const void *value) noexcept nogil

cdef NamingHooks naming_hooks[16]       # by EntryType; zeroed for most
cdef bint omits_links                   # `encode` leaves the links to other keys out
