"""LZF, intsets, listpacks and quicklists for Python."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint32_t, uint64_t, uint8_t

from shards.memory.allocation cimport Pool, malloc_usable_size, pool_free
from shards.types.intset cimport (
    Intset, intset_add, intset_bytes, intset_find, intset_footprint, intset_free, intset_from,
    intset_get, intset_new, intset_remove, intset_remove_range, intset_validate,
)
from shards.types.listpack cimport (
    Element, Listpack, element_text, listpack_append, listpack_append_integer, listpack_append_many,
    listpack_copy, listpack_delete, listpack_delete_batch, listpack_delete_range, listpack_equals,
    listpack_find, listpack_first, listpack_fits, listpack_footprint, listpack_free, listpack_from,
    listpack_get, listpack_insert, listpack_insert_integer, listpack_integer_bytes, listpack_last,
    listpack_length, listpack_merge, listpack_new, listpack_next, listpack_prepend,
    listpack_previous, listpack_replace, listpack_replace_integer,
    listpack_seek, listpack_shrink, listpack_string_bytes, listpack_text, listpack_validate,
)
from shards.types.lzf cimport lzf_compress, lzf_decompress
from shards.types.quicklist cimport (
    LIST_FILL_DEFAULT, ListCursor, ListRules, PLAIN_BYTES_MIN, Quicklist, QuicklistNode,
    cursor_close, cursor_delete, cursor_equals, cursor_get, cursor_insert, cursor_next,
    cursor_previous, cursor_replace, node_data, quicklist_copy, quicklist_delete_range,
    quicklist_footprint, quicklist_free, quicklist_new, quicklist_peek, quicklist_pop,
    quicklist_push, quicklist_seek,
)
from shards.types.quicklist import check_quicklist


def compress(const uint8_t[::1] data not None, room=None) -> bytes | None:
    """LZF of some bytes; None if it takes more than `room` bytes (default: the input's - 1)."""
    cdef size_t n = data.shape[0]
    cdef size_t space = (n - 1 if n else 0) if room is None else room
    cdef bytes out = PyBytes_FromStringAndSize(NULL, space)
    if n == 0 or space == 0:
        return None
    n = lzf_compress(&data[0], n, <uint8_t *>PyBytes_AS_STRING(out), space)
    return out[:n] if n else None


def decompress(const uint8_t[::1] data not None, size_t length) -> bytes | None:
    """What was compressed, which must be `length` bytes; None if it is broken."""
    cdef bytes out = PyBytes_FromStringAndSize(NULL, length)
    if data.shape[0] == 0:
        return None
    if lzf_decompress(&data[0], data.shape[0], <uint8_t *>PyBytes_AS_STRING(out), length) != length:
        return None
    return out


def validate_intset(const uint8_t[::1] data not None, bint deep=True) -> bool:
    """Whether these bytes are an intset; deep looks at every member."""
    if data.shape[0] == 0:
        return False
    return intset_validate(&data[0], data.shape[0], deep)


cdef class IntsetProbe:
    """An intset for the tests."""

    cdef Intset *integers
    cdef Pool pool
    cdef uint64_t total

    def __cinit__(self, const uint8_t[::1] data=None):
        self.pool.total = &self.total
        if data is None:
            self.integers = intset_new(&self.pool)
            return
        if data.shape[0] == 0 or not intset_validate(&data[0], data.shape[0], True):
            raise ValueError("not an intset")
        self.integers = intset_from(&self.pool, &data[0], data.shape[0])

    def __dealloc__(self):
        intset_free(&self.pool, self.integers)

    def __bytes__(self) -> bytes:
        return PyBytes_FromStringAndSize(<const char *>self.integers, intset_bytes(self.integers))

    def __len__(self) -> int:
        return self.integers.length

    def __getitem__(self, uint32_t index) -> int:
        if index >= self.integers.length:
            raise IndexError(index)
        return intset_get(self.integers, index)

    def __contains__(self, int64_t number) -> bool:
        return intset_find(self.integers, number)

    def add(self, int64_t number) -> bool:
        cdef bint changed
        self.integers = intset_add(&self.pool, self.integers, number, &changed)
        return changed

    def remove(self, int64_t number) -> bool:
        cdef bint changed
        self.integers = intset_remove(&self.pool, self.integers, number, &changed)
        return changed

    def remove_range(self, uint32_t index, uint32_t count) -> None:
        if <uint64_t>index + count > self.integers.length:
            raise IndexError(index)
        self.integers = intset_remove_range(&self.pool, self.integers, index, count)

    def check(self) -> None:
        """Raise AssertionError if it is no intset, or memory is counted wrongly. O(n)"""
        cdef size_t n = intset_bytes(self.integers)
        cdef size_t usable = malloc_usable_size(self.integers)
        if self.integers.length and not intset_validate(<uint8_t *>self.integers, n, True):
            raise AssertionError("not an intset")
        if self.total != intset_footprint(self.integers) or self.pool.bytes != self.total:
            raise AssertionError("its memory is counted wrongly")
        if usable - n > 64 + n // 8:
            raise AssertionError("memory is wasted")


def validate_listpack(const uint8_t[::1] data, bint deep=True) -> bool:
    """Whether these bytes are a listpack; deep looks at every element."""
    cdef uint64_t count
    if data.shape[0] == 0:
        return False
    return listpack_validate(&data[0], data.shape[0], deep, &count)


cdef class ListpackProbe:
    """A listpack for the tests: elements are bytes, or int where they are stored as one."""

    cdef Listpack *pack
    cdef Pool pool
    cdef uint64_t total

    def __cinit__(self, const uint8_t[::1] data=None):
        cdef uint64_t count
        self.pool.total = &self.total
        if data is None:
            self.pack = listpack_new(&self.pool, 0)
            return
        if data.shape[0] == 0 or not listpack_validate(&data[0], data.shape[0], True, &count):
            raise ValueError("not a listpack")
        self.pack = listpack_from(&self.pool, &data[0], data.shape[0])

    def __dealloc__(self):
        listpack_free(&self.pool, self.pack)

    cdef uint8_t *at(self, int64_t index) except NULL:
        cdef uint8_t *p = listpack_seek(self.pack, index)
        if p == NULL:
            raise IndexError(index)
        return p

    cdef object value(self, const uint8_t *p):
        cdef Element element
        listpack_get(p, &element)
        if element.data == NULL:
            return element.number
        return PyBytes_FromStringAndSize(element.data, element.length)

    cdef object after(self, uint8_t *p):
        return None if p == NULL else self.value(p)

    def __bytes__(self) -> bytes:
        return PyBytes_FromStringAndSize(<const char *>self.pack, self.pack.bytes)

    def __len__(self) -> int:
        return listpack_length(self.pack)

    def __getitem__(self, int64_t index) -> bytes | int:
        return self.value(self.at(index))

    def elements(self, bint backwards=False) -> list[bytes | int]:
        cdef list found = []
        cdef uint8_t *p = listpack_last(self.pack) if backwards else listpack_first(self.pack)
        while p != NULL:
            found.append(self.value(p))
            p = listpack_previous(self.pack, p) if backwards else listpack_next(p)
        return found

    def texts(self) -> list[bytes]:
        cdef list found = []
        cdef char scratch[24]
        cdef size_t n
        cdef const char *data
        cdef uint8_t *p = listpack_first(self.pack)
        while p != NULL:
            data = listpack_text(p, scratch, &n)
            found.append(PyBytes_FromStringAndSize(data, n))
            p = listpack_next(p)
        return found

    def append(self, value) -> None:
        if isinstance(value, int):
            self.pack = listpack_append_integer(&self.pool, self.pack, value)
        else:
            self.pack = listpack_append(&self.pool, self.pack, PyBytes_AS_STRING(value),
                                        PyBytes_GET_SIZE(value))

    def append_many(self, list values) -> None:
        cdef list kept = list(values)
        cdef bytearray room = bytearray(len(kept) * sizeof(Element))
        cdef Element *elements = <Element *><char *>room
        cdef size_t i
        for i in range(<size_t>len(kept)):
            if isinstance(kept[i], int):
                elements[i].data = NULL
                elements[i].number = kept[i]
            else:
                elements[i].data = PyBytes_AS_STRING(kept[i])
                elements[i].length = PyBytes_GET_SIZE(kept[i])
        self.pack = listpack_append_many(&self.pool, self.pack, elements, len(kept))

    def prepend(self, value) -> None:
        if isinstance(value, int):
            value = b"%d" % value
        self.pack = listpack_prepend(&self.pool, self.pack, value, len(value))

    def insert(self, int64_t index, value, bint behind=False) -> bytes | int:
        """Returns what is at the address that the insertion gives."""
        cdef uint8_t *p = self.at(index)
        if isinstance(value, int):
            self.pack = listpack_insert_integer(&self.pool, self.pack, &p, behind, value)
        else:
            self.pack = listpack_insert(&self.pool, self.pack, &p, behind,
                                        PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        return self.value(p)

    def replace(self, int64_t index, value) -> bytes | int:
        cdef uint8_t *p = self.at(index)
        if isinstance(value, int):
            self.pack = listpack_replace_integer(&self.pool, self.pack, &p, value)
        else:
            self.pack = listpack_replace(&self.pool, self.pack, &p, PyBytes_AS_STRING(value),
                                         PyBytes_GET_SIZE(value))
        return self.value(p)

    def delete(self, int64_t index, uint64_t count=1) -> bytes | int | None:
        """Returns the element after those deleted."""
        cdef uint8_t *p = self.at(index)
        self.pack = listpack_delete(&self.pool, self.pack, &p, count)
        return self.after(p)

    def delete_range(self, int64_t index, uint64_t count) -> None:
        self.pack = listpack_delete_range(&self.pool, self.pack, index, count)

    def delete_batch(self, list indices) -> None:
        cdef uint8_t *places[256]
        cdef size_t i
        if len(indices) > 256:
            raise ValueError("at most 256")
        for i in range(<size_t>len(indices)):
            places[i] = self.at(indices[i])
        self.pack = listpack_delete_batch(&self.pool, self.pack, places, len(indices))

    def merge(self, ListpackProbe other not None) -> None:
        """Append the other's elements; the other is empty then."""
        cdef Listpack *second = listpack_copy(&self.pool, other.pack)
        listpack_free(&other.pool, other.pack)
        other.pack = listpack_new(&other.pool, 0)
        self.pack = listpack_merge(&self.pool, self.pack, second)

    def shrink(self) -> None:
        self.pack = listpack_shrink(&self.pool, self.pack)

    def find(self, bytes value not None, int64_t index=0, uint32_t skip=0) -> int | None:
        """The index of the first equal element from an index on."""
        cdef uint8_t *p
        cdef uint8_t *found
        cdef int64_t at = 0
        if index >= len(self):
            return None
        found = listpack_find(self.pack, self.at(index), PyBytes_AS_STRING(value),
                              PyBytes_GET_SIZE(value), skip)
        if found == NULL:
            return None
        p = listpack_first(self.pack)
        while p != found:
            p = listpack_next(p)
            at += 1
        return at

    def equals(self, int64_t index, bytes value not None) -> bool:
        return listpack_equals(self.at(index), PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))

    def size_of(self, value) -> int:
        """The bytes that an element would take."""
        if isinstance(value, int):
            return listpack_integer_bytes(value)
        return listpack_string_bytes(PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))

    def fits(self, size_t more) -> bool:
        return listpack_fits(self.pack, more)

    def check(self) -> None:
        """Raise AssertionError if the bytes are no listpack, or memory is counted wrongly. O(n)"""
        cdef uint64_t count = 0
        cdef size_t usable = malloc_usable_size(self.pack)
        if not listpack_validate(<uint8_t *>self.pack, self.pack.bytes, True, &count):
            raise AssertionError("not a listpack")
        if count != listpack_length(self.pack):
            raise AssertionError("the length is wrong")
        if self.total != listpack_footprint(self.pack) or self.pool.bytes != self.total:
            raise AssertionError("its memory is counted wrongly")
        if usable - self.pack.bytes > 64 + self.pack.bytes // 8:
            raise AssertionError("memory is wasted")


