"""See text.pxd."""

from protocol.errors import CommandError
from shards.modules.json import errors, limits

cimport cython
from libc.math cimport fabs, signbit
from libc.stdint cimport uint8_t, uint64_t
from libc.string cimport memcpy

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native cimport likely, load64
from shards.modules.json.node cimport (
    KIND_ARRAY, KIND_DOUBLE, KIND_FALSE, KIND_INTEGER, KIND_STRING, KIND_TRUE, KIND_UNSIGNED, Node,
    node_name, node_next, node_read,
)

cdef enum:
    DIGITS_MAX = 20
    SCALE = 1000000             # doubles with up to six decimals are written without the library

cdef uint64_t ONES = 0x0101010101010101
cdef object dumps = None


@cython.final
cdef class Layout:
    def __init__(self, bytes indent not None, bytes newline not None, bytes space not None):
        self.indent = indent
        self.newline = newline
        self.space = space


cdef int check_reply_size(size_t size) except -1:
    if size > <size_t>limits.REPLY_BYTES_MAX:
        raise CommandError(errors.REPLY_TOO_LARGE)
    return 0


cdef inline void write_char(Buffer *out, char c) noexcept nogil:
    buffer_reserve(out, 1)[0] = c
    out.used += 1


cdef inline bint needs_escape(uint64_t word) noexcept nogil:
    """Whether one of eight bytes is a control character, a quote or a backslash."""
    cdef uint64_t quote = word ^ ONES * 0x22, backslash = word ^ ONES * 0x5C
    return ((word - ONES * 0x20) | (quote - ONES) | (backslash - ONES)) & ~word & ONES * 0x80 != 0


cdef inline size_t plain_prefix(const char *text, size_t length) noexcept nogil:
    cdef size_t at = 0
    while at + 8 <= length and not needs_escape(load64(text + at)):
        at += 8
    while at < length and <uint8_t>text[at] >= 0x20 and text[at] != c'"' and text[at] != c"\\":
        at += 1
    return at


cdef void write_escape(Buffer *out, uint8_t c) noexcept nogil:
    cdef const char *letters = "uuuuuuuubtnufruuuuuuuuuuuuuuuuuu"
    cdef const char *hex_digits = "0123456789abcdef"
    write_char(out, c"\\")
    write_char(out, letters[c] if c < 0x20 else c)
    if c < 0x20 and letters[c] == c"u":
        buffer_append(out, b"00", 2)
        write_char(out, hex_digits[c >> 4])
        write_char(out, hex_digits[c & 15])


cdef void write_string(Buffer *out, const char *text, size_t length) noexcept nogil:
    cdef size_t plain
    write_char(out, c'"')
    while True:
        plain = plain_prefix(text, length)
        buffer_append(out, text, plain)
        if likely(plain == length):
            break
        write_escape(out, text[plain])
        text += plain + 1
        length -= plain + 1
    write_char(out, c'"')


cdef inline void write_unsigned(Buffer *out, uint64_t number) noexcept nogil:
    cdef char digits[2 * DIGITS_MAX]
    cdef size_t at = DIGITS_MAX
    while True:
        at -= 1
        digits[at] = c"0" + number % 10
        number //= 10
        if number == 0:
            break
    memcpy(buffer_reserve(out, DIGITS_MAX), digits + at, DIGITS_MAX)
    out.used += DIGITS_MAX - at


cdef bint write_short_double(Buffer *out, double number) noexcept nogil:
    """A decimal of up to 15 digits that converts back to the number is its shortest form."""
    cdef double magnitude = fabs(number)
    if magnitude >= 1e9 or 0 < magnitude < 1e-5:
        return False
    cdef uint64_t scaled = <uint64_t>(magnitude * <double>SCALE + 0.5)
    if <double>scaled / <double>SCALE != magnitude:
        return False
    if signbit(number):
        write_char(out, c"-")
    write_unsigned(out, scaled // SCALE)
    cdef size_t point = out.used
    write_unsigned(out, SCALE + scaled % SCALE)
    out.data[point] = c"."
    while out.used > point + 2 and out.data[out.used - 1] == c"0":
        out.used -= 1
    return True


cdef int write_double(Buffer *out, double number) except -1:
    global dumps
    cdef char c
    if write_short_double(out, number):
        return 0
    if dumps is None:
        from orjson import dumps
    for c in <bytes>dumps(number):
        if c != c"+":           # some versions of orjson sign a positive exponent
            write_char(out, c)
    return 0


cdef int write_item(Buffer *out, const Item *item) except -1:
    if item.kind == KIND_STRING:
        write_string(out, item.text, item.length)
    elif item.kind == KIND_INTEGER and item.integer < 0:
        write_char(out, c"-")
        write_unsigned(out, -<uint64_t>item.integer)
    elif item.kind == KIND_INTEGER or item.kind == KIND_UNSIGNED:
        write_unsigned(out, <uint64_t>item.integer)
    elif item.kind == KIND_DOUBLE:
        write_double(out, item.number)
    elif item.kind >= KIND_ARRAY:
        write_node(out, item.node, None, 0)
    elif item.kind == KIND_TRUE:
        buffer_append(out, b"true", 4)
    elif item.kind == KIND_FALSE:
        buffer_append(out, b"false", 5)
    else:
        buffer_append(out, b"null", 4)
    return 0


cdef int write_node(Buffer *out, const Node *node, Layout layout, uint32_t depth) except -1:
    cdef uint32_t i, slot = node.first
    cdef const char *name
    cdef size_t length
    cdef Item item
    write_char(out, c"{" if node.is_object else c"[")
    for i in range(node.count):
        if i:
            write_char(out, c",")
        if layout is not None:
            write_break(out, layout, depth + 1)
        if node.is_object:
            name = node_name(node, slot, &length)
            write_string(out, name, length)
            write_char(out, c":")
            if layout is not None:
                buffer_append(out, <const char *>layout.space, len(layout.space))
        node_read(node, slot, &item)
        if layout is None:
            write_item(out, &item)
        else:
            write_formatted(out, &item, layout, depth + 1)
        slot = node_next(node, slot)
    if layout is not None and node.count:
        write_break(out, layout, depth)
    write_char(out, c"}" if node.is_object else c"]")
    return 0


cdef int write_formatted(Buffer *out, const Item *item, Layout layout, uint32_t depth) except -1:
    if item.kind >= KIND_ARRAY:
        write_node(out, item.node, layout, depth)
    else:
        write_item(out, item)
    return check_reply_size(out.used)


cdef int write_break(Buffer *out, Layout layout, uint32_t depth) except -1:
    if layout is None:
        return 0
    check_reply_size(out.used + len(layout.newline) + <size_t>depth * len(layout.indent))
    buffer_append(out, <const char *>layout.newline, len(layout.newline))
    for _ in range(depth):
        buffer_append(out, <const char *>layout.indent, len(layout.indent))
    return 0


def format_numbers(list numbers not None):
    cdef Buffer out = Buffer(NULL, 0, 0)
    try:
        for number in numbers:
            if out.used:
                write_char(&out, c",")
            if type(number) is float:
                write_double(&out, number)
            else:
                digits = b"null" if number is None else b"%d" % number
                buffer_append(&out, <const char *>digits, len(digits))
        return out.data[:out.used]
    finally:
        buffer_free(&out)
