from typing import final

@final
class Assembly:
    """Bytes that arrive in pieces; see assembly.pxd."""

    def __len__(self) -> int: ...
    def append(self, piece: bytes) -> None: ...
