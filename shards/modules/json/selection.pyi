from typing import Any, final

type Address = tuple[str | int, ...]

@final
class Match:
    """A value in a document. It must not be used after the document has changed."""

    @property
    def type(self) -> bytes:
        """The type name that JSON.TYPE reports. O(1)"""
    @property
    def length(self) -> int:
        """The number of elements, members or string bytes; 0 for other types. O(1)"""
    @property
    def address(self) -> Address:
        """The member names and array indexes that lead from the root to this value. O(depth)"""
    def value(self) -> Any:
        """Decode the match into Python objects. O(n)"""
    def text(self) -> bytes:
        """Serialize the match as JSON. O(n)"""
    def size(self) -> int:
        """Return the value's size as limits.DOCUMENT_BYTES_MAX counts it. O(n)"""
    def memory(self) -> int:
        """Return the memory that the match uses, in bytes. O(n)"""
    def names(self) -> list[bytes]:
        """Return an object's member names. O(members)"""
    def child(self, part: str | int) -> Match | None:
        """Return the member or element with the name or index `part`, or None. O(1)"""
    def index(self, value: Any, start: int, stop: int) -> int:
        """Return the index of the first element in [start, stop) equal to `value`, or -1. O(n)"""
