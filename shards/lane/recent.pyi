from typing import final

@final
class Recent:
    """What was published a moment ago: see recent.pxd."""

    bytes_max: int
    def check(self) -> None: ...
