"""The CRC64 of RDB files and DUMP payloads, compared with an independent implementation."""

from __future__ import annotations

import random

import crcmod  # type: ignore[import-untyped]

from persistence.files.crc64 import checksum, checksums

jones = crcmod.mkCrcFun(0x1AD93D23594C935A9, initCrc=0, rev=True, xorOut=0)


def test_the_checksum_is_that_of_another_implementation_for_every_length() -> None:
    source = random.Random(1)
    for length in (*range(400), *range(400, 3000, 37), 100_001):
        data = source.randbytes(length)
        assert checksum(data) == jones(data)


def test_the_known_checksum() -> None:
    assert checksum(b"123456789") == 0xE9C6D914C4B8D9CA


def test_a_checksum_goes_on_where_another_has_ended() -> None:
    source = random.Random(2)
    data = source.randbytes(700)
    for cut in range(701):
        assert checksum(data[cut:], checksum(data[:cut])) == jones(data)


def test_two_checksums_are_continued_in_one_pass() -> None:
    data = bytes(range(251)) * 300
    for length in (0, 1, 7, 255, 256, 4097, len(data)):
        for one, other in ((0, 0), (0, 1), (2**64 - 1, 0x123456789ABCDEF)):
            expected = checksum(data[:length], one), checksum(data[:length], other)
            assert checksums(memoryview(data)[:length], one, other) == expected
