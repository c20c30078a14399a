"""A malformed `#TS:` timestamp line in an AOF raises LogError."""

from __future__ import annotations

import pytest

from persistence.aof.parts import LogError, first_after


@pytest.mark.parametrize("line", [b"#TS:x\r\n", b"#TS:\r\n", b"#TS:-5\r\n"])
def test_a_broken_timestamp_is_an_error(line: bytes) -> None:
    with pytest.raises(LogError):
        first_after(b"#TS:5\r\n" + line, 9)
