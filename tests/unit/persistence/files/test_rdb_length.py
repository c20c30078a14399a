"""RDB length encoding, on both sides of each format boundary."""

import pytest

from persistence.files.rdb_length import pack_length, unpack_length

FORMS = {
    0: "00",
    63: "3f",
    64: "4040",
    16383: "7fff",
    16384: "8000004000",
    2**32 - 1: "80ffffffff",
    2**32: "810000000100000000",
    2**64 - 1: "81ffffffffffffffff",
}


@pytest.mark.parametrize("length", FORMS)
def test_a_length_takes_its_shortest_form(length):
    packed = pack_length(length)
    assert packed.hex() == FORMS[length]
    assert unpack_length(b"x" + packed, 1) == (length, 1 + len(packed))
    with pytest.raises(IndexError):
        unpack_length(packed[:-1], 0)


@pytest.mark.parametrize("first", [b"\x82", b"\xc0"])
def test_other_forms_are_refused(first):
    with pytest.raises(IndexError):
        unpack_length(first + bytes(8), 0)
