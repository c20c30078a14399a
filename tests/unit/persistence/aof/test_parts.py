"""Annotations of a log that are damaged are named, not guessed at."""

from __future__ import annotations

import pytest

from persistence.aof.parts import LogError, find_parts, first_after
from tests.support.resp_client import encode

COMMAND = encode("SET", "a", "1")


def test_parts_are_found_with_the_era_that_they_are_in() -> None:
    part = b"#TXN 8194 2 %d\r\n" % len(COMMAND)
    data = b"#ERA 3 boot always\r\n" + COMMAND + part + COMMAND
    start = len(data) - len(part) - len(COMMAND)
    assert find_parts(data) == (
        (3, b"boot", b"always"),
        [(8194, 2, start, start + len(part), len(COMMAND))],
    )


@pytest.mark.parametrize(
    "line",
    [
        *(b"#TXN 8194 29", b"#TXN ", b"#TXN 8194 2 -9", b"#TXN x 2 29", b"#TXN 1 2 3 4"),
        *(b"#TXN 8194 2 99999999999999999999", b"#ERA ", b"#ERA x boot always", b"#ERA 1 always"),
    ],
)
def test_a_broken_annotation_is_an_error(line: bytes) -> None:
    with pytest.raises(LogError, match=f"at offset {len(COMMAND)}: "):
        find_parts(COMMAND + line + b"\r\n" + COMMAND)


@pytest.mark.parametrize("line", [b"#TS:x\r\n", b"#TS:\r\n", b"#TS:-5\r\n"])
def test_a_broken_timestamp_is_an_error(line: bytes) -> None:
    with pytest.raises(LogError):
        first_after(b"#TS:5\r\n" + line, 9)