cdef class QuicklistProbe:
    """A quicklist for the tests; elements are bytes."""

    cdef Quicklist *list
    cdef Pool pool
    cdef uint64_t total
    cdef ListRules rules

    def __cinit__(self, int32_t fill=LIST_FILL_DEFAULT, uint32_t compress_depth=0,
                  uint64_t plain_bytes_min=PLAIN_BYTES_MIN):
        self.pool.total = &self.total
        self.rules.fill = fill
        self.rules.compress_depth = compress_depth
        self.rules.plain_bytes_min = plain_bytes_min
        self.list = quicklist_new(&self.pool, &self.rules)

    def __dealloc__(self):
        quicklist_free(&self.pool, self.list)

    cdef bytes text(self, const Element *element):
        cdef char scratch[24]
        cdef size_t n
        cdef const char *data = element_text(element, scratch, &n)
        return PyBytes_FromStringAndSize(data, n)

    cdef bytes here(self, const ListCursor *cursor):
        cdef Element element
        cursor_get(cursor, &element)
        return self.text(&element)

    cdef int seek(self, int64_t index, ListCursor *cursor) except -1:
        if not quicklist_seek(&self.pool, self.list, index, cursor):
            raise IndexError(index)
        return 0

    @property
    def plain_bytes_min(self) -> int:
        return self.rules.plain_bytes_min

    @plain_bytes_min.setter
    def plain_bytes_min(self, uint64_t value):
        self.rules.plain_bytes_min = value

    @property
    def used_memory(self) -> int:
        return self.total

    def __len__(self) -> int:
        return self.list.count

    def __getitem__(self, int64_t index) -> bytes:
        cdef ListCursor cursor
        self.seek(index, &cursor)
        value = self.here(&cursor)
        cursor_close(&cursor)
        return value

    def elements(self, int64_t index=0, bint backwards=False) -> list[bytes]:
        """All from an index on, in either direction."""
        cdef ListCursor cursor
        cdef list found = []
        cdef bint more = quicklist_seek(&self.pool, self.list, index, &cursor)
        while more:
            found.append(self.here(&cursor))
            more = cursor_previous(&cursor) if backwards else cursor_next(&cursor)
        return found

    def push(self, bytes value not None, bint at_tail=True) -> None:
        quicklist_push(&self.pool, self.list, &self.rules, PyBytes_AS_STRING(value),
                       PyBytes_GET_SIZE(value), at_tail)

    def pop(self, bint at_tail=True) -> bytes:
        cdef Element element
        if self.list.count == 0:
            raise IndexError("empty")
        quicklist_peek(self.list, at_tail, &element)
        value = self.text(&element)
        quicklist_pop(&self.pool, self.list, at_tail)
        return value

    def rotate(self) -> None:
        if self.list.count:
            self.push(self.pop(), False)

    def insert(self, int64_t index, bytes value not None, bint behind=False) -> None:
        cdef ListCursor cursor
        self.seek(index, &cursor)
        cursor_insert(&cursor, &self.rules, behind, PyBytes_AS_STRING(value),
                      PyBytes_GET_SIZE(value))

    def replace(self, int64_t index, bytes value not None) -> None:
        cdef ListCursor cursor
        self.seek(index, &cursor)
        cursor_replace(&cursor, &self.rules, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))

    def remove(self, bytes value not None, uint64_t count, bint backwards=False) -> int:
        """Delete up to `count` equal elements, from either end; returns how many went."""
        cdef ListCursor cursor
        cdef bint more = quicklist_seek(&self.pool, self.list, -1 if backwards else 0, &cursor)
        cdef uint64_t removed = 0
        while more and removed < count:
            if cursor_equals(&cursor, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value)):
                removed += 1
                more = cursor_delete(&cursor, backwards)
            else:
                more = cursor_previous(&cursor) if backwards else cursor_next(&cursor)
        cursor_close(&cursor)
        return removed

    def delete_range(self, int64_t index, uint64_t count) -> int:
        return quicklist_delete_range(&self.pool, self.list, index, count)

    def copy(self) -> QuicklistProbe:
        cdef QuicklistProbe other = QuicklistProbe(
            self.rules.fill, self.rules.compress_depth, self.rules.plain_bytes_min)
        quicklist_free(&other.pool, other.list)
        other.list = quicklist_copy(&other.pool, self.list)
        return other

    def nodes(self) -> list[tuple[bool, bool, int, bytes]]:
        """(plain, compressed, count, its data uncompressed) of each node."""
        cdef list found = []
        cdef QuicklistNode *node = self.list.head
        cdef void *opened
        cdef void *data
        while node != NULL:
            data = node_data(&self.pool, node, &opened)
            found.append((node.plain != 0, node.compressed != 0, node.count,
                          PyBytes_FromStringAndSize(<const char *>data, node.bytes)))
            pool_free(&self.pool, opened)
            node = node.next
        return found

    def check(self) -> None:
        """Raise AssertionError if an invariant is broken. O(n)"""
        check_quicklist(<size_t>self.list)
        assert self.total == quicklist_footprint(self.list), "the pool is wrong"
