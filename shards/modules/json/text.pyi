from typing import final

@final
class Layout:
    """The whitespace of formatted text."""

    def __init__(self, indent: bytes, newline: bytes, space: bytes) -> None: ...

def format_numbers(numbers: list[float | None]) -> bytes:
    """The JSON text of numbers and nulls, separated by commas."""
