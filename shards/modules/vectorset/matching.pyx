"""Runs a compiled FILTER expression; see matching.pxd.

An attribute is any text. It is read as JSON only as far as the wanted field.
"""

from libc.math cimport fmod, pow
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport qsort, strtod
from libc.string cimport memchr, memcmp, memcpy, memset, strlen

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from shards.memory.siphash cimport siphash13
from shards.modules.vectorset.elements cimport Bytes, Element, attribute_of

cdef extern from "<string.h>":
    void *memmem(const void *, size_t, const void *, size_t) noexcept nogil

cdef enum:                      # filters.Op
    NULL_VALUE
    NUMBER
    STRING
    LIST
    FIELD
    NOT
    POWER
    MULTIPLY
    DIVIDE
    REMAINDER
    ADD
    SUBTRACT
    GREATER
    AT_LEAST
    LESS
    AT_MOST
    EQUAL
    UNEQUAL
    IN
    AND
    OR
    ARRAY                       # only as a value: a JSON array, as its text

cdef enum:
    NUMBER_BYTES_MAX = 255
    EXACT_DIGITS_MAX = 15
    ARRAY_DEPTH_MAX = 64
    SEARCHED_BYTES_MAX = 256    # a longer list is indexed

cdef enum Aspect:               # by which a member of a list can equal a value
    TEXT_OF_STRING
    NUMBER_OF_STRING
    NUMBER_ITSELF

cdef packed struct Instruction:     # filters.INSTRUCTION
    uint8_t op
    uint32_t length
    double number

cdef struct Value:
    uint8_t kind
    double number
    Bytes text

cdef struct Member:
    uint64_t hash               # of its list and of one Aspect
    const char *instruction


cdef void filter_init(Filter *filter, Bytes program, size_t depth) noexcept nogil:
    memset(filter, 0, sizeof(Filter))
    filter.program = program
    buffer_reserve(&filter.stack, depth * sizeof(Value))
    index_lists(filter)


cdef void filter_free(Filter *filter) noexcept nogil:
    buffer_free(&filter.stack)
    buffer_free(&filter.left)
    buffer_free(&filter.right)
    buffer_free(&filter.members)


# Reading. Each function consumes the front of `rest`.

cdef inline void skip(Bytes *rest, size_t n) noexcept nogil:
    rest.data += n
    rest.length -= n


cdef inline char peek(Bytes *rest) noexcept nogil:
    """The next character after any white space; 0 at the end."""
    while rest.length and (rest.data[0] == c" " or c"\t" <= rest.data[0] <= c"\r"):
        skip(rest, 1)
    return rest.data[0] if rest.length else 0


cdef inline bint take(Bytes *rest, char wanted) noexcept nogil:
    if peek(rest) != wanted:
        return False
    skip(rest, 1)
    return True


cdef bint take_word(Bytes *rest, const char *word) noexcept nogil:
    cdef size_t n = strlen(word)
    if rest.length < n or memcmp(rest.data, word, n):
        return False
    skip(rest, n)
    return True


cdef bint take_string(Bytes *rest, Bytes *text) noexcept nogil:
    cdef size_t n = 0
    if not take(rest, c'"'):
        return False
    while n < rest.length and rest.data[n] != c'"':
        n += 2 if rest.data[n] == c"\\" else 1
    if n >= rest.length:
        return False
    text[0] = Bytes(rest.data, n)
    skip(rest, n + 1)
    return True


cdef Bytes take_numeral(Bytes *rest) noexcept nogil:
    cdef Bytes text = Bytes(rest.data, 0)
    while text.length < rest.length and text.data[text.length] in b"0123456789+-.eE":
        text.length += 1
    skip(rest, text.length)
    return text


cdef bint parse_number(Bytes text, double *number) noexcept nogil:
    cdef char copy[NUMBER_BYTES_MAX + 1]
    cdef char *end
    cdef int64_t whole = 0
    cdef size_t i = 0
    while i < min(text.length, <size_t>EXACT_DIGITS_MAX) and c"0" <= text.data[i] <= c"9":
        whole = whole * 10 + text.data[i] - c"0"
        i += 1
    number[0] = whole
    if i == text.length or text.length > NUMBER_BYTES_MAX:
        return 0 < i == text.length
    memcpy(copy, text.data, text.length)
    copy[text.length] = 0
    number[0] = strtod(copy, &end)
    return end[0] == 0


cdef bint skip_value(Bytes *rest) noexcept nogil:
    cdef char opening = peek(rest)
    cdef size_t depth = 0
    cdef Bytes text
    if opening == c'"':
        return take_string(rest, &text)
    if opening not in b"[{":
        return (take_numeral(rest).length or take_word(rest, b"true") or take_word(rest, b"false")
                or take_word(rest, b"null"))
    while rest.length:
        if rest.data[0] == c'"':
            if not take_string(rest, &text):
                return False
            continue
        depth += (rest.data[0] == opening) - (rest.data[0] == opening + 2)      # ] or }
        skip(rest, 1)
        if depth == 0:
            return True
    return False


