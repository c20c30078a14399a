"""See selection.pxd. Matches come in document order, and a descent visits parents first."""

import operator

from protocol.errors import CommandError
from shards.modules.json import errors, limits, path
from shards.modules.json.patterns import compile_pattern

cimport cython
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.stdint cimport INT64_MAX, SIZE_MAX

from protocol.buffer cimport Buffer, buffer_free
from shards.modules.json.node cimport (
    KIND_ARRAY, KIND_STRING, VALUE_BYTES, Item, node_child, node_find, node_name, node_next,
    node_read, slot_footprint, slot_size,
)
from shards.modules.json.text cimport write_item
from shards.modules.json.values cimport equals, to_python, utf8

cdef enum:
    BYTES_PER_STEP = 64         # of names and strings that are hashed or compared
    STEPS_PER_INSTRUCTION = 4   # to compile a pattern

cdef size_t REPEATED_MATCHES_MAX = limits.REPEATED_MATCHES_MAX
cdef tuple TYPE_NAMES = (
    b"null", b"boolean", b"boolean", b"integer", b"integer", b"number", b"string", b"array",
    b"object")
cdef dict ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}

cdef object Wildcard = path.Wildcard, Descent = path.Descent, Slice = path.Slice
cdef object Union = path.Union, Query = path.Query, Comparison = path.Comparison
cdef object Not = path.Not, AnyOf = path.AnyOf, Filter = path.Filter, Clamped = path.Clamped


@cython.final
@cython.no_gc
@cython.freelist(64)
cdef class Match:
    """See selection.pyi."""

    def __init__(self):
        raise TypeError("matches come from a Document")

    @property
    def type(self):
        cdef Item item
        node_read(self.node, self.slot, &item)
        return TYPE_NAMES[<int>item.kind]

    @property
    def length(self):
        cdef Item item
        node_read(self.node, self.slot, &item)
        if item.kind >= KIND_ARRAY:
            return item.node.count
        return item.length if item.kind == KIND_STRING else 0

    @property
    def address(self):
        return address_of(self)

    def value(self):
        return value_of(self)

    def text(self):
        cdef Buffer out = Buffer(NULL, 0, 0)
        cdef Item item
        node_read(self.node, self.slot, &item)
        try:
            write_item(&out, &item)
            return out.data[:out.used]
        finally:
            buffer_free(&out)

    def size(self):
        return slot_size(self.node, self.slot)

    def memory(self):
        cdef Item item
        node_read(self.node, self.slot, &item)
        cdef size_t blocks = slot_footprint(self.node, self.slot)
        return VALUE_BYTES + (blocks or (item.length if item.kind == KIND_STRING else 0))

    def names(self):
        cdef const Node *node = node_child(self.node, self.slot)
        cdef list names = []
        cdef const char *name
        cdef size_t length
        if node == NULL or not node.is_object:
            return names
        cdef uint32_t slot = node.first
        for _ in range(node.count):
            name = node_name(node, slot, &length)
            names.append(name[:length])
            slot = node_next(node, slot)
        return names

    def child(self, part):
        cdef const Node *node = node_child(self.node, self.slot)
        cdef int64_t slot = -1 if node == NULL else slot_of(node, part)
        return None if slot < 0 else new_match(self, node, slot)

    def index(self, value, uint32_t start, uint32_t stop):
        cdef const Node *node = node_child(self.node, self.slot)
        cdef uint32_t slot
        cdef Item item
        for slot in range(start, 0 if node == NULL else min(stop, node.count)):
            node_read(node, slot, &item)
            if equals(&item, value, True):
                return slot
        return -1


cdef inline Match new_match(Match parent, const Node *node, uint32_t slot):
    cdef Match match = Match.__new__(Match)
    match.parent = parent
    match.node = node
    match.slot = slot
    return match


cdef object value_of(Match match):
    cdef Item item
    node_read(match.node, match.slot, &item)
    return to_python(&item)


cdef str name_at(const Node *node, uint32_t slot):
    cdef size_t length
    cdef const char *name = node_name(node, slot, &length)
    return PyUnicode_DecodeUTF8(name, length, NULL)


