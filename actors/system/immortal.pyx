"""Makes the imported code immortal (PEP 683), so that forked children keep sharing its pages.

Using a mortal object writes to its reference count, which gives the process its own copy of the
page. An immortal object is never freed or finalized, so only code, constants and namespaces
qualify. What a namespace holds can still be replaced and freed.
"""

import gc
import types
from enum import Enum

from cpython.ref cimport PyObject
from libc.stdlib cimport free, malloc

cdef extern from *:
    """
    /* The function is private, so check each new Python version before adding it here. */
    #if PY_MINOR_VERSION == 14 && !defined(Py_GIL_DISABLED)
    PyAPI_FUNC(void) _Py_SetImmortal(PyObject *);
    #else
    #define _Py_SetImmortal(object) ((void)0)
    #endif
    """
    void set_immortal "_Py_SetImmortal"(PyObject *)
    bint PyUnstable_IsImmortal(PyObject *)

cdef extern from "malloc.h":
    int malloc_trim(size_t)

cdef extern from "unistd.h":
    void *sbrk(long)
    int getpagesize()

cdef enum:
    HOLE_BYTES_MIN = 32
    HOLE_BYTES_MAX = 64 << 10
    FILLED_BYTES_MAX = 16 << 20     # in case that malloc is not glibc's

cdef tuple LASTING = (
    str, bytes, int, float, tuple, frozenset, type, dict, types.ModuleType, types.CellType,
    types.CodeType, types.FunctionType, types.BuiltinFunctionType, type(lambda: None),
    property, staticmethod, classmethod, types.MethodDescriptorType, types.MemberDescriptorType,
    types.GetSetDescriptorType, types.WrapperDescriptorType,
)


cdef int keep(one, set kinds) except -1:
    if PyUnstable_IsImmortal(<PyObject *>one) or type(one) not in kinds:
        return 0
    set_immortal(<PyObject *>one)
    is_code = type(one) is types.CodeType       # the collector does not look into code
    for part in (one.co_consts, one.co_names) if is_code else gc.get_referents(one):
        keep(part, kinds)
    return 0


cdef void fill_holes() noexcept:
    """Take the heap's free chunks for good, or the children would allocate in the shared pages."""
    cdef size_t size = HOLE_BYTES_MAX, filled = 0
    malloc_trim(0)
    cdef char *top = <char *>sbrk(0) - 2 * getpagesize()    # trimming leaves at most that free
    cdef char *chunk
    while size >= HOLE_BYTES_MIN and filled < FILLED_BYTES_MAX:
        chunk = <char *>malloc(size - sizeof(size_t))
        filled += size
        if chunk >= top:
            free(chunk)
            size //= 2


def immortalize(*constant_types) -> None:
    """Make the existing code and constants immortal, also the instances of `constant_types`.

    Call it once, after the imports and before the first fork.
    """
    gc.collect()
    cdef list objects = gc.get_objects()
    cdef set kinds = {*LASTING, *constant_types}
    kinds |= {one for one in objects if isinstance(one, type) and issubclass(one, (type, Enum))}
    for one in objects:
        if type(one) in kinds:
            keep(one, kinds)
        else:
            for part in gc.get_referents(one):
                keep(part, kinds)
    objects.clear()
    fill_holes()
