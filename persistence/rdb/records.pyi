from mmap import mmap

def end_of_head(data: bytes | mmap) -> int: ...
def scan(data: bytes | mmap, start: int, enough: int, database: int) -> tuple[int, int]:
    """Skip whole records; return the offset reached and the database selected there. O(bytes)"""
