"""Tests Bulletin, a value in shared memory. Readers must never see a half-written value."""

from __future__ import annotations

import os

from actors.ipc.bulletin import VALUE_BYTES_MAX, Bulletin


def test_it_has_the_last_value_or_none() -> None:
    bulletin = Bulletin()
    assert bulletin.read() == (0, None)
    bulletin.publish({"dir": "\udcff"})
    assert bulletin.read() == (1, {"dir": "\udcff"})
    bulletin.publish("x" * VALUE_BYTES_MAX)
    assert bulletin.read() == (2, None)


def test_a_reader_never_sees_half_a_value() -> None:
    bulletin, last = Bulletin(), 3000
    if (writer := os.fork()) == 0:
        for number in range(1, last + 1):
            bulletin.publish([number] * (number % 500))
        os._exit(0)
    version = 0
    while version < last:
        before = version
        version, value = bulletin.read()
        assert version >= before
        assert value == ([version] * (version % 500) if version else None)
    os.waitpid(writer, 0)
