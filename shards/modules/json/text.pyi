from typing import final

@final
class Layout:
    """The whitespace for formatting JSON: the INDENT, NEWLINE and SPACE options of JSON.GET."""

    def __init__(self, indent: bytes, newline: bytes, space: bytes) -> None: ...

def format_numbers(numbers: list[float | None]) -> bytes:
    """Format `numbers` as comma-separated JSON values, with null for None."""
