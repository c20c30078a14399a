"""/proc/PID/stat may be short, as under qemu-user, or missing."""

import io
import os

import pytest

from actors.system import proc_stat
from actors.system.proc_stat import Field, read_stat


def test_the_fields_have_the_numbers_of_the_manual():
    start, end = read_stat(Field.ENV_START, Field.ENV_END, pid=os.getpid())
    with open("/proc/self/environ", "rb") as file:
        assert end - start == len(file.read())


@pytest.mark.parametrize(("count", "expected"), [(52, [22, 47]), (47, [22, 47]), (44, [22, 0])])
def test_a_field_that_is_not_there_is_zero(monkeypatch, count, expected):
    text = b"1 (a) b) R " + b" ".join(b"%d" % number for number in range(4, count + 1)) + b"\n"
    monkeypatch.setattr(proc_stat, "open", lambda *_: io.BytesIO(text), raising=False)
    assert read_stat(Field.START_TIME, Field.START_BRK) == expected


def test_a_process_that_has_exited_has_only_zeros():
    assert read_stat(Field.START_TIME, pid=2**30) == [0]
