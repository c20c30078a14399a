from collections.abc import Iterator
from typing import final

@final
class Part: ...

@final
class Round:
    """A batch of consecutive commands from the primary, divided among the shards; see round.pxd."""

    raw: bytes
    length: int
    is_large: bool
    database: int
    wants_ack: bool
    notices: list[list[bytes]] | None
    waves: int
    shards: set[int]
    steps: dict[int, tuple[int, int, list[bytes]]]
    assumed_small: dict[int, bytes]
    is_ordered: bool
    def parts(self, wave: int) -> dict[int, bytes]: ...
    def take_pieces(self, wave: int) -> Iterator[tuple[int, bytes]]: ...
    def answered(self, wave: int, shard: int, replies: list[bytes]) -> list[bytes]: ...
    def check(self) -> None: ...
