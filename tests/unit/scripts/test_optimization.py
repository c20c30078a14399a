"""Tests which C functions in real Cython output are compiled at a lower optimization level."""

import re

import pytest

from scripts import extensions, optimization

pytestmark = pytest.mark.long

SOURCE = """
ADVICE = "call Py_INCREF(value) first"

cdef int total(const int *numbers, int count) noexcept:
    cdef int i, result = 0
    for i in range(count):
        result += numbers[i]
    return result

cdef object chained(value):
    return value.first.second.third.fourth.fifth + value.other

def called(value):
    cdef int number = chained(value)
    return total(&number, 1) + value.first.second
"""


def test_cdef_functions_keep_the_full_level(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    extensions.translate("one", {"one.pyx": SOURCE}, {"language_level": 3})
    annotated = optimization.annotate((tmp_path / "one.c").read_text())

    def levels(name):
        return re.findall(
            rf"^(?:SHARDIS_(\w+) )?static [\w *]*\b{name}\([^;{{]*\{{", annotated, re.M
        )

    assert levels("__pyx_f_3one_total") == [""]
    assert levels("__pyx_f_3one_chained") == [""]
    assert levels("__pyx_pf_3one_called") == ["GLUE"]
    assert levels("__pyx_pw_3one_1called") == ["GLUE"]
    assert set(levels("__Pyx_AddTraceback")) == {"COLD"}
    assert set(levels("__Pyx_PyNumber_Long")) == {"OUTLINED"}
    assert set(levels("__Pyx_PyObject_GetAttrStr")) == {""}
    assert levels("__pyx_pymod_exec_one") == ["COLD"]
    assert re.search(r"_error:;\n +Py_DecRef\(", annotated)
    assert "call Py_INCREF(value) first" in annotated
    assert "call Py_IncRef" not in annotated
