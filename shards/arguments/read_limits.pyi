"""Applies MAXCOUNT and MAXSIZE to a read that runs as one command per stream.

A *part* is one stream's share of the raw reply, with its key, or b"" if the stream has none.
"""

def read_options(args: list[bytes]) -> dict[bytes, list[bytes]]:
    """Return the values of each option of an XREAD or XREADGROUP. The last occurrence counts."""

def has_limits(args: list[bytes]) -> bool:
    """Whether the command has MAXCOUNT or MAXSIZE."""

def stream_parts(replies: list[bytes]) -> list[bytes]:
    """Return the parts in the raw replies to reads of one stream each."""

def split_parts(reply: bytes, keys: list[bytes]) -> list[bytes]:
    """Return a part for each key, from the raw reply to a read of all these streams."""

def trim_parts(args: list[bytes], parts: list[bytes]) -> list[bytes]:
    """Drop the entries and streams that exceed the limits of the valid command `args`."""

def exact_calls(calls: list[list[bytes]], parts: list[bytes]) -> list[list[bytes]]:
    """Replace the limits of per-stream XREADGROUPs by a COUNT each, given what they would return.

    Streams beyond the limits are dropped from the end.
    """
