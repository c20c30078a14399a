"""Searching and maintaining a vector set's HNSW graph; see graph.pxd."""

from libc.stdint cimport UINT16_MAX, UINT64_MAX, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.native cimport prefetch
from shards.memory.allocation cimport Pool
from shards.memory.siphash cimport siphash13
from shards.modules.vectorset.elements cimport (
    LEVEL_MAX, LINKS_MAX, NOBODY, Bytes, Element, VectorSet, add_edge, add_element, drop_edge,
    drop_element, has_link, links_of, links_wanted, set_vector,
)
from shards.modules.vectorset.matching cimport matches
from shards.modules.vectorset.space cimport Vector, distance

cdef enum:
    LEVEL_BITS = 3              # one element in eight is also in the next layer
    BUILD_WIDTH_MIN = 16
    BUILD_WIDTH_MAX = 2048      # a wider search would stall the shard and find no better links
    REPAIR_WIDTH = 64
    REPAIR_GROUP = 96           # the former neighbours that are compared with each other
    SCAN_SPEEDUP = 6            # how many elements a scan reads while a graph search visits one
    VISITS_UNCHECKED = 16384
    SMALL_COUNT = 600           # a smaller set is usually scanned, so it needs few links
    TRIM_CANDIDATES_MAX = 64
    DUPLICATES_CROSSED_MAX = 512
    SCAN_AHEAD = 8
    PREFETCH_BYTES_MAX = 512
    SCRATCH_BYTES_KEPT = 1 << 20

# Scratch space. A shard executes one command at a time.
cdef Buffer frontier            # a min-heap of Hits
cdef Buffer best                # a min-heap of inverted Hits, and after `sort_best` a sorted array
cdef Buffer marks               # for each element, the last search that visited it
cdef uint16_t search_number = 0
cdef uint32_t unvisited[LINKS_MAX]
cdef Hit ranked[LINKS_MAX]
cdef float gaps[REPAIR_GROUP][REPAIR_GROUP]
cdef uint64_t LEVEL_SEED[2]


# Heaps

cdef inline Hit *hits_in(const Buffer *heap) noexcept:
    return <Hit *>heap.data


cdef inline size_t size_of(const Buffer *heap) noexcept:
    return heap.used // sizeof(Hit)


