from mmap import mmap
from typing import Final

from typing_extensions import disjoint_base

from persistence.rdb.loader import RdbLoader

METADATA: Final[str]

@disjoint_base
class UnsupportedRecords(RdbLoader):
    """Its steps verify the file's checksum, and load nothing."""

    @property
    def found(self) -> list[tuple[int, int, int, bytes, str]]:
        """The start, end, database, key and description of each. The caller may clear it.

        For METADATA, the span covers only that, and the key itself can be loaded.
        """

    def __init__(self, databases: int, data: bytes | mmap) -> None: ...