cdef bint take_array(Bytes *rest, Value *value, int depth) noexcept nogil:
    cdef Value member
    skip(rest, 1)
    value.kind, value.text = ARRAY, rest[0]
    if take(rest, c"]"):
        return True
    while take_value(rest, &member, depth + 1):
        if not take(rest, c","):
            return take(rest, c"]")
    return False


cdef bint take_value(Bytes *rest, Value *value, int depth) noexcept nogil:
    """False for invalid text, an object, or an array that contains one."""
    cdef char first = peek(rest)
    value.kind, value.number = NUMBER, first == c"t"
    if first == c'"':
        value.kind = STRING
        return take_string(rest, &value.text)
    if first == c"[":
        return depth < ARRAY_DEPTH_MAX and take_array(rest, value, depth)
    if first in b"0123456789+-":
        return parse_number(take_numeral(rest), &value.number)
    if take_word(rest, b"null"):
        value.kind = NULL_VALUE
    elif not (take_word(rest, b"true") or take_word(rest, b"false")):
        return False
    return rest.length == 0 or rest.data[0] in b",]} \t\n\v\f\r"


cdef bint find_field(Bytes rest, Bytes wanted, Value *value) noexcept nogil:
    cdef Bytes name
    if not take(&rest, c"{"):
        return False
    while take_string(&rest, &name) and take(&rest, c":"):
        if name.length == wanted.length and not memcmp(name.data, wanted.data, name.length):
            return take_value(&rest, value, 0)
        if not (skip_value(&rest) and take(&rest, c",")):
            break
    return False


cdef inline void take_instruction(Bytes *rest, Value *value) noexcept nogil:
    cdef const Instruction *instruction = <const Instruction *>rest.data
    value.kind, value.number = instruction.op, instruction.number
    value.text = Bytes(rest.data + sizeof(Instruction), instruction.length)
    skip(rest, sizeof(Instruction) + instruction.length)


# Strings

cdef int take_code_unit(Bytes *rest) noexcept nogil:
    """The value of a \\uXXXX escape, or -1."""
    cdef int digit, unit = 0
    cdef size_t i
    if rest.length < 6 or memcmp(rest.data, b"\\u", 2):
        return -1
    for i in range(2, 6):
        digit = rest.data[i]
        if c"0" <= digit <= c"9":
            unit = unit * 16 + digit - c"0"
        elif c"a" <= digit | 32 <= c"f":
            unit = unit * 16 + (digit | 32) - c"a" + 10
        else:
            return -1
    skip(rest, 6)
    return unit


cdef void append_utf8(Buffer *out, uint32_t point) noexcept nogil:
    cdef int more = (point >= 0x80) + (point >= 0x800) + (point >= 0x10000)
    cdef uint8_t byte = 0xFF80 >> more | point >> 6 * more if more else point
    buffer_append(out, &byte, 1)
    while more:
        more -= 1
        byte = 0x80 | point >> 6 * more & 0x3F
        buffer_append(out, &byte, 1)


cdef Bytes unescaped(Bytes rest, Buffer *out) noexcept nogil:
    """The characters of a string. Its scanner has made sure that no escape is cut off."""
    cdef const char *letters = b"nrtbf"
    cdef const char *controls = b"\n\r\t\b\f"
    cdef const char *found
    cdef Bytes ahead
    cdef int point, low
    if memchr(rest.data, c"\\", rest.length) == NULL:
        return rest
    out.used = 0
    while rest.length:
        point = take_code_unit(&rest)
        if point >> 10 == 0xD800 >> 10:
            ahead = rest
            low = take_code_unit(&ahead)
            if low >> 10 == 0xDC00 >> 10:
                point, rest = 0x10000 + ((point & 0x3FF) << 10 | low & 0x3FF), ahead
        if point >= 0:
            append_utf8(out, point)
            continue
        found = NULL
        if rest.data[0] == c"\\":
            skip(&rest, 1)
            found = <const char *>memchr(letters, rest.data[0], 5)
        buffer_append(out, rest.data if found == NULL else controls + (found - letters), 1)
        skip(&rest, 1)
    return Bytes(out.data, out.used)


# Operations

cdef double as_number(Filter *filter, const Value *value) noexcept nogil:
    cdef double number = value.number
    if value.kind == NUMBER or (
            value.kind == STRING and parse_number(unescaped(value.text, &filter.left), &number)):
        return number
    return 0


cdef bint is_true(const Value *value) noexcept nogil:
    if value.kind == NUMBER:
        return value.number != 0
    return value.text.length > 0 if value.kind == STRING else value.kind != NULL_VALUE


cdef bint are_equal(Filter *filter, const Value *a, const Value *b) noexcept nogil:
    cdef Bytes left, right
    if a.kind == STRING and b.kind == STRING:
        left, right = unescaped(a.text, &filter.left), unescaped(b.text, &filter.right)
        return left.length == right.length and not memcmp(left.data, right.data, left.length)
    if a.kind == NULL_VALUE or b.kind == NULL_VALUE:
        return a.kind == b.kind
    return as_number(filter, a) == as_number(filter, b)


