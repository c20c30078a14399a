from mmap import mmap

from typing_extensions import disjoint_base

from persistence.rdb.loader import RdbLoader

def narrowed_records(data: bytes) -> bytes:
    """Return whole RDB records of ours with narrow listpacks. Raises ValueError. O(bytes)"""

@disjoint_base
class OtherForm(RdbLoader):
    """Scans an RDB file for a listpack that is not in the wanted form. `step` loads no keys."""

    @property
    def is_found(self) -> bool: ...
    def __init__(self, databases: int, data: bytes | mmap, *, narrow: bool) -> None: ...
