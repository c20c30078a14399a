from mmap import mmap
from typing import Final

from typing_extensions import disjoint_base

from persistence.rdb.loader import RdbLoader

METADATA: Final[str]

@disjoint_base
class UnsupportedRecords(RdbLoader):
    """Scans an RDB file for records that this server cannot load, and lists them in `found`.

    `step` verifies the file's checksum, but loads no keys.
    """

    @property
    def found(self) -> list[tuple[int, int, int, bytes, str]]:
        """The records found so far, as (start offset, end offset, database, key, description).

        If the description is METADATA, the offsets cover only the key's module metadata, and the
        key itself can be loaded. The caller may clear the list.
        """

    def __init__(self, databases: int, data: bytes | mmap) -> None: ...
