"""Unions, differences and intersections; the contract is in set_algebra.pxd."""

from libc.stdint cimport int64_t, uint64_t
from libc.string cimport memset

from shards.types.dict cimport Dict, DictItem, dict_copy, dict_filter, dict_intersect
from shards.types.kinds cimport ENCODING_HT, ENCODING_INTSET, ENCODING_LISTPACK
from shards.types.listpack cimport Element, Listpack, element_integer, listpack_shrink
from shards.types.set cimport (
    Set,
    SetIterator,
    SetVisit,
    set_add_element,
    set_free,
    set_has_element,
    set_length,
    set_make_as,
    set_narrow,
    set_next,
    set_remove_element,
    set_visit,
)


cdef void sort_by_length(Set *sets, size_t count) noexcept nogil:
    """The shortest first; equal ones keep their order. Few are expected: O(sets^2)"""
    cdef size_t i, place
    cdef Set moved
    for i in range(1, count):
        moved = sets[i]
        place = i
        while place and set_length(&sets[place - 1]) > set_length(&moved):
            sets[place] = sets[place - 1]
            place -= 1
        sets[place] = moved


cdef void add_all(Set *result, const Set *source) noexcept nogil:
    cdef SetIterator iterator
    cdef Element member
    memset(&iterator, 0, sizeof(SetIterator))
    while set_next(source, &iterator, &member):
        set_add_element(result, &member)


cdef void remove_all(Set *result, const Set *source) noexcept nogil:
    cdef SetIterator iterator
    cdef Element member
    memset(&iterator, 0, sizeof(SetIterator))
    while set_next(source, &iterator, &member):
        set_remove_element(result, &member)


cdef bint stays_dict(const Set *set) noexcept nogil:
    """Whether adding a dict's members to a compact set would end in a dict too."""
    cdef int64_t number, count = <int64_t>set_length(set)
    cdef SetIterator iterator
    cdef Element member
    if set.encoding != ENCODING_HT or count <= set.limits.set_max_listpack_entries:
        return False
    if count > set.limits.set_max_intset_entries:
        return True
    memset(&iterator, 0, sizeof(SetIterator))
    while set_next(set, &iterator, &member):
        if not element_integer(&member, &number):
            return True
    return False


cdef void set_unite(Set *result, const Set *sets, size_t count) noexcept nogil:
    cdef const Set *largest = NULL
    cdef size_t i
    for i in range(count):
        if sets[i].value != NULL and (
                largest == NULL or set_length(&sets[i]) > set_length(largest)):
            largest = &sets[i]
    if largest != NULL and stays_dict(largest):
        result.encoding = ENCODING_HT
        result.value = dict_copy(result.pool, <const Dict *>largest.value)
    else:
        set_make_as(result, ENCODING_INTSET)
        largest = NULL
    for i in range(count):
        if sets[i].value != NULL and &sets[i] != largest:
            add_all(result, &sets[i])


cdef struct Filter:
    const Set *others
    size_t count
    bint in_all                 # else in none


cdef bint passes(void *context, const DictItem *item) noexcept nogil:
    cdef const Filter *wanted = <const Filter *>context
    cdef Element member
    cdef size_t i
    member.data = item.data
    member.length = item.length
    if not wanted.in_all:
        return in_none(wanted.others, wanted.count, &member)
    for i in range(wanted.count):
        if not set_has_element(&wanted.others[i], &member):
            return False
    return True


cdef bint filter_first(Set *result, const Set *sets, size_t count, bint in_all,
                       Set *kept) noexcept nogil:
    """Filter the first set, a dict, into `kept`. True: that is the result too.

    Otherwise it is too small for a dict, and the caller builds the result from it and frees it.
    """
    cdef Filter wanted = Filter(sets + 1, count - 1, in_all)
    kept[0] = result[0]
    kept.encoding = ENCODING_HT
    kept.value = dict_filter(result.pool, <const Dict *>sets[0].value, &wanted, passes)
    if not stays_dict(kept):
        return False
    set_free(result)
    result[0] = kept[0]
    return True


cdef inline bint in_none(const Set *sets, size_t count, const Element *member) noexcept nogil:
    cdef size_t i
    for i in range(count):
        if sets[i].value != NULL and set_has_element(&sets[i], member):
            return False
    return True


