from typing import final

@final
class Part: ...

@final
class Round:
    """Consecutive commands of the primary's stream, divided among the shards; see round.pxd."""

    raw: bytes
    database: int
    wants_ack: bool
    waves: int
    shards: set[int]
    sorts: dict[int, tuple[int, int, list[bytes]]]
    def parts(self, wave: int) -> dict[int, bytes]: ...
    def answered(self, wave: int, shard: int, replies: list[bytes]) -> None: ...
    def check(self) -> None: ...