cdef tuple address_of(Match match):
    if match.parent is None:
        return ()
    if match.address_cache is None:
        part = name_at(match.node, match.slot) if match.node.is_object else match.slot
        match.address_cache = address_of(match.parent) + (part,)
    return match.address_cache


cdef int64_t slot_of(const Node *node, part) except -2:
    """The slot of a name or an index; -1 if there is none."""
    cdef Py_ssize_t length
    cdef const char *name
    cdef int64_t index
    if type(part) is str:
        name = utf8(part, &length)
        return node_find(node, name, length) if node.is_object else -1
    index = part
    if index < 0:
        index += node.count
    return index if 0 <= index < node.count and not node.is_object else -1


@cython.final
cdef class Selector:
    cdef Match root(self):
        return new_match(None, self.tree.top, 0)

    cdef list select(self, tuple steps):
        return follow(self, self.root(), steps)

    cdef int spend(self, int64_t steps) except -1:
        self.steps_left -= steps
        if self.steps_left < 0:
            raise CommandError(errors.PATH_TOO_COSTLY)
        return 0

    cdef int spend_on_addresses(self, list matches) except -1:
        """Each change looks its place up again from the root, and may record it for a rollback."""
        cdef size_t size, length
        cdef Match match
        for match in matches:
            size = 0
            while match.parent is not None:
                length = 0
                if match.node.is_object:
                    node_name(match.node, match.slot, &length)
                size += VALUE_BYTES + length
                match = match.parent
            self.spend(size // BYTES_PER_STEP)
        return 0

    cdef void lift_limits(self) noexcept:
        self.steps_left = INT64_MAX
        self.matches_max = SIZE_MAX


cdef Selector new_selector(const Tree *tree):
    cdef Selector selector = Selector.__new__(Selector)
    cdef int64_t per_value = limits.PATH_STEPS_PER_VALUE
    selector.tree = tree
    selector.steps_left = <int64_t>limits.PATH_STEPS_BASE + per_value * (tree.size // VALUE_BYTES)
    selector.matches_max = REPEATED_MATCHES_MAX + tree.size // VALUE_BYTES
    return selector


cdef inline int check_count(Selector selector, list matches) except -1:
    if <size_t>len(matches) > selector.matches_max:
        raise CommandError(errors.PATH_TOO_COSTLY)
    return 0


cdef list follow(Selector selector, Match start, tuple steps):
    cdef list matches = [start], found
    cdef Match match
    for step in steps:
        found = []
        for match in matches:
            apply(selector, match, step, found)
            check_count(selector, found)
        matches = found
        if not matches:
            break
    return matches


cdef int apply(Selector selector, Match match, step, list found) except -1:
    """Add what one step selects from a value."""
    cdef const Node *node = node_child(match.node, match.slot)
    cdef int64_t slot
    cdef Match child
    kind = type(step)
    selector.spend(1 + (len(<str>step) // BYTES_PER_STEP if kind is str else 0))
    if node == NULL:
        if kind is Filter and step.tests_scalars and holds(selector, match, step.condition):
            found.append(match)
        elif kind is Descent and step.has_scalars:
            found.append(match)
        return 0
    if kind is Clamped:
        step, kind = max(step.offset, -<int64_t>node.count), int
    if kind is str or kind is int:
        slot = slot_of(node, step)
        if slot >= 0:
            found.append(new_match(match, node, slot))
    elif kind is Descent:
        descend(selector, match, node, found, step.has_scalars)
    elif kind is Union:
        for part in step.selectors:
            apply(selector, match, part, found)
            check_count(selector, found)
    elif kind is Slice:
        indexes = range(0 if node.is_object else node.count)[slice(*step)]
        selector.spend(len(indexes))
        for slot in indexes:
            found.append(new_match(match, node, slot))
    elif kind is Wildcard or not (node.is_object and step.skips_members):
        condition = None if kind is Wildcard else step.condition
        selector.spend(node.count)
        slot = node.first
        for _ in range(node.count):
            child = new_match(match, node, slot)
            if condition is None or holds(selector, child, condition):
                found.append(child)
            slot = node_next(node, slot)
    return 0


cdef int descend(Selector selector, Match match, const Node *node, list found,
                 bint has_scalars) except -1:
    cdef uint32_t slot = node.first
    cdef const Node *child
    selector.spend(node.count)
    found.append(match)
    for _ in range(node.count):
        child = node_child(node, slot)
        if child != NULL:
            descend(selector, new_match(match, node, slot), child, found, has_scalars)
        elif has_scalars:
            found.append(new_match(match, node, slot))
        slot = node_next(node, slot)
    return 0


# Filters

cdef list query(Selector selector, Match current, operand):
    is_absolute, steps, needs_one_match = operand
    cdef list found = follow(selector, selector.root() if is_absolute else current, steps)
    return [] if needs_one_match and len(found) > 1 else found


cdef bint holds(Selector selector, Match current, condition) except -1:
    kind = type(condition)
    selector.spend(1)
    if kind is Comparison:
        symbol, left, right = condition
        return compare_all(selector, symbol, operands(selector, current, left),
                           operands(selector, current, right))
    if kind is Query:
        return len(query(selector, current, condition)) > 0
    if kind is Not:
        return not holds(selector, current, condition.condition)
    cdef bint deciding = kind is AnyOf
    for part in condition.conditions:
        if holds(selector, current, part) == deciding:
            return deciding
    return not deciding


cdef list operands(Selector selector, Match current, operand):
    """An operand's scalars as Python values, and its arrays and objects as matches."""
    cdef list found = []
    cdef Match match
    cdef Item item
    if type(operand) is not Query:
        return [operand]
    for match in query(selector, current, operand):
        node_read(match.node, match.slot, &item)
        if item.kind == KIND_STRING:
            selector.spend(item.length // BYTES_PER_STEP)
        found.append(match if item.kind >= KIND_ARRAY else to_python(&item))
    return found


cdef bint compare_all(Selector selector, str symbol, list lefts, list rights) except -1:
    if len(lefts) > 1 or len(rights) > 1:
        selector.spend(len(lefts) * len(rights))
    for left in lefts:
        for right in rights:
            if compare(selector, symbol, left, right):
                return True
    return False


cdef bint compare(Selector selector, str symbol, left, right) except -1:
    cdef bint is_comparable = type(left) is type(right) or (
        type(left) in (int, float) and type(right) in (int, float))
    if is_comparable and type(left) is str:
        selector.spend(len(<str>left) // BYTES_PER_STEP)
    if symbol == "==" or symbol == "!=":
        return (is_comparable and is_equal(selector, left, right)) == (symbol == "==")
    if not is_comparable or type(left) is Match:
        return False
    if symbol == "=~":
        return type(left) is str and search(selector, left, right)
    return ORDERS[symbol](left, right) if left is not None else len(symbol) == 2


cdef bint is_equal(Selector selector, left, right) except -1:
    cdef Item item
    if type(left) is not Match:
        return left == right
    if left.length != right.length:
        return False
    selector.spend(right.size() // VALUE_BYTES)
    node_read((<Match>left).node, (<Match>left).slot, &item)
    return equals(&item, value_of(right), False)


cdef bint search(Selector selector, str text, str pattern) except -1:
    if len(pattern) > limits.PATH_BYTES_MAX:
        raise CommandError(errors.PATH_TOO_LONG)
    if selector.patterns is None:
        selector.patterns = {}
    if pattern not in selector.patterns:
        compiled = compile_pattern(pattern)
        instructions = compiled.programsize if compiled else limits.REGEX_BYTES_MAX // VALUE_BYTES
        selector.spend(STEPS_PER_INSTRUCTION * instructions)
        selector.patterns[pattern] = compiled, instructions
    compiled, instructions = selector.patterns[pattern]
    if compiled is None:
        return False
    selector.spend(len(text) * (1 + instructions // BYTES_PER_STEP) // VALUE_BYTES)
    return compiled.search(text) is not None
