"""Element-level notice of in-place changes, from which undo records are built.

Contract
1. Whoever modifies a dict, score tree, quicklist, stream or blob in place first announces the
   affected elements here. The structure is consistent at that point: it may be read or copied.
2. The listener reads the old contents itself. Except in lists, the change need not follow.
3. Listpacks and intsets announce nothing, because they are small enough to copy. Neither do the
   length and IDs in a stream's header.
4. Edits share the pool's node hook, with NULL as the structure, so they cost one branch while
   nobody listens. shards/lane/effects passes them to the active undo log only.
"""

from libc.stdint cimport uint64_t

from protocol.native cimport unlikely
from shards.memory.allocation cimport Pool, before_node

cdef enum EditKind:
    EDIT_MEMBER                 # `subject`, of `count` bytes, is added, updated or removed
    EDIT_RANKS                  # a sorted set loses `count` members from rank `first`
    # In a list, `first` is an index, relative to the ListCursor `subject` if there is one.
    EDIT_INSERT                 # one element
    EDIT_REMOVE                 # `count` elements
    EDIT_REPLACE                # the element at the cursor
    EDIT_BYTES                  # `count` bytes of a blob from `first`, and its length
    EDIT_NODE                   # the stream node with the Id `subject`
    EDIT_GROUP                  # the group named `subject`, of `count` bytes
    EDIT_CONSUMER               # the consumer of `group` named `subject`, of `count` bytes
    EDIT_PENDING                # the PEL entry of `group` with the Id `subject`
    EDIT_RENAME                 # the whole value moves to a key in slot `first`

cdef struct Edit:
    EditKind kind
    const void *structure
    const void *subject
    const void *group
    uint64_t first
    uint64_t count


cdef inline void announce(const Pool *pool, const void *structure, EditKind kind,
                          const void *subject, const void *group, uint64_t first,
                          uint64_t count) noexcept nogil:
    cdef Edit edit
    if unlikely(pool.node_hook != NULL):
        edit.kind = kind
        edit.structure = structure
        edit.subject = subject
        edit.group = group
        edit.first = first
        edit.count = count
        before_node(pool, NULL, &edit)


cdef inline void before_member(const Pool *pool, const void *structure, const char *member,
                               size_t n) noexcept nogil:
    announce(pool, structure, EDIT_MEMBER, member, NULL, 0, n)


cdef inline void before_range(const Pool *pool, const void *structure, EditKind kind,
                              uint64_t first, uint64_t count) noexcept nogil:
    announce(pool, structure, kind, NULL, NULL, first, count)
