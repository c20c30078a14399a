"""Lets the undo log keep a deleted entry instead of copying its inline string.

The store sets FLAG_OFFERED while it announces the deletion. An undo log that wants the entry sets
FLAG_TAKEN, and the store then charges it to `Store.kept` instead of freeing it.
"""

cdef enum:                      # in Entry.key_flags
    FLAG_OFFERED = 0x10000000
    FLAG_TAKEN = 0x20000000
