"""See values.pxd."""

from protocol.errors import CommandError
from shards.modules.json import errors, limits

from cpython.dict cimport PyDict_Next
from cpython.float cimport PyFloat_AS_DOUBLE
from cpython.list cimport PyList_GET_ITEM, PyList_GET_SIZE
from cpython.long cimport PyLong_AsLongLongAndOverflow, PyLong_AsUnsignedLongLongMask
from cpython.object cimport PyObject
from cpython.unicode cimport PyUnicode_DecodeUTF8
from libc.math cimport isfinite
from libc.stdint cimport int64_t
from libc.string cimport memcmp

from shards.modules.json.node cimport (
    KIND_ARRAY, KIND_DOUBLE, KIND_FALSE, KIND_INTEGER, KIND_NULL, KIND_OBJECT, KIND_STRING,
    KIND_TRUE, KIND_UNSIGNED, VALUE_BYTES, Node, item_heap_bytes, name_heap_bytes, node_append,
    node_find, node_name, node_new, node_next, node_read,
)
from shards.modules.json.outline cimport Outline

# Redis's words for the beginnings of orjson's messages.
COMPLAINTS = (
    (("Input is a zero-length", "input data is empty", "input length is 0", "unexpected end"),
     "EOF while parsing a value"),
    (("unexpected content after",), "trailing characters"),
    (("trailing comma",), "trailing comma"),
    (("depth limit", "recursion limit"), "recursion limit exceeded"),
    (("number is infinity",), "number out of range"),
    (("unexpected character", "invalid literal"), "expected value"),
)

cdef object library_loads = None


cdef object loads(const char *text, size_t length):
    global library_loads
    if library_loads is None:
        from orjson import loads as library_loads
    return library_loads(text[:length])


def parse(bytes text not None, bytes prefix=b""):
    if len(text) > limits.TEXT_BYTES_MAX:
        raise CommandError(errors.TOO_LARGE)
    try:
        value = loads(text, len(text))
    except ValueError as error:
        words = next((ours for theirs, ours in COMPLAINTS if error.msg.startswith(theirs)), None)
        message = f"{words or error.msg} at line {error.lineno} column {error.colno}"
        raise CommandError(prefix + message.encode(errors="replace")) from None
    if len(text) > 2 * limits.LOADED_DEPTH_MAX:
        try:
            measure(value)
        except ValueError:
            raise CommandError(errors.TOO_DEEP) from None
    return value


cdef inline int unpack(value, Item *item) except -1:
    """The item of a value, without a container's node."""
    cdef Py_ssize_t length
    cdef int overflow
    if type(value) is str:
        item.kind = KIND_STRING
        item.text = utf8(value, &length)
        item.length = length
    elif type(value) is int:
        item.kind = KIND_INTEGER
        item.integer = PyLong_AsLongLongAndOverflow(value, &overflow)
        if overflow:
            if value >> 64:
                raise ValueError("integer out of range")
            item.kind = KIND_UNSIGNED
            item.integer = <int64_t>PyLong_AsUnsignedLongLongMask(value)
    elif type(value) is float:
        item.kind = KIND_DOUBLE
        item.number = PyFloat_AS_DOUBLE(value)
        if not isfinite(item.number):
            raise ValueError("number is not finite")
    elif type(value) is dict:
        item.kind = KIND_OBJECT
    elif type(value) is list:
        item.kind = KIND_ARRAY
    elif value is None:
        item.kind = KIND_NULL
    elif value is True or value is False:
        item.kind = KIND_TRUE if value is True else KIND_FALSE
    else:
        raise ValueError(f"{type(value).__name__} is not a JSON type")
    return 0


cdef inline void add_child(Extent *whole, Extent part) noexcept:
    whole.size += part.size
    whole.depth = max(whole.depth, part.depth + 1)


cdef Extent measure_within(value, uint32_t depth_max) except *:
    cdef Extent extent = Extent(VALUE_BYTES, 1)
    cdef Py_ssize_t length
    cdef Item item
    if type(value) is Outline:
        return Extent((<Outline>value).size, (<Outline>value).depth)
    unpack(value, &item)
    if item.kind < KIND_ARRAY:
        return Extent(VALUE_BYTES + (item.length if item.kind == KIND_STRING else 0), 0)
    if depth_max == 0:
        raise ValueError("nested too deeply")
    if item.kind == KIND_ARRAY:
        for child in <list>value:
            add_child(&extent, measure_within(child, depth_max - 1))
        return extent
    for name, child in (<dict>value).items():
        if type(name) is not str:
            raise ValueError("a name is not a string")
        utf8(name, &length)
        extent.size += VALUE_BYTES + length
        add_child(&extent, measure_within(child, depth_max - 1))
    return extent


