from mmap import mmap

def end_of_head(data: bytes | mmap) -> int: ...
def scan(data: bytes | mmap, start: int, enough: int, database: int) -> tuple[int, int]:
    """Skip whole RDB records from offset `start`, until `enough` bytes or the end. O(bytes)

    `database` is the database selected at `start`. Return the offset reached and the database
    selected there. Raises ValueError if the data is corrupt.
    """