cdef uint64_t hash_of(Filter *filter, Bytes list, const Value *value, Aspect aspect) noexcept nogil:
    cdef uint64_t seed[2]
    cdef Bytes text
    cdef double number
    seed[0], seed[1] = <size_t>list.data, <uint64_t>aspect
    if aspect == TEXT_OF_STRING:
        text = unescaped(value.text, &filter.left)
        return siphash13(seed, text.data, text.length)
    number = as_number(filter, value) or 0.0    # -0 equals 0
    return siphash13(seed, <const char *>&number, sizeof(number))


cdef void add_member(Filter *filter, Bytes list, const Value *value, Aspect aspect) noexcept nogil:
    cdef Member member = Member(
        hash_of(filter, list, value, aspect), value.text.data - sizeof(Instruction))
    buffer_append(&filter.members, &member, sizeof(member))


cdef int compare_members(const void *a, const void *b) noexcept nogil:
    cdef uint64_t left = (<const Member *>a).hash, right = (<const Member *>b).hash
    return (left > right) - (left < right)


cdef void index_lists(Filter *filter) noexcept nogil:
    """Index the long lists, which would otherwise be searched for every element. O(n log n)"""
    cdef Bytes rest, program = filter.program
    cdef Value step, member
    while program.length:
        take_instruction(&program, &step)
        rest = step.text
        while step.kind == LIST and step.text.length > SEARCHED_BYTES_MAX and rest.length:
            take_instruction(&rest, &member)
            if member.kind == STRING:
                add_member(filter, step.text, &member, TEXT_OF_STRING)
                add_member(filter, step.text, &member, NUMBER_OF_STRING)
            else:
                add_member(filter, step.text, &member, NUMBER_ITSELF)
    if filter.members.used:
        qsort(filter.members.data, filter.members.used // sizeof(Member), sizeof(Member),
              compare_members)


cdef bint has_member(Filter *filter, Bytes list, const Value *value, Aspect aspect) noexcept nogil:
    cdef const Member *members = <const Member *>filter.members.data
    cdef uint64_t hash = hash_of(filter, list, value, aspect)
    cdef size_t count = filter.members.used // sizeof(Member), low = 0, high = count, middle
    cdef Bytes rest
    cdef Value member
    while low < high:
        middle = (low + high) // 2
        if members[middle].hash < hash:
            low = middle + 1
        else:
            high = middle
    while low < count and members[low].hash == hash:
        if list.data <= members[low].instruction < list.data + list.length:
            rest = Bytes(members[low].instruction, list.length)
            take_instruction(&rest, &member)
            if are_equal(filter, value, &member):
                return True
        low += 1
    return False


cdef bint is_in(Filter *filter, const Value *a, const Value *b) noexcept nogil:
    cdef Bytes part, rest = b.text
    cdef Value member
    if a.kind == STRING and b.kind == STRING:
        part, rest = unescaped(a.text, &filter.left), unescaped(rest, &filter.right)
        return memmem(rest.data, rest.length, part.data, part.length) != NULL
    if b.kind == LIST and rest.length > SEARCHED_BYTES_MAX:
        return a.kind != NULL_VALUE and (has_member(filter, rest, a, NUMBER_ITSELF) or has_member(
            filter, rest, a, TEXT_OF_STRING if a.kind == STRING else NUMBER_OF_STRING))
    while b.kind == LIST and rest.length:
        take_instruction(&rest, &member)
        if are_equal(filter, a, &member):
            return True
    while b.kind == ARRAY and take_value(&rest, &member, 0):
        if are_equal(filter, a, &member):
            return True
        take(&rest, c",")
    return False


cdef double apply(Filter *filter, uint8_t op, const Value *a, const Value *b) noexcept nogil:
    if op == EQUAL or op == UNEQUAL:
        return are_equal(filter, a, b) == (op == EQUAL)
    if op == IN:
        return is_in(filter, a, b)
    if op == AND:
        return is_true(a) and is_true(b)
    if op == OR:
        return is_true(a) or is_true(b)
    cdef double x = as_number(filter, a), y = as_number(filter, b)
    if op == POWER:
        return pow(x, y)
    if op == MULTIPLY:
        return x * y
    if op == DIVIDE:
        return x / y
    if op == REMAINDER:
        return fmod(x, y)
    if op == ADD:
        return x + y
    if op == SUBTRACT:
        return x - y
    if op == GREATER:
        return x > y
    if op == AT_LEAST:
        return x >= y
    return x < y if op == LESS else x <= y


cdef bint matches(Filter *filter, const Element *element) noexcept nogil:
    cdef Value *top = <Value *>filter.stack.data - 1
    cdef Bytes rest = filter.program
    cdef Value step
    if element.attribute == NULL:
        return False
    while rest.length:
        take_instruction(&rest, &step)
        if step.kind <= FIELD:
            top += 1
            top[0] = step
            if step.kind == FIELD and not find_field(attribute_of(element), step.text, top):
                return False
            continue
        if step.kind == NOT:
            top.number = not is_true(top)
        else:
            top -= 1
            top.number = apply(filter, step.kind, top, top + 1)
        top.kind = NUMBER
    return is_true(top)
