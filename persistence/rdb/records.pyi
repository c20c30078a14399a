from mmap import mmap

def scan(data: bytes | mmap, start: int, enough: int, database: int) -> tuple[int, int]:
    """Skip whole records; return the offset reached and the database selected there. O(bytes)"""
