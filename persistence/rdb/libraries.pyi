def pack_libraries(codes: list[bytes], compressed: bool) -> bytes:
    """Libraries of functions as FUNCTION DUMP gives them: as in an RDB file. O(bytes)"""

def unpack_libraries(payload: bytes) -> list[bytes]:
    """What such a dump holds. Raises CommandError. O(bytes)"""