cdef inline void push(Buffer *heap, Hit hit) noexcept:
    cdef size_t at = size_of(heap)
    buffer_reserve(heap, sizeof(Hit))
    heap.used += sizeof(Hit)
    cdef Hit *hits = hits_in(heap)
    while at and hit < hits[(at - 1) // 2]:
        hits[at] = hits[(at - 1) // 2]
        at = (at - 1) // 2
    hits[at] = hit


cdef inline void replace_top(Hit *hits, size_t size, Hit hit) noexcept:
    cdef size_t at = 0, child = 1
    while child < size:
        if child + 1 < size:
            child += hits[child + 1] < hits[child]
        if hit <= hits[child]:
            break
        hits[at] = hits[child]
        at, child = child, 2 * child + 1
    hits[at] = hit


cdef inline Hit pop(Buffer *heap) noexcept:
    cdef Hit *hits = hits_in(heap)
    cdef Hit top = hits[0]
    heap.used -= sizeof(Hit)
    replace_top(hits, size_of(heap), hits[size_of(heap)])
    return top


cdef inline Hit offer(const VectorSet *vectors, const Query *query, Hit hit, Hit bound) noexcept:
    """Keep a hit that is below the bound, if it passes the filter. Return the new bound."""
    if query.filter != NULL and not matches(query.filter, vectors.elements[hit_number(hit)]):
        return bound
    if size_of(&best) < query.width:
        push(&best, ~hit)
    else:
        replace_top(hits_in(&best), size_of(&best), ~hit)
    return ~hits_in(&best)[0] if size_of(&best) == query.width else UINT64_MAX


cdef void sort_best() noexcept:
    cdef size_t used = best.used
    cdef Hit hit
    while best.used:
        hit = ~pop(&best)
        hits_in(&best)[size_of(&best)] = hit
    best.used = used


# Searches

cdef inline Hit measure(const VectorSet *vectors, const Vector *vector, uint32_t number) noexcept:
    cdef float gap = distance(&vectors.space, vector, &vectors.elements[number].vector)
    cdef uint32_t bits
    memcpy(&bits, &gap, sizeof(bits))
    return <Hit>bits << 32 | number


cdef inline void prefetch_vector(const VectorSet *vectors, uint32_t number) noexcept:
    cdef const char *at = <const char *>&vectors.elements[number].vector
    cdef const char *end = at + sizeof(Vector) + min(vectors.space.vector_bytes, PREFETCH_BYTES_MAX)
    while at < end:
        prefetch(at)
        at += 64
    prefetch(end - 1)


cdef inline bint are_duplicates(const VectorSet *vectors, Hit a, Hit b) noexcept:
    return a >> 32 == b >> 32 and not memcmp(
        &vectors.elements[hit_number(a)].vector + 1, &vectors.elements[hit_number(b)].vector + 1,
        vectors.space.vector_bytes)


cdef uint16_t *new_marks(uint32_t count) noexcept:
    """An array in which no element has `search_number`."""
    global search_number
    if marks.size < count * sizeof(uint16_t) or search_number == UINT16_MAX:
        buffer_reserve(&marks, count * sizeof(uint16_t))
        memset(marks.data, 0, marks.size)
        search_number = 0
    search_number += 1
    return <uint16_t *>marks.data


cdef Hit descend(const VectorSet *vectors, const Vector *vector, uint32_t start,
                 uint8_t last) noexcept:
    """Walk greedily towards a vector, through the layers above `last`."""
    cdef Hit before, hit = measure(vectors, vector, start)
    cdef uint8_t layer = vectors.levels[start]
    cdef const uint32_t *links
    cdef uint32_t i
    while layer > last:
        before = hit
        links = links_of(vectors, hit_number(hit), layer)
        for i in range(1, links[0] + 1):
            prefetch_vector(vectors, links[i])
        for i in range(1, links[0] + 1):
            hit = min(hit, measure(vectors, vector, links[i]))
        layer -= hit == before
    return hit


cdef bint explore(const VectorSet *vectors, const Query *query, Hit start, uint8_t layer,
                  uint64_t visits_max) noexcept:
    """Search one layer best-first, and sort `best`. False: it needs more visits than allowed."""
    cdef uint16_t *visited = new_marks(vectors.count)
    cdef uint16_t mark = search_number
    cdef uint64_t steps = 1, visits = 0, duplicates = 0
    cdef const uint32_t *links
    cdef uint32_t i, fresh
    cdef Hit current, hit, bound, repeated = 0      # `duplicates` counts those at its distance
    frontier.used = best.used = 0
    visited[hit_number(start)] = mark
    push(&frontier, start)
    bound = offer(vectors, query, start, UINT64_MAX)
    while frontier.used and steps < query.steps_max and hits_in(&frontier)[0] <= bound:
        current = pop(&frontier)
        links = links_of(vectors, hit_number(current), layer)
        fresh = 0
        for i in range(1, links[0] + 1):
            unvisited[fresh] = links[i]
            fresh += visited[links[i]] != mark
            visited[links[i]] = mark
        for i in range(fresh):
            prefetch_vector(vectors, unvisited[i])
        if frontier.used:
            prefetch(vectors.elements[hit_number(hits_in(&frontier)[0])].links)
        for i in range(fresh):
            hit = measure(vectors, query.vector, unvisited[i])
            if hit >= bound:
                continue
            if query.filter == NULL and are_duplicates(vectors, hit, current):
                duplicates = duplicates + 1 if hit >> 32 == repeated >> 32 else 1
                repeated = hit
                if duplicates > query.count:    # as results, they would crowd out other paths
                    if duplicates < DUPLICATES_CROSSED_MAX:
                        push(&frontier, hit)
                    continue
            push(&frontier, hit)
            bound = offer(vectors, query, hit, bound)
        steps += 1
        visits += fresh
        if visits > visits_max:
            return False
    sort_best()
    return True


cdef void scan(const VectorSet *vectors, Query query) noexcept:
    cdef Hit hit, bound = UINT64_MAX
    cdef uint32_t number
    query.width = query.count
    best.used = 0
    for number in range(vectors.count):
        if number + SCAN_AHEAD < vectors.count:
            prefetch_vector(vectors, number + SCAN_AHEAD)
            if query.filter != NULL:
                prefetch(vectors.elements[number + SCAN_AHEAD // 2].attribute)
        hit = measure(vectors, query.vector, number)
        if hit < bound:
            bound = offer(vectors, &query, hit, bound)
    sort_best()


cdef const Hit *nearest(const VectorSet *vectors, const Query *query, size_t *found) noexcept:
    """A search that would visit much of the graph scans instead, which is faster and exact."""
    cdef uint64_t visits_max = vectors.count // SCAN_SPEEDUP
    if best.size + frontier.size > SCRATCH_BYTES_KEPT:
        buffer_free(&best)
        buffer_free(&frontier)
    if query.is_exact or visits_max <= query.width <= query.steps_max or not explore(
            vectors, query, descend(vectors, query.vector, vectors.entry, 0), 0,
            max(visits_max, <uint64_t>VISITS_UNCHECKED)):
        scan(vectors, query[0])
    found[0] = min(size_of(&best), query.count)
    return hits_in(&best)


# Choosing edges

cdef inline uint32_t degree(const VectorSet *vectors, uint32_t number, uint8_t layer) noexcept:
    return links_of(vectors, number, layer)[0]


cdef inline uint32_t degree_min(const VectorSet *vectors) noexcept:
    """An element with no more links than this is not robbed of any."""
    return vectors.m // 2 + 1


cdef bint intersect(const uint32_t *a, const uint32_t *b, uint32_t ignored) noexcept:
    cdef uint32_t step, i = 1, j = 1
    while i <= a[0] and j <= b[0]:
        if a[i] == b[j] and a[i] != ignored:
            return True
        step = a[i] < b[j]
        i += step
        j += 1 - step
    return False


cdef bint has_detour(const VectorSet *vectors, uint32_t a, uint32_t b, uint8_t layer) noexcept:
    """Whether a path of three other edges joins two neighbours."""
    cdef const uint32_t *links = links_of(vectors, b, layer)
    cdef uint32_t i
    for i in range(1, min(links[0], <uint32_t>TRIM_CANDIDATES_MAX) + 1):
        if links[i] != a and intersect(
                links_of(vectors, links[i], layer), links_of(vectors, a, layer), b):
            return True
    return False


cdef uint32_t least_needed(const VectorSet *vectors, uint32_t number, uint8_t layer) noexcept:
    """The neighbour that an element with too many links should give up, or NOBODY.

    It is the farthest one that has links to spare and stays reachable through a common neighbour.
    Without such a one, the element keeps them all until it has M too many. It never gives up
    an edge that holds the layer together.
    """
    cdef const uint32_t *links = links_of(vectors, number, layer)
    cdef const uint32_t *theirs
    cdef uint32_t i, count = links[0], choice = NOBODY
    cdef bint is_urgent = count > links_wanted(vectors, layer) + vectors.m
    cdef int merit, best_merit = -1
    cdef Hit farthest
    cdef uint32_t at
    for i in range(count):
        prefetch_vector(vectors, links[i + 1])
    for i in range(count):
        ranked[i] = measure(vectors, &vectors.elements[number].vector, links[i + 1])
    for _ in range(min(count, <uint32_t>TRIM_CANDIDATES_MAX)):
        at, farthest = 0, 0
        for i in range(count):
            if ranked[i] >= farthest:
                at, farthest = i, ranked[i]
        count -= 1
        ranked[at] = ranked[count]
        theirs = links_of(vectors, hit_number(farthest), layer)
        merit = 2 * intersect(links, theirs, NOBODY) + (theirs[0] > degree_min(vectors))
        if merit == 3:
            return hit_number(farthest)
        if is_urgent and merit > best_merit and (
                merit == 2 or has_detour(vectors, number, hit_number(farthest), layer)):
            choice, best_merit = hit_number(farthest), merit
    return choice


cdef void trim(Pool *pool, VectorSet *vectors, uint32_t number, uint8_t layer) noexcept:
    cdef uint32_t other
    if degree(vectors, number, layer) > links_wanted(vectors, layer):
        other = least_needed(vectors, number, layer)
        if other != NOBODY:
            drop_edge(pool, vectors, number, other, layer)


cdef inline bint can_link(const VectorSet *vectors, uint32_t a, uint32_t b, uint8_t layer) noexcept:
    cdef const uint32_t *links = links_of(vectors, a, layer)
    return (a != b and max(links[0], degree(vectors, b, layer)) < LINKS_MAX
            and not has_link(links, b))


cdef bint is_covered(const VectorSet *vectors, Hit hit, const Hit *chosen, size_t count) noexcept:
    """Whether a candidate is nearer to a chosen neighbour than to the element, or its duplicate."""
    cdef const Vector *vector = &vectors.elements[hit_number(hit)].vector
    cdef Hit gap
    cdef size_t i
    for i in range(count):
        gap = measure(vectors, vector, hit_number(chosen[i])) >> 32
        if gap < hit >> 32 or gap == hit >> 32 == chosen[i] >> 32:
            return True
    return False


cdef void connect(Pool *pool, VectorSet *vectors, uint32_t number, uint8_t layer) noexcept:
    """Link an element to those of `best` that lie in different directions, and to the nearest."""
    cdef size_t wanted = links_wanted(vectors, layer)
    cdef size_t least = wanted // 4 if vectors.count < SMALL_COUNT else 3 * wanted // 4
    cdef size_t i, held = degree(vectors, number, layer)
    cdef Hit hit
    frontier.used = 0           # reused for the chosen ones
    for i in range(size_of(&best)):
        hit = hits_in(&best)[i]
        if held + size_of(&frontier) >= wanted:
            break
        if (not is_covered(vectors, hit, hits_in(&frontier), size_of(&frontier))
                and can_link(vectors, number, hit_number(hit), layer)):
            add_edge(pool, vectors, number, hit_number(hit), layer)
            buffer_append(&frontier, &hit, sizeof(hit))
    for i in range(size_of(&best)):
        hit = hits_in(&best)[i]
        if held + size_of(&frontier) >= least:
            break
        if can_link(vectors, number, hit_number(hit), layer):
            add_edge(pool, vectors, number, hit_number(hit), layer)
            buffer_append(&frontier, &hit, sizeof(hit))
    for i in range(size_of(&frontier)):
        trim(pool, vectors, hit_number(hits_in(&frontier)[i]), layer)


cdef void attach(Pool *pool, VectorSet *vectors, uint32_t number, uint32_t start, uint8_t top,
                 uint32_t width) noexcept:
    """Link an element in the layers up to `top`, searching from another element."""
    width = min(max(width, <uint32_t>BUILD_WIDTH_MIN), <uint32_t>BUILD_WIDTH_MAX)
    cdef Query query = Query(
        &vectors.elements[number].vector, NULL, vectors.m, width, UINT64_MAX, False)
    cdef int layer = min(top, vectors.levels[start])
    cdef Hit hit = descend(vectors, query.vector, start, layer)
    while layer >= 0:
        explore(vectors, &query, hit, layer, UINT64_MAX)
        hit = hits_in(&best)[0]
        connect(pool, vectors, number, layer)
        layer -= 1


# Repairs

cdef void span(Pool *pool, VectorSet *vectors, const uint32_t *group, uint32_t count,
               uint8_t layer) noexcept:
    """Add the missing edges of a minimum spanning tree, so that the layer stays connected."""
    cdef uint32_t parents[REPAIR_GROUP]     # NOBODY for those in the tree
    cdef uint32_t i, chosen, newest = 0
    memset(parents, 0, sizeof(parents))
    for _ in range(count - 1):
        parents[newest], chosen = NOBODY, NOBODY
        for i in range(count):
            if parents[i] == NOBODY:
                continue
            if gaps[newest][i] < gaps[parents[i]][i]:
                parents[i] = newest
            if chosen == NOBODY or gaps[parents[i]][i] < gaps[parents[chosen]][chosen]:
                chosen = i
        newest = chosen
        if can_link(vectors, group[chosen], group[parents[chosen]], layer):
            add_edge(pool, vectors, group[chosen], group[parents[chosen]], layer)


cdef void rejoin(Pool *pool, VectorSet *vectors, const uint32_t *group, uint32_t count,
                 uint8_t layer) noexcept:
    """Link the former neighbours of an element to each other, to replace the links they lost."""
    cdef uint32_t degrees[REPAIR_GROUP]
    cdef bint lacks[REPAIR_GROUP]
    cdef uint32_t i, j, partner
    for i in range(count):
        degrees[i] = degree(vectors, group[i], layer)
        for j in range(i):
            gaps[i][j] = gaps[j][i] = hit_distance(
                measure(vectors, &vectors.elements[group[i]].vector, group[j]))
    span(pool, vectors, group, count, layer)
    for i in range(count):
        lacks[i] = degree(vectors, group[i], layer) == degrees[i] < links_wanted(vectors, layer)
    for i in range(count):
        if not lacks[i]:
            continue
        partner = NOBODY
        for j in range(count):
            if (j != i and lacks[j] and (partner == NOBODY or gaps[i][j] < gaps[i][partner])
                    and can_link(vectors, group[i], group[j], layer)):
                partner = j
        if partner != NOBODY:
            add_edge(pool, vectors, group[i], group[partner], layer)
            lacks[i] = lacks[partner] = False
    for i in range(count):
        for _ in range(degrees[i] + 1, degree(vectors, group[i], layer)):
            if degree(vectors, group[i], layer) > links_wanted(vectors, layer) + vectors.m:
                trim(pool, vectors, group[i], layer)


cdef uint32_t start_without(const VectorSet *vectors, uint32_t number) noexcept:
    """Where searches begin while an element, which must not be the only one, is detached."""
    cdef int layer = vectors.levels[number]
    if number != vectors.entry:
        return vectors.entry
    while layer >= 0:
        if degree(vectors, number, layer):
            return links_of(vectors, number, layer)[1]
        layer -= 1
    return number == 0


cdef void prefetch_neighbours(const VectorSet *vectors, uint32_t number, uint8_t layer) noexcept:
    cdef const uint32_t *links = links_of(vectors, number, layer)
    cdef uint32_t i
    for i in range(1, links[0] + 1):
        prefetch(vectors.elements[links[i]])
        prefetch_vector(vectors, links[i])
    for i in range(1, links[0] + 1):
        prefetch(vectors.elements[links[i]].links)
        prefetch(vectors.elements[links[i]].links + 16)


cdef void detach(Pool *pool, VectorSet *vectors, uint32_t number, uint32_t start) noexcept:
    cdef Buffer copy = Buffer(NULL, 0, 0)
    cdef const uint32_t *former
    cdef uint32_t i, count
    cdef int layer
    for layer in range(vectors.levels[number], -1, -1):
        count = degree(vectors, number, layer)
        copy.used = 0
        buffer_append(&copy, links_of(vectors, number, layer) + 1, count * sizeof(uint32_t))
        former = <const uint32_t *>copy.data
        prefetch_neighbours(vectors, number, layer)
        for i in range(count):
            drop_edge(pool, vectors, number, former[i], layer)
        i = 0
        while i + 1 < count:    # the groups overlap by one
            rejoin(pool, vectors, former + i, min(count - i, <uint32_t>REPAIR_GROUP), layer)
            i += REPAIR_GROUP - 1
        for i in range(count if layer == 0 and vectors.count > 2 * vectors.m else 0):
            if degree(vectors, former[i], 0) < vectors.m // 2:
                attach(pool, vectors, former[i], start, 0, REPAIR_WIDTH)
    buffer_free(&copy)


# Changes

cdef uint8_t level_for(Bytes name) noexcept:
    cdef uint64_t bits = siphash13(LEVEL_SEED, name.data, name.length)
    cdef uint8_t level = 0
    while level < LEVEL_MAX and bits & ((1 << LEVEL_BITS) - 1) == 0:
        level += 1
        bits >>= LEVEL_BITS
    return level


cdef void insert(Pool *pool, VectorSet *vectors, Bytes name, Bytes attribute, const Vector *vector,
                 uint32_t width) noexcept:
    cdef uint32_t start = vectors.entry
    cdef uint8_t level = level_for(name)
    add_element(pool, vectors, name, attribute, level, vector)
    attach(pool, vectors, vectors.count - 1, start, level, width)


cdef void update(Pool *pool, VectorSet *vectors, Element *element, const Vector *vector,
                 uint32_t width) noexcept:
    cdef uint32_t number = element.number
    if vectors.count == 1 or not memcmp(
            vector + 1, &element.vector + 1, vectors.space.vector_bytes):
        set_vector(pool, vectors, number, vector)
        return
    cdef uint32_t start = start_without(vectors, number)
    detach(pool, vectors, number, start)
    set_vector(pool, vectors, number, vector)
    attach(pool, vectors, number, start, vectors.levels[number], width)


cdef void remove(Pool *pool, VectorSet *vectors, Element *element) noexcept:
    if vectors.count > 1:
        detach(pool, vectors, element.number, start_without(vectors, element.number))
    prefetch_neighbours(vectors, vectors.count - 1, 0)      # which will be renumbered
    drop_element(pool, vectors, element.number)
