def checksum(data: bytes, before: int = 0) -> int:
    """The CRC-64 of RDB data; `before` is that of what comes before it. O(n)"""

def checksums(data: bytes | memoryview, one: int, other: int) -> tuple[int, int]:
    """Continue two checksums over the same data, which is read only once. O(n)"""
