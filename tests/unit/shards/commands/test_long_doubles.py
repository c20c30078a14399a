"""INCRBYFLOAT parses, adds and formats C long doubles."""

import numpy as np
import pytest

from protocol.errors import NAN_OR_INFINITY, NOT_FLOAT
from tests.support.handlers import Handlers
from tests.support.resp_client import parse


def add(value: bytes | None, increment: bytes) -> bytes:
    shard = Handlers()
    if value is not None:
        shard.run("SET", "k", value)
    return shard.run("INCRBYFLOAT", "k", increment)


@pytest.mark.parametrize(
    ("value", "increment", "total"),
    [
        (None, b"5.0e3", b"5000"),
        (b"10.50", b"0.1", b"10.6"),
        (b"3", b"-5", b"-2"),
        (b"1", b"-1", b"0"),
        (b"-0.0000000000000000001", b"0", b"0"),  # never "-0"
        (b"0.1", b"0.2", b"0.3"),  # the sum of doubles would not be 0.3
        (b"9223372036854775807", b"1", b"9223372036854775808"),
        (b"1e4000", b"0", None),
        (b"0x10", b"0", b"16"),
    ],
)
def test_long_doubles_are_added_as_incrbyfloat_adds_them(
    value: bytes | None, increment: bytes, total: bytes | None
) -> None:
    result = parse(add(value, increment)).value
    if total is None:
        # The nearest long double has 64 significant bits on x86-64, and 113 on AArch64.
        assert 0 < abs(int(result) - 10**4000) <= 10**4000 >> np.finfo(np.longdouble).nmant
    else:
        assert result == total


@pytest.mark.parametrize("text", [b"", b" 1", b"1 ", b"abc", b"nan", b"1e5000", b"0" * 5120])
def test_what_is_no_float_is_refused_on_either_side(text: bytes) -> None:
    for value, increment in ((text, b"1"), (b"1", text)):
        assert add(value, increment) == b"-%b\r\n" % NOT_FLOAT


@pytest.mark.parametrize(
    ("value", "increment"), [(b"inf", b"1"), (b"1", b"-inf"), (b"inf", b"-inf"), (b"1e4932",) * 2]
)
def test_a_sum_that_is_not_finite_is_refused(value: bytes, increment: bytes) -> None:
    assert add(value, increment) == b"-%b\r\n" % NAN_OR_INFINITY
