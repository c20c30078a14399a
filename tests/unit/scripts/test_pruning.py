"""Tests scripts/pruning.py, which hides unused declarations from Cython.

An extension cimports .pxd files. Pruning keeps only the declarations in them that the extension
uses, directly or indirectly.
"""

from scripts.pruning import Pruner

SHARED = '''"""A docstring whose lines start like statements:
cdef int unused() is not declared here.
"""
from deep cimport (
    helper as renamed,  # a comment, with a comma
    spare,
)
from other cimport only_for_unused

cdef struct Pair:
    int first

cdef int (*hook)(int)

cdef inline int unused():
    return only_for_unused()

cdef inline int wanted(
    Pair n,
):
    return len("#") + renamed(n)  # not unused()

@cython.final
cdef class Unused:
    cdef Callback callback

ctypedef int (*Callback)(int)
'''


def test_unreachable_functions_and_types_go_and_line_numbers_stay(tmp_path):
    files = {
        "one.pyx": "from shared cimport wanted\n",
        "one.pxd": "cdef int exported()\n",
        "shared.pxd": SHARED,
        "deep.pxd": "cdef int spare()\ncdef int helper(int n)\n",
        "other.pxd": "cdef int only_for_unused()\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    expected = SHARED.splitlines()
    expected[3:8] = ["from deep cimport helper as renamed", "", "", "", ""]
    expected[12:16] = [""] * 4
    expected[22:] = [""] * 5
    assert Pruner(tmp_path).sources("one") == {
        "one.pyx": files["one.pyx"],
        "one.pxd": files["one.pxd"],
        "shared.pxd": "\n".join(expected) + "\n",
        "deep.pxd": "\ncdef int helper(int n)\n",
    }