cdef void set_subtract(Set *result, const Set *sets, size_t count) noexcept nogil:
    cdef SetIterator iterator
    cdef Element member
    cdef Set kept
    cdef uint64_t by_looking = 0, by_removing = 0
    cdef size_t i
    set_make_as(result, ENCODING_INTSET)
    if sets[0].value == NULL:
        return
    for i in range(count):
        if i and sets[i].value == sets[0].value:
            return
        if sets[i].value != NULL:
            by_looking += set_length(&sets[0])
            by_removing += set_length(&sets[i])
    # Which way is gone shows in the encoding of the result.
    if by_looking // 2 <= by_removing and sets[0].encoding == ENCODING_HT:
        if not filter_first(result, sets, count, False, &kept):
            add_all(result, &kept)
            set_free(&kept)
        return
    if by_looking // 2 <= by_removing:
        memset(&iterator, 0, sizeof(SetIterator))
        while set_next(&sets[0], &iterator, &member):
            if in_none(sets + 1, count - 1, &member):
                set_add_element(result, &member)
        return
    add_all(result, &sets[0])
    for i in range(1, count):
        if sets[i].value != NULL and set_length(result):
            remove_all(result, &sets[i])


cdef struct Search:             # for the members that several sets have in common
    const Set *sets
    size_t count
    size_t checked              # the first sets, which have every member that is offered
    uint64_t limit
    uint64_t found
    SetVisit visit
    void *context


cdef inline bint offer(Search *search, const Element *member) noexcept nogil:
    """Visit a member if the remaining sets have it. Returns whether to go on."""
    cdef size_t i
    for i in range(search.checked, search.count):
        if search.sets[i].value != search.sets[0].value and not set_has_element(
                &search.sets[i], member):
            return True
    if search.visit != NULL:
        search.visit(search.context, member)
    search.found += 1
    return search.found != search.limit


cdef bint offer_item(void *search, const DictItem *item) noexcept nogil:
    cdef Element member = Element(item.data, item.length, 0)
    return offer(<Search *>search, &member)


cdef uint64_t set_visit_common(Set *sets, size_t count, uint64_t limit, SetVisit visit,
                               void *context) noexcept nogil:
    cdef Search search = Search(sets, count, 1, limit, 0, visit, context)
    cdef SetIterator iterator
    cdef Element member
    cdef size_t i
    for i in range(count):
        if sets[i].value == NULL:
            return 0
    sort_by_length(sets, count)
    if count > 1 and sets[0].encoding == sets[1].encoding == ENCODING_HT:
        search.checked = 2
        dict_intersect(<const Dict *>sets[0].value, <const Dict *>sets[1].value, &search,
                       offer_item)
    else:
        memset(&iterator, 0, sizeof(SetIterator))
        while set_next(&sets[0], &iterator, &member) and offer(&search, &member):
            pass
    return search.found


cdef struct Common:
    Set *result
    bint integers               # nothing else so far


cdef void add_common(void *context, const Element *member) noexcept nogil:
    cdef Common *common = <Common *>context
    cdef int64_t number
    if common.integers and not element_integer(member, &number):
        common.integers = False
    set_add_element(common.result, member)


cdef void set_intersect(Set *result, Set *sets, size_t count) noexcept nogil:
    cdef Common common
    cdef Set kept
    cdef size_t i
    common.result = result
    common.integers = True
    for i in range(count):
        if sets[i].value == NULL:
            set_make_as(result, ENCODING_INTSET)
            return
    sort_by_length(sets, count)
    set_make_as(
        result, ENCODING_INTSET if sets[0].encoding == ENCODING_INTSET else ENCODING_LISTPACK)
    if sets[0].encoding != ENCODING_HT:
        set_visit_common(sets, count, 0, add_common, &common)
    elif filter_first(result, sets, count, True, &kept):
        return
    else:
        set_visit(&kept, add_common, &common)
        set_free(&kept)
    if common.integers:
        set_narrow(result)
    if result.encoding == ENCODING_LISTPACK:
        result.value = listpack_shrink(result.pool, <Listpack *>result.value)
