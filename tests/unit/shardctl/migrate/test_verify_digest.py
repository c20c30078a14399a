"""The digests that a live migration compares."""

from __future__ import annotations

from shardctl.migrate.verify import Value, _set_digest


def digest(data):
    value = Value("string", -1, -1, len(data))
    _set_digest(value, data.decode("utf-8", "surrogateescape"))
    return value.digest


def test_binary_strings_are_compared_by_content():
    data = bytes(range(256))
    assert digest(data + b"\xfe") == digest(data + b"\xfe") != digest(data + b"\xff")
