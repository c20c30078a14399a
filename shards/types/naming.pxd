"""Hooks for a type whose values know their key's name, and may be linked to other keys."""

from shards.memory.allocation cimport Pool

cdef struct NamingHooks:
    # The value has been stored under this key, in any way: loaded, renamed, copied or rolled back.
    void (*stored)(Pool *pool, void *value, const char *key, size_t n) noexcept
    # Given the Context, the value, and the old and new name, before RENAME changes anything.
    # Returns None, or a function to call afterwards.
    object (*renaming)(object ctx, void *value, bytes old, bytes new)

cdef NamingHooks naming_hooks[16]       # by EntryType; zeroed for most
cdef bint omits_links                   # `encode` leaves the links to other keys out
