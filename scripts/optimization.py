"""Lowers the optimization level of the generated functions that gain nothing from a high one.

Most of Cython's output calls the Python C API and handles its errors. That code spends its run time
inside the interpreter, but takes most of the compiler's. cdef functions, and others that work on C
values, keep the level of the command line. A pattern that stops matching costs only build time.
"""

from __future__ import annotations

import re
from typing import Final

PREAMBLE: Final = """\
#if defined(__OPTIMIZE__) && !defined(__clang__)
#define SHARDIS_COLD inline __attribute__((cold, optimize("O0")))
#define SHARDIS_GLUE __attribute__((optimize("O1", "no-thread-jumps", "no-tree-dominator-opts", \
"no-tree-pta", "no-tree-dse", "no-dse", "no-tree-sink", "no-cprop-registers")))
#else
#define SHARDIS_COLD
#define SHARDIS_GLUE
#endif
"""
"""At -O0, GCC keeps an unused static function unless it is declared inline."""
DEFINITION: Final = re.compile(
    r"^static (?!CYTHON_INLINE)[\w *]*?\b(?P<name>__[pP]yx_\w+)\([^;{]*\{\n"
    r"(?P<body>(?:(?!\}\n).*\n)*)\}\n",
    re.MULTILINE,
)
COLD: Final = re.compile(
    r"(?i)__pyx_+(?:pymod_|modinit_|init|copy_spec|check_|get_runtime|import|export|apiexport"
    r"|(?:lzss_)?decompress|[gs]etvtable|pycode_new|[a-z]+_?code_?object|cyfunction_init$"
    r"|addtraceback|writeunraisable|nonpylong|pynumber_longwrong|raise\w)"
)
"""Cython's helpers that run during an import or after an error."""
CDEF: Final = re.compile(r"__pyx_(?:fuse_\w+?)?f_")
DEF_OR_GENERATOR: Final = re.compile(r"__pyx_(?:pf|gb)_")
ERROR_CLEANUP: Final = re.compile(r"_error:;\n(?: *__Pyx_XDECREF\(.*\n)+")
GLUE_STATEMENTS_PER_OBJECT_MAX: Final = 60


def annotate(source: str) -> str:
    """Return a C file of Cython's with an optimization level for each function."""
    source = ERROR_CLEANUP.sub(
        lambda match: match[0].replace("__Pyx_XDECREF(", "Py_DecRef((PyObject *)"), source
    )
    return PREAMBLE + DEFINITION.sub(lambda match: _attribute(match) + match[0], source)


def _attribute(function: re.Match[str]) -> str:
    name, body = function["name"], function["body"]
    if CDEF.match(name):
        return ""
    if DEF_OR_GENERATOR.match(name):
        objects = body.count("__Pyx_GOTREF(")  # one for each result of the C API
        is_glue = body.count(";\n") < objects * GLUE_STATEMENTS_PER_OBJECT_MAX
        return "SHARDIS_GLUE " if is_glue else ""
    return "SHARDIS_COLD " if COLD.match(name) else "SHARDIS_GLUE "
