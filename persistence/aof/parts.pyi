from mmap import mmap

class LogError(Exception):
    """The AOF cannot be loaded as it is; the text names the file or offset."""

def whole_until(data: bytes | mmap) -> int:
    """Up to where a log consists of whole commands and lines. O(commands)"""

def first_after(data: bytes | mmap, second: int) -> tuple[int, int]:
    """Where the first later timestamp is (-1: none is), and the last one before it (0: none).

    Raises LogError.
    """
