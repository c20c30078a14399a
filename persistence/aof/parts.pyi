from mmap import mmap

from persistence.aof.recovery import Era, LoggedPart

class LogError(Exception):
    """An annotation can't be right; the text says where."""

def find_parts(data: bytes | mmap, era: Era = ...) -> tuple[Era, list[LoggedPart]]:
    """The last era in a log, and its parts; `era`: how the file before it has ended. O(commands)

    Raises LogError.
    """

def whole_until(data: bytes | mmap) -> int:
    """Up to where a log consists of whole commands and lines. O(commands)"""

def first_after(data: bytes | mmap, second: int) -> tuple[int, int]:
    """Where the first later timestamp is (-1: none is), and the last one before it (0: none).

    Raises LogError.
    """
