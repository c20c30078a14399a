from collections.abc import Iterable
from typing import final

from persistence.rdb.loader import RdbLoader

VALUE_BYTES_MAX: int
PIECE_BYTES_MAX: int

@final
class Output: ...

@final
class RdbSplitter(RdbLoader):
    """Validates an RDB file as it arrives or, given slot `ranges`, divides it among the shards.

    `checked` says whether to verify the file's checksum.
    """

    def __init__(
        self,
        databases: int,
        ranges: Iterable[tuple[int, int, int]] = (),
        *,
        checked: bool = True,
        relaxed: bool = False,
    ) -> None: ...
    def feed(self, data: bytes) -> None: ...
    def take_pieces(self) -> list[tuple[int, bytes, bool]]: ...
