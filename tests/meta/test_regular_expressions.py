"""Checks that no regex has a lookaround inside a possessive or atomic group.

Early Python 3.11 releases mishandle such patterns.
"""

from __future__ import annotations

import ast
import re
from re import _constants, _parser

from tests.support.servers import ROOT

PACKAGES = [path.parent for path in ROOT.glob("*/__init__.py") if path.parent.name != "tests"]
LOOKAROUND = re.compile(r"\(\?<?[=!]")
LITERAL = re.compile(r'''\b(?:rb|br|r)(""".*?"""|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*')''', re.DOTALL)


def is_affected(node, is_inside=False):
    if not isinstance(node, list | tuple | _parser.SubPattern) or not len(node):
        return False
    if is_inside and (node[0] is _constants.ASSERT or node[0] is _constants.ASSERT_NOT):
        return True
    is_inside |= node[0] is _constants.POSSESSIVE_REPEAT or node[0] is _constants.ATOMIC_GROUP
    return any(is_affected(child, is_inside) for child in node)


def literals(path):
    text = path.read_text()
    if not LOOKAROUND.search(text):
        return []
    if path.suffix == ".pyx":
        return LITERAL.findall(text)
    values = (node.value for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Constant))
    return [value.decode("latin-1") if isinstance(value, bytes) else str(value) for value in values]


def test_the_check_finds_only_nested_lookarounds():
    patterns = ("(?:a|b(?!c))*+", "(?>((?<=a)))", "a++(?!b*+)")
    assert [is_affected(_parser.parse(one)) for one in patterns] == [True, True, False]


def test_no_pattern_has_a_lookaround_in_a_possessive_or_atomic_group():
    paths = (path for one in PACKAGES for name in ("*.py", "*.pyx") for path in one.rglob(name))
    patterns = [text for path in paths for text in literals(path) if LOOKAROUND.search(text)]
    assert patterns
    assert [text for text in patterns if is_affected(_parser.parse(text))] == []
