"""See merge.pxd."""

from marshal import loads
from operator import itemgetter

from shards.modules.search.query.limits import closing_entries

cimport cython
from libc.stdint cimport int64_t
from libc.string cimport memcpy, strlen

from protocol.buffer cimport buffer_append
from protocol.reply cimport Reply, reply_bulk, reply_header, reply_integer, reply_null
from shards.modules.search.query.scoring cimport Scorer

cdef object key_of = itemgetter(<int>KEY)


def payloads(list replies not None):
    """The contents of bulk strings."""
    return [memoryview(reply)[reply.index(b"\n") + 1:len(reply) - 2] for reply in replies]


def merge(list packed not None):
    """The reply. O(R log R) for R candidates"""
    return Ranking(packed).reply({})


@cython.final
cdef class Ranking:
    """The rows of a page, which may still lack their contents."""

    cdef Page page
    cdef int64_t total
    cdef list rows
    cdef Scorer scorer
    cdef list warnings

    def __cinit__(self, list packed not None):
        rank(self, packed)

    def unloaded_keys(self):
        return [row[KEY] for row in self.rows if row[CONTENT] is None]

    def reply(self, dict contents not None):
        """A key that `contents` lacks is shown without fields."""
        empty = b"%0\r\n" if self.page.resp == 3 else b"*0\r\n"
        rows = [row if (<tuple>row)[CONTENT] is not None
                else (*row[:CONTENT], contents.get(row[KEY], empty)) for row in self.rows]
        return encoded(&self.page, self.total, rows, self.scorer, self.warnings)


cdef int rank(Ranking self, list packed) except -1:
    cdef list rows = [], statistics = [], warnings = []
    cdef bytes header = None
    cdef int64_t total = 0
    cdef Page page
    name = None
    for part in packed:
        header, name, count, share, candidates, warning = loads(part)
        warnings.append(warning)
        total += <int64_t>count
        rows += candidates
        if share is not None:
            statistics.append(share)
    assert len(header) == sizeof(page)
    memcpy(&page, <char *>header, sizeof(page))
    if page.neighbours >= 0:
        total = min(total, page.neighbours)
        rows = sorted(rows)[:page.neighbours]
    cdef Scorer scorer = Scorer(name, statistics, page.tanh_factor) if statistics else None
    if page.by_value:
        rows = by_value(rows, page.descending)
    elif page.by_score:
        ranked = sorted([(-scorer.rank((<tuple>row)[FEATURES]), row) for row in rows])
        rows = [row for _, row in ranked[:page.end]]
    self.page, self.total, self.scorer, self.warnings = page, total, scorer, warnings
    self.rows = rows[page.start:page.end]
    return 0


cdef list by_value(list rows, bint descending):
    rows.sort(key=key_of)
    having = [row for row in rows if (<tuple>row)[SORT_VALUE] is not None]
    having.sort(key=sort_order, reverse=descending)
    return having + [row for row in rows if (<tuple>row)[SORT_VALUE] is None]


def sort_order(tuple row):
    """Numbers come before strings. A JSON tag can be either, because a boolean is a number."""
    return type(row[SORT_VALUE]) is bytes, row[SORT_VALUE]


cdef inline void if_resp3(Reply reply, const char *text) noexcept:
    if reply.resp == 3:
        buffer_append(reply.out, text, strlen(text))


cdef bytes encoded(const Page *page, int64_t total, list rows, Scorer scorer, list warnings):
    """In RESP2, the total and then each row's elements. In RESP3, a map with a map for each row."""
    cdef Reply reply = Reply(page.resp)
    cdef int extras = (<int>page.with_scores + page.with_payloads + page.with_sort_keys
                       + page.with_content)
    if_resp3(reply, b"%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n")
    reply_header(reply.out, b"*", len(rows) if page.resp == 3 else 1 + len(rows) * (1 + extras))
    if page.resp != 3:
        reply_integer(reply.out, total)
    for row in rows:
        if page.resp == 3:
            reply_header(reply.out, b"%", 2 + extras)
        write_row(reply, page, row, scorer)
    if page.resp == 3:
        reply.raw(closing_entries(total, warnings))
    return reply.take()


cdef int write_row(Reply reply, const Page *page, tuple row, Scorer scorer) except -1:
    cdef bytes key = row[KEY], content = row[CONTENT]
    if_resp3(reply, b"+id\r\n")
    reply_bulk(reply.out, key, len(key))
    if page.with_scores:
        if_resp3(reply, b"+score\r\n")
        reply.double(scorer(row[FEATURES]))
    if page.with_payloads:
        if_resp3(reply, b"+payload\r\n")
        reply_null(reply.out, page.resp)
    if page.with_sort_keys:
        if_resp3(reply, b"+sortkey\r\n")
        value = row[SORT_VALUE]
        if value is not None:
            value = b"$" + value if type(value) is bytes else b"#%.17g" % value
        reply.bulk_or_null(value)
    if page.with_content:
        if_resp3(reply, b"+extra_attributes\r\n")
        buffer_append(reply.out, <char *>content, len(content))
    if_resp3(reply, b"+values\r\n*0\r\n")
    return 0
