from mmap import mmap

class LogError(Exception):
    """The AOF cannot be loaded as it is. The message names the file or offset."""

def whole_until(data: bytes | mmap | memoryview) -> int:
    """Return the offset where the complete commands and comments of an AOF end. O(commands)"""

def first_after(data: bytes | mmap, second: int) -> tuple[int, int]:
    """Find the first #TS timestamp in AOF `data` that is later than Unix time `second`.

    Return its offset (-1 if there is none), and the last timestamp before it (0 if there is none).
    Raises LogError.
    """

def first_comment(data: bytes | mmap | memoryview) -> bytes | None:
    """Return the first complete comment of an AOF that is not a timestamp, if any. O(commands)"""
