from typing import final

@final
class Zone:
    """The highest `size` resident bytes of the heap below `end_page`, which are to be emptied.

    With `is_everything`, every block counts as inside it, for tests.
    """

    def __init__(
        self, size: int, end_page: int | None = None, is_everything: bool = False
    ) -> None: ...
    @property
    def first_page(self) -> int: ...  # valid once prepared; 0 at the bottom of the heap
    def prepare(self) -> bool: ...  # one short step; False once blocks may be moved
    def release(self) -> bool: ...  # one short step; False once everything held is freed
    def check(self) -> None: ...  # raises AssertionError; O(pages + blocks held)
