from typing import final

from shards.lane.context import Context

@final
class Hll:
    """A copy of a key's HyperLogLog, which can be modified and then stored back."""

    found: bool  # whether the key exists

    @staticmethod
    def open(ctx: Context, key: bytes, write: bool = False) -> Hll: ...  # WRONGTYPE
    @property
    def dense(self) -> bool: ...
    def to_dense(self) -> bool: ...  # True if it was sparse; raises INVALIDOBJ
    def registers(self) -> bytes: ...  # one byte per register; dense encoding only
    def decode(self) -> bytes: ...  # the opcodes of the sparse encoding, as PFDEBUG DECODE text
    def store(self) -> None: ...
    def unshare(self) -> None: ...
