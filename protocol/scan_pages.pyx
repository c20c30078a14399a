"""Merges the pages that several shards return for one SCAN.

SCAN goes in slot order, so that a slot that changes its shard is passed once. Each shard scans its
own keys from the cursor on, and returns a page: its next cursor, COUNT, the slots of the keys that
it visited (two little-endian bytes each), and the keys that passed the filters. The merged reply
ends where a single server would have stopped: after COUNT visited keys, or at the lowest cursor of
any page.

With TYPE, each key whose type is looked up is a keyspace hit. A shard cannot tell which of its keys
will be cut off and scanned again, so it lists their slots before the keys, and the merge counts.

Once the key groups have changed, COUNT is followed by the pass that the SCAN is in, and by the
cursor that follows the end of that pass (protocol/regrouping).
"""

from protocol.replies import ReplyError

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t

from protocol.merges cimport read_header
from protocol.regrouping cimport scan_cursor
from protocol.slots cimport SLOTS, key_slot

cdef enum:
    FIELDS_WITH_HITS = 5
    PASS_FIELDS = 2

cdef int64_t hits = 0           # of the replies that this process has merged
cdef int64_t last_hits = 0      # of the last one


def scan_stats():
    return {"hits": hits}


def reset_scan_stats():
    global hits, last_hits
    hits = last_hits = 0


def discard_last_merge():
    """Take back the hits of the reply that was just merged, because the SCAN is repeated."""
    global hits, last_hits
    hits -= last_hits
    last_hits = 0


@cython.final
@cython.freelist(16)
cdef class Page:
    cdef bytes reply
    cdef int64_t cursor, count, this_pass, restart
    cdef const uint8_t *slots       # ascending, in `reply`
    cdef Py_ssize_t visited
    cdef const uint8_t *hit_slots   # in `reply`
    cdef Py_ssize_t hits
    cdef Py_ssize_t keys, keys_at   # how many, and where they begin in `reply`

    cdef uint32_t slot(self, Py_ssize_t i) noexcept:
        return self.slots[2 * i] | self.slots[2 * i + 1] << 8

    cdef Py_ssize_t visited_before(self, uint32_t end) noexcept:
        """O(log visited)"""
        cdef Py_ssize_t middle, low = 0, high = self.visited
        while low < high:
            middle = (low + high) // 2
            if self.slot(middle) < end:
                low = middle + 1
            else:
                high = middle
        return low

    cdef Py_ssize_t hits_before(self, uint32_t end) noexcept:
        """O(hits)"""
        cdef Py_ssize_t i, total = 0
        for i in range(self.hits):
            total += <uint32_t>(self.hit_slots[2 * i] | self.hit_slots[2 * i + 1] << 8) < end
        return total

    cdef bytes keys_before(self, uint32_t end):
        """Drop the keys from this slot on, and return the others in RESP. O(these)"""
        cdef Py_ssize_t size, at, kept = 0, stop = self.keys_at
        if self.visited_before(end) == self.visited:
            return self.reply[self.keys_at:]
        while kept < self.keys:
            at = stop
            size = read_string(self.reply, &at)
            if key_slot(<const char *>self.reply + at - size - 2, size) >= end:
                break
            stop = at
            kept += 1
        self.keys = kept
        return self.reply[self.keys_at:stop]


cdef Py_ssize_t read_string(bytes reply, Py_ssize_t *at) except -1:
    """Consume a bulk string, and return its length."""
    cdef int64_t size = read_header(reply, at, c"$")
    if not 0 <= size <= len(reply) - at[0] - 2:
        raise ReplyError("truncated SCAN page")
    at[0] += size + 2
    return size


cdef Page parse(bytes reply):
    cdef Page page = Page.__new__(Page)
    cdef Py_ssize_t size, at = 0
    cdef int64_t fields = read_header(reply, &at, c"*")
    page.reply = reply
    page.cursor = read_header(reply, &at, c":")
    page.count = read_header(reply, &at, c":")
    if fields > FIELDS_WITH_HITS:
        fields -= PASS_FIELDS
        page.this_pass = read_header(reply, &at, c":")
        page.restart = read_header(reply, &at, c":")
    size = read_string(reply, &at)
    page.slots = <const uint8_t *><const char *>reply + at - size - 2
    page.visited = size // 2
    if fields == FIELDS_WITH_HITS:
        size = read_string(reply, &at)
        page.hit_slots = <const uint8_t *><const char *>reply + at - size - 2
        page.hits = size // 2
    page.keys = read_header(reply, &at, c"*")
    page.keys_at = at
    return page


cdef Py_ssize_t visited_before(list pages, uint32_t end) noexcept:
    cdef Py_ssize_t total = 0
    for page in pages:
        total += (<Page>page).visited_before(end)
    return total


cdef uint32_t first_slot_over(list pages, int64_t count) noexcept:
    """The slot of the visited key with this index in slot order, or SLOTS."""
    cdef uint32_t middle, low = 0, high = SLOTS
    while low < high:
        middle = (low + high) // 2
        if visited_before(pages, middle + 1) > count:
            high = middle
        else:
            low = middle + 1
    return low


cdef bytes merge_window(list replies, Window *window):
    global hits, last_hits
    cdef list pages = [parse(reply) for reply in replies]
    cdef Page page, unfinished = None
    cdef int64_t count = (<Page>pages[0]).count, cursor = window.end % SLOTS
    cdef uint32_t full, end = window.end
    cdef Py_ssize_t keys = 0, kept_hits = 0
    for page in pages:
        if page.cursor and page.cursor % SLOTS < end:
            unfinished, cursor, end = page, page.cursor, page.cursor % SLOTS
    window.is_short = unfinished is None and visited_before(pages, end) < count
    if len(pages) > 1:
        # Finish the slot that completes COUNT, and stop at the next one that has keys.
        full = first_slot_over(pages, count - 1)
        full = first_slot_over(pages, visited_before(pages, full + 1))
        if full < end:
            unfinished, cursor, end = None, full, full
    pieces = [None]
    for page in pages:
        pieces.append(page.keys_before(SLOTS if page is unfinished else end))
        keys += page.keys
        kept_hits += page.hits_before(SLOTS if page is unfinished else end)
    last_hits = kept_hits
    hits += kept_hits
    window.reached = end
    if unfinished is None:
        page = pages[0]
        cursor = scan_cursor(cursor, page.this_pass) if cursor else page.restart
    text = b"%d" % cursor
    pieces[0] = b"*2\r\n$%d\r\n%b\r\n*%d\r\n" % (len(text), text, keys)
    return b"".join(pieces)


def merge_pages(list args, list replies not None):
    """SCAN's reply, given a page of every shard. Raises ReplyError. O(bytes)"""
    cdef Window window = Window(0, SLOTS, 0, False)
    return merge_window(replies, &window)
