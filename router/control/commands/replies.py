"""Writes nested Python values as a reply."""

from itertools import chain

from protocol.reply import Reply


def write_value(reply: Reply, value: object) -> None:
    """Write a dict as a map, a list or tuple as an array, and text as a bulk string."""
    if isinstance(value, dict | list | tuple):
        (reply.map if isinstance(value, dict) else reply.array)(len(value))
        for item in chain(*value.items()) if isinstance(value, dict) else value:
            write_value(reply, item)
    elif isinstance(value, float):
        reply.double(value)
    elif isinstance(value, int):
        reply.integer(value)
    else:
        assert isinstance(value, str | bytes | None)
        reply.bulk_or_null(value.encode() if isinstance(value, str) else value)
