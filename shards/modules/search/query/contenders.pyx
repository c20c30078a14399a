"""See contenders.pxd."""

cimport cython
from cpython.array cimport array, extend_buffer
from libc.math cimport INFINITY
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free, qsort
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport compare_bytes, load64
from shards.modules.search.query.scoring cimport Features, Hit

# Lower limits only leave more contenders.
BATCH_GROUPS_MAX = 4096

cdef enum:
    BATCH_HITS_MAX = 1 << 17
    RIVALS_MAX = 1024           # the groups that one is compared with
    GROUPS_PER_CHECK = 256

cdef struct Member:
    double norm
    uint32_t id

cdef struct Group:              # followed by its hits
    Features features           # its norm is the highest that a new member can have
    uint64_t terms              # a Bloom filter of them
    double strength             # no lower than that of a group that it dominates
    Buffer members              # a heap with the worst on top; later sorted
    size_t size


cdef inline bint precedes(list keys, Member one, Member other) noexcept:
    if one.norm != other.norm:
        return one.norm < other.norm
    cdef bytes key = <bytes>keys[one.id], other_key = <bytes>keys[other.id]
    return compare_bytes(<char *>key, len(key), <char *>other_key, len(other_key)) < 0


cdef void push(list keys, Group *group, Member member) noexcept:
    buffer_append(&group.members, &member, sizeof(member))
    cdef Member *heap = <Member *>group.members.data
    cdef size_t at = group.size
    while at and precedes(keys, heap[(at - 1) // 2], member):
        heap[at] = heap[(at - 1) // 2]
        at = (at - 1) // 2
    heap[at] = member
    group.size += 1


cdef void replace_top(list keys, Member *heap, size_t size, Member member) noexcept:
    cdef size_t at = 0, child = 1
    while child < size:
        child += child + 1 < size and precedes(keys, heap[child], heap[child + 1])
        if not precedes(keys, member, heap[child]):
            break
        heap[at] = heap[child]
        at, child = child, 2 * child + 1
    heap[at] = member


cdef void sort_members(list keys, Group *group) noexcept:
    cdef Member *heap = <Member *>group.members.data
    cdef Member moved
    cdef size_t size = group.size
    while size > 1:
        size -= 1
        moved = heap[size]
        heap[size] = heap[0]
        replace_top(keys, heap, size, moved)


cdef inline uint64_t mixed(uint64_t code) noexcept:
    return (code ^ code >> 32) * 0x9e3779b97f4a7c15ULL


cdef inline bint is_alike(const Features *one, const Features *other) noexcept:
    cdef size_t at
    if one.boost != other.boost or one.hit_count != other.hit_count:
        return False
    for at in range(one.hit_count):
        if (one.hits[at].term != other.hits[at].term
                or one.hits[at].frequency != other.hits[at].frequency):
            return False
    return True


cdef inline Group **slot_of(Contenders self, const Features *features) noexcept:
    cdef Group **table = <Group **>self.table.data
    cdef uint64_t code = mixed(load64(&features.boost))
    cdef size_t at
    for at in range(features.hit_count):
        code = mixed(code + load64(&features.hits[at].frequency) + features.hits[at].term)
    at = code >> 40 & self.mask
    while table[at] != NULL and not is_alike(&table[at].features, features):
        at = (at + 1) & self.mask
    return table + at


cdef inline size_t group_count(Contenders self) noexcept:
    return self.groups.used // sizeof(Group *)


cdef Group *add_group(Contenders self, const Features *features) except NULL:
    cdef size_t at
    if 2 * group_count(self) > self.mask or self.hit_count > BATCH_HITS_MAX:
        self.finish()
    cdef Group *group = <Group *>calloc(1, sizeof(Group) + features.hit_count * sizeof(Hit))
    if group == NULL:
        raise MemoryError
    group.features = Features(features.boost, INFINITY, <Hit *>(group + 1), features.hit_count)
    for at in range(features.hit_count):
        group.features.hits[at] = features.hits[at]
        group.terms |= 1ULL << (features.hits[at].term & 63)
        group.strength += 1 + features.hits[at].frequency
    group.strength *= features.boost
    self.hit_count += features.hit_count
    buffer_append(&self.groups, &group, sizeof(group))
    slot_of(self, features)[0] = group
    return group


cdef int admit(Contenders self, Group *group, uint32_t id, const Features *features) except -1:
    cdef Member member = Member(features.norm, id)
    if group == NULL:
        group = add_group(self, features)
    if group.size < self.wanted:
        push(self.keys, group, member)
    elif precedes(self.keys, member, (<Member *>group.members.data)[0]):
        replace_top(self.keys, <Member *>group.members.data, group.size, member)
    if group.size == self.wanted:
        group.features.norm = (<Member *>group.members.data).norm
    return 0


cdef void free_groups(Contenders self) noexcept:
    cdef Group **groups = <Group **>self.groups.data
    cdef size_t at
    for at in range(group_count(self)):
        buffer_free(&groups[at].members)
        free(groups[at])
    self.groups.used = self.hit_count = 0


cdef int by_falling_strength(const void *one, const void *other) noexcept nogil:
    cdef double first = (<Group **>one)[0].strength, second = (<Group **>other)[0].strength
    return (first < second) - (first > second)


cdef inline bint dominates(const Group *rival, const Group *group) noexcept:
    """Apart from the norms."""
    cdef const Hit *theirs = rival.features.hits
    cdef const Hit *end = theirs + rival.features.hit_count
    cdef Hit hit
    if group.terms & ~rival.terms or rival.features.boost < group.features.boost:
        return False
    for hit in group.features.hits[:group.features.hit_count]:
        while theirs < end and theirs.term < hit.term:
            theirs += 1
        if theirs == end or theirs.term != hit.term or theirs.frequency < hit.frequency:
            return False
    return True


cdef void prune(Contenders self, Group *group, Group **rivals, size_t rival_count) noexcept:
    """Drop the members that enough others dominate. All members must be sorted."""
    cdef size_t *superiors = <size_t *>buffer_reserve(&self.superiors, group.size * sizeof(size_t))
    cdef const Member *members = <Member *>group.members.data
    cdef const Member *theirs
    cdef Group *rival
    cdef size_t at, better
    for at in range(group.size):
        superiors[at] = at
    for rival in rivals[:rival_count]:
        if not dominates(rival, group):
            continue
        theirs, better = <Member *>rival.members.data, 0
        for at in range(group.size):
            while better < rival.size and theirs[better].norm <= members[at].norm:
                better += 1
            superiors[at] += better
            if superiors[at] >= self.wanted:
                group.size = at
                break
        if group.size == 0:
            return


@cython.final
cdef class Contenders:
    """`groups` is an upper bound on how many the offers will form."""

    def __cinit__(self, size_t wanted, size_t groups, list keys not None, check):
        self.wanted, self.keys, self.check = wanted, keys, check
        self.kept = array("I")
        groups = min(groups, <size_t>BATCH_GROUPS_MAX)
        while self.mask + 1 < 2 * groups:
            self.mask = 2 * self.mask + 1
        buffer_reserve(&self.table, (self.mask + 1) * sizeof(Group *))
        memset(self.table.data, 0, self.table.size)

    def __dealloc__(self):
        free_groups(self)
        buffer_free(&self.groups)
        buffer_free(&self.table)
        buffer_free(&self.superiors)

    cdef int offer(self, uint32_t id, const Features *features) except -1:
        cdef Group *group = slot_of(self, features)[0]
        if group != NULL and features.norm > group.features.norm:
            return 0
        return admit(self, group, id, features)

    cdef array finish(self):
        cdef Group **groups = <Group **>self.groups.data
        cdef Group *group
        cdef Member member
        cdef size_t at, survivors = 0, count = group_count(self)
        if count > 1:
            qsort(groups, count, sizeof(Group *), by_falling_strength)
        for at in range(count):
            if (at + 1) % GROUPS_PER_CHECK == 0:
                self.check()
            group = groups[at]
            if count > 1:
                sort_members(self.keys, group)
                prune(self, group, groups, min(survivors, <size_t>RIVALS_MAX))
            for member in (<Member *>group.members.data)[:group.size]:
                extend_buffer(self.kept, <char *>&member.id, 1)
            if group.size:
                groups[at], groups[survivors] = groups[survivors], group
                survivors += 1
        free_groups(self)
        memset(self.table.data, 0, self.table.size)
        self.batches += 1
        return self.kept