cdef Extent measure(value) except *:
    return measure_within(value, limits.LOADED_DEPTH_MAX)


cdef Extent build_array(Pool *pool, value, Item *array) noexcept:
    cdef Extent extent = Extent(VALUE_BYTES, 1)
    cdef Py_ssize_t i, count = PyList_GET_SIZE(value)
    cdef size_t heap = 0
    cdef Item item
    for i in range(count):
        unpack(<object>PyList_GET_ITEM(value, i), &item)
        heap += item_heap_bytes(&item)
    array.node = node_new(pool, False, count, heap)
    for i in range(count):
        add_child(&extent, build(pool, <object>PyList_GET_ITEM(value, i), &item))
        array.node = node_append(pool, array.node, NULL, 0, &item)
    return extent


cdef Extent build_object(Pool *pool, value, Item *result) noexcept:
    cdef Extent extent = Extent(VALUE_BYTES, 1)
    cdef Py_ssize_t length, position = 0
    cdef PyObject *name
    cdef PyObject *child
    cdef const char *text
    cdef size_t heap = 0
    cdef Item item
    while PyDict_Next(value, &position, &name, &child):
        utf8(<object>name, &length)
        unpack(<object>child, &item)
        heap += name_heap_bytes(length) + item_heap_bytes(&item)
    result.node = node_new(pool, True, len(<dict>value), heap)
    position = 0
    while PyDict_Next(value, &position, &name, &child):
        text = utf8(<object>name, &length)
        extent.size += VALUE_BYTES + length
        add_child(&extent, build(pool, <object>child, &item))
        result.node = node_append(pool, result.node, text, length, &item)
    return extent


cdef Extent build(Pool *pool, value, Item *item) noexcept:
    unpack(value, item)
    if item.kind == KIND_OBJECT:
        return build_object(pool, value, item)
    if item.kind == KIND_ARRAY:
        return build_array(pool, value, item)
    return Extent(VALUE_BYTES + (item.length if item.kind == KIND_STRING else 0), 0)


cdef list array_to_python(const Node *node):
    cdef list elements = []
    cdef uint32_t slot
    cdef Item item
    for slot in range(node.count):
        node_read(node, slot, &item)
        elements.append(to_python(&item))
    return elements


cdef dict object_to_python(const Node *node):
    cdef dict members = {}
    cdef uint32_t slot = node.first
    cdef const char *name
    cdef size_t length
    cdef Item item
    for _ in range(node.count):
        name = node_name(node, slot, &length)
        node_read(node, slot, &item)
        members[PyUnicode_DecodeUTF8(name, length, NULL)] = to_python(&item)
        slot = node_next(node, slot)
    return members


cdef object to_python(const Item *item):
    if item.kind == KIND_DOUBLE:
        return item.number
    if item.kind == KIND_STRING:
        return PyUnicode_DecodeUTF8(item.text, item.length, NULL)
    if item.kind == KIND_INTEGER:
        return item.integer
    if item.kind == KIND_UNSIGNED:
        return <uint64_t>item.integer
    if item.kind == KIND_ARRAY:
        return array_to_python(item.node)
    if item.kind == KIND_OBJECT:
        return object_to_python(item.node)
    return None if item.kind == KIND_NULL else item.kind == KIND_TRUE


cdef bint children_equal(const Node *node, value, bint exact) except -1:
    cdef Py_ssize_t length
    cdef const char *text
    cdef int64_t slot = -1
    cdef Item item
    if node.count != len(value):
        return False
    for child in value:
        if node.is_object:
            text = utf8(child, &length)
            slot = node_find(node, text, length)
            if slot < 0:
                return False
            child = value[child]
        else:
            slot += 1
        node_read(node, slot, &item)
        if not equals(&item, child, exact):
            return False
    return True


cdef bint equals(const Item *item, value, bint exact) except -1:
    cdef Item other
    unpack(value, &other)
    if item.kind != other.kind:
        return (not exact and KIND_INTEGER <= item.kind <= KIND_DOUBLE
                and KIND_INTEGER <= other.kind <= KIND_DOUBLE and to_python(item) == value)
    if item.kind == KIND_STRING:
        return item.length == other.length and memcmp(item.text, other.text, item.length) == 0
    if item.kind == KIND_DOUBLE:
        return item.number == other.number
    if item.kind >= KIND_ARRAY:
        return children_equal(item.node, value, exact)
    return item.kind <= KIND_TRUE or item.integer == other.integer
