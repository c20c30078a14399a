"""Lowers the optimization level of the generated functions that gain nothing from a high one.

Most of Cython's output calls the Python C API and handles its errors. That code spends its run time
inside the interpreter, but takes most of the compiler's. cdef functions, and others that work on C
values, keep the level of the command line. Slow-path helpers, and reference counting in cold code,
become calls instead of being inlined. A pattern that stops matching costs only build time.
"""

from __future__ import annotations

import re
from typing import Final

PREAMBLE: Final = """\
#if defined(__OPTIMIZE__) && !defined(__clang__)
#define SHARDIS_COLD inline __attribute__((cold, optimize("O0")))
#define SHARDIS_GLUE __attribute__((optimize("O1", "no-thread-jumps", "no-tree-dominator-opts", \
"no-tree-pta", "no-tree-dse", "no-dse", "no-tree-sink", "no-cprop-registers")))
#define SHARDIS_OUTLINED SHARDIS_GLUE __attribute__((noinline))
#pragma GCC diagnostic ignored "-Wattributes" /* outlined functions are still declared inline */
#else
#define SHARDIS_COLD
#define SHARDIS_GLUE
#define SHARDIS_OUTLINED
#endif
"""
"""SHARDIS_COLD includes `inline`, because GCC otherwise keeps unused static functions at -O0."""
DEFINITION: Final = re.compile(
    r"^static (?P<inline>CYTHON_INLINE )?[\w *]*?\b(?P<name>__[pP]yx_\w+)\([^;{]*\{\n"
    r"(?P<body>(?:(?!\}\n).*\n)*)\}\n",
    re.MULTILINE,
)
COLD: Final = re.compile(
    r"(?i)__pyx_+(?:pymod_|modinit_|init|copy_spec|check_|get_runtime|import|export|apiexport"
    r"|(?:lzss_)?decompress|[gs]etvtable|pycode_new|[a-z]+_?code_?object|cyfunction_init$"
    r"|addtraceback|writeunraisable|nonpylong|pynumber_longwrong|raise\w|verifycachedtype"
    r"|pyimport_addmodule)"
)
"""Cython's helpers that run during an import or after an error."""
NOT_WORTH_INLINING: Final = re.compile(
    r"__Pyx_(?:PyObject_FastCallDict|PyErr_\w*Matches|IterFinish|PyNumber_Long"
    r"|PyTuple_FromArray|PyObject_GetAttrStrNoError|Err(?:Restore|Fetch)InState)"
)
"""Cython's inline helpers that call into the interpreter or handle exceptions."""
CDEF: Final = re.compile(r"__pyx_(?:fuse_\w+?)?f_")
DEF_OR_GENERATOR: Final = re.compile(r"__pyx_(?:pf|gb)_")
ERROR_CLEANUP: Final = re.compile(r"_error:;\n(?: *__Pyx_XDECREF\(.*\n)+")
REFCOUNT: Final = re.compile(r"^( *)(?:__Pyx|Py)_X?(INC|DEC)REF\(", re.MULTILINE)
"""Anchored, so that it never matches inside a string constant."""
GLUE_STATEMENTS_PER_OBJECT_MAX: Final = 60


def annotate(source: str) -> str:
    """Return a C file of Cython's with an optimization level for each function."""
    source = ERROR_CLEANUP.sub(lambda match: _with_refcount_calls(match[0]), source)
    return PREAMBLE + DEFINITION.sub(_annotated, source)


def _annotated(function: re.Match[str]) -> str:
    text, name, body = function[0], function["name"], function["body"]
    if NOT_WORTH_INLINING.match(name) and function["inline"]:
        return "SHARDIS_OUTLINED " + text
    if function["inline"] or CDEF.match(name):
        return text
    if DEF_OR_GENERATOR.match(name):
        objects = body.count("__Pyx_GOTREF(")  # one for each result of the C API
        is_glue = body.count(";\n") < objects * GLUE_STATEMENTS_PER_OBJECT_MAX
        return "SHARDIS_GLUE " + text if is_glue else text
    if COLD.match(name):
        return "SHARDIS_COLD " + _with_refcount_calls(text)
    return "SHARDIS_GLUE " + text


def _with_refcount_calls(code: str) -> str:
    """Replace inline reference counting with calls into the interpreter."""
    return REFCOUNT.sub(lambda match: f"{match[1]}Py_{match[2].title()}Ref((PyObject *)", code)
